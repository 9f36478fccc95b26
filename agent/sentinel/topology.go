// Package sentinel serves the Redis Sentinel protocol to clients: it reports the primary and its
// replicas, and announces a new primary. It monitors nothing and decides nothing. It repeats what
// the agent last sent, and so can run in a process that outlives the agent.
package sentinel

import (
	"crypto/sha256"
	"encoding/hex"
	"net"
	"slices"
	"strconv"
	"time"
)

// Port is the standard Sentinel port.
const Port = "26379"

// Topology is an agent's view of the committed primary and its replicas.
type Topology struct {
	// Name is the master name that clients ask for.
	Name string `json:"name"`
	// Epoch is the primary's epoch.
	Epoch uint64 `json:"epoch"`
	// Self is the local node. Its Address is the address of its database, if it has one.
	Self Instance `json:"self"`
	// Primary is the last known primary. Its Address is empty if none is known.
	Primary Instance `json:"primary"`
	// Lost reports that the primary is unreachable and about to be replaced.
	Lost     bool       `json:"lost,omitempty"`
	Replicas []Instance `json:"replicas,omitempty"`
	// Sentinels are the other nodes that serve the Sentinel protocol.
	Sentinels []Instance `json:"sentinels,omitempty"`
	// Sync is the number of replicas that have every acknowledged write.
	Sync int `json:"sync,omitempty"`
	// Position is the primary's last known LSN or replication offset, or zero.
	Position uint64 `json:"position,omitempty"`
	// Pooler reports that new clients should be sent to the local node's pooler, if it is running.
	Pooler bool `json:"pooler,omitempty"`
	// Held reports that automatic failover is not active.
	Held bool `json:"held,omitempty"`
	// LeaseTTL is failover.leaseTTL of the desired state, or zero if it has the default.
	LeaseTTL time.Duration `json:"leaseTTL,omitempty"`
	// TLSPort is the databases' second port, if they have one. Clients that use TLS are given that,
	// and all clients if TLSOnly is set.
	TLSPort int  `json:"tlsPort,omitempty"`
	TLSOnly bool `json:"tlsOnly,omitempty"`
	// Until is when the topology expires, on the server's clock. After that, another node may be
	// the primary.
	Until time.Duration `json:"until"`
}

// Instance is a database, or a Sentinel.
type Instance struct {
	// ID is the node's ID.
	ID string `json:"id"`
	// Address is host:port.
	Address string `json:"address"`
	// Away reports that the instance is expected to be unreachable.
	Away bool `json:"away,omitempty"`
	// Superseded reports that the instance has obsolete data and will be re-cloned.
	Superseded bool `json:"superseded,omitempty"`
	Tags       Tags `json:"tags,omitzero"`
}

// Tags are a node's settings, under the names that Patroni gives them.
type Tags struct {
	NoFailover       bool `json:"nofailover,omitempty"`
	NoLoadBalance    bool `json:"noloadbalance,omitempty"`
	NoSync           bool `json:"nosync,omitempty"`
	FailoverPriority int  `json:"failover_priority,omitempty"`
}

// announced returns the replicas that clients may read from.
func (t Topology) announced() []Instance {
	return slices.DeleteFunc(slices.Clone(t.Replicas), func(i Instance) bool {
		return i.Tags.NoLoadBalance || i.Superseded
	})
}

// Same reports whether two topologies are equal apart from Until.
func (t Topology) Same(o Topology) bool {
	return t.Name == o.Name && t.Epoch == o.Epoch && t.Self == o.Self && t.Primary == o.Primary &&
		t.Lost == o.Lost && t.Sync == o.Sync && t.Held == o.Held && t.TLSPort == o.TLSPort && t.TLSOnly == o.TLSOnly &&
		t.LeaseTTL == o.LeaseTTL && t.Position == o.Position && t.Pooler == o.Pooler &&
		slices.Equal(t.Replicas, o.Replicas) && slices.Equal(t.Sentinels, o.Sentinels)
}

// seenBy returns the topology with the ports to which c should connect.
func (t Topology) seenBy(c *client) Topology {
	conn, optional := c.conn.(*optionalTLSConn)
	if t.TLSPort == 0 || !t.TLSOnly && (!optional || !conn.secure.Load()) {
		return t
	}
	move := func(i *Instance) {
		host, _ := i.hostPort()
		i.Address = net.JoinHostPort(host, strconv.Itoa(t.TLSPort))
	}
	move(&t.Primary)
	t.Replicas = slices.Clone(t.Replicas)
	for i := range t.Replicas {
		move(&t.Replicas[i])
	}
	return t
}

// usable counts the nodes that answer as Sentinels now.
func (t Topology) usable() int {
	n := 1 // this one
	for _, i := range t.Sentinels {
		if !i.Away {
			n++
		}
	}
	return n
}

// quorum returns the number of nodes needed to decide on a failover.
func (t Topology) quorum() int { return (len(t.Sentinels)+1)/2 + 1 }

// runID returns an ID in the format of a Redis run ID.
func (i Instance) runID() string {
	sum := sha256.Sum256([]byte(i.ID))
	return hex.EncodeToString(sum[:20])
}

func (i Instance) hostPort() (host, port string) {
	host, port, _ = net.SplitHostPort(i.Address)
	return host, port
}
