// Package sentinel answers clients as a Redis Sentinel does: who the primary is,
// who its replicas are, and when another took its place. It watches no database and
// decides nothing; it says what the agent last told it. So it can go on in a process
// that outlives the agent.
package sentinel

import (
	"crypto/sha256"
	"encoding/hex"
	"net"
	"slices"
	"time"
)

// Port is where clients expect a Sentinel.
const Port = "26379"

// Topology is what is committed of one primary and its replicas, as an agent knew it.
type Topology struct {
	// Name is what clients call the primary by.
	Name string `json:"name"`
	// Epoch counts primaries.
	Epoch uint64 `json:"epoch"`
	// Self is the node that answers; its Address is that of its database, if it has one.
	Self Instance `json:"self"`
	// Primary takes writes, as far as is known. Without an address nothing is known.
	Primary Instance `json:"primary"`
	// Lost tells that the primary is about to be replaced, as it does not answer.
	Lost     bool       `json:"lost,omitempty"`
	Replicas []Instance `json:"replicas,omitempty"`
	// Sentinels are the other nodes that answer as this one does.
	Sentinels []Instance `json:"sentinels,omitempty"`
	// Sync is how many of the Replicas hold every write that the primary acknowledged.
	Sync int `json:"sync,omitempty"`
	// Position is the primary's last known LSN or replication offset, or zero.
	Position uint64 `json:"position,omitempty"`
	// Held tells that nobody takes the place of a lost primary by itself.
	Held bool `json:"held,omitempty"`
	// Until is how long this may be said without being told anew: an instant of the
	// clock that the server was given. Then another may be the primary.
	Until time.Duration `json:"until"`
}

// Instance is a database, or a Sentinel.
type Instance struct {
	// ID is the node's.
	ID string `json:"id"`
	// Address is host:port.
	Address string `json:"address"`
	// Away tells that it is not expected to answer now.
	Away bool `json:"away,omitempty"`
	// Superseded reports that its data are void and will be re-cloned.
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

// Same tells whether two topologies say the same, whatever their time.
func (t Topology) Same(o Topology) bool {
	return t.Name == o.Name && t.Epoch == o.Epoch && t.Self == o.Self && t.Primary == o.Primary && t.Lost == o.Lost && t.Sync == o.Sync && t.Held == o.Held &&
		t.Position == o.Position && slices.Equal(t.Replicas, o.Replicas) && slices.Equal(t.Sentinels, o.Sentinels)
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

// quorum is how many nodes decide on another primary.
func (t Topology) quorum() int { return (len(t.Sentinels)+1)/2 + 1 }

// runID has the form that Redis gives its own.
func (i Instance) runID() string {
	sum := sha256.Sum256([]byte(i.ID))
	return hex.EncodeToString(sum[:20])
}

func (i Instance) hostPort() (host, port string) {
	host, port, _ = net.SplitHostPort(i.Address)
	return host, port
}
