package agent

import (
	"context"
	"io"
	"log/slog"
	"time"

	"ferryman/agent/cluster"
	"ferryman/agent/config"
	"ferryman/agent/identity"
	"ferryman/agent/internal/peers"
	"ferryman/agent/lease"
	"ferryman/agent/reconcile"
	"ferryman/agent/rpc"
	"ferryman/agent/runner"
	"ferryman/agent/sentinel"
	"ferryman/agent/source"
)

// Deps holds the dependencies of an agent. Every field but Version is optional, and defaults to the
// production implementation.
type Deps struct {
	Log *slog.Logger
	// Version is the version of this build.
	Version string
	// Ready is called once the agent is serving.
	Ready func()
	// CheckConfig, if set, is called periodically. Its error is shown as a problem of the node.
	CheckConfig func() error
	// IsNeighbour, if set, reports whether a user runs the database of another cluster on the host.
	IsNeighbour func(uid uint32) bool
	// HostMethods are further calls that operators may make through the api-server, by name.
	HostMethods map[string]rpc.TunnelMethod

	// Network connects the agents. The default is gRPC over mutual TLS.
	Network func(cfg config.Config, id *identity.Identity, members *rpc.Members, log *slog.Logger) (Network, error)
	// Stores hold Raft's log and snapshots. The default is the data directory.
	Stores *cluster.Stores
	// Raft adjusts Raft's timeouts.
	Raft func(cluster.Config) cluster.Config
	// Source provides the desired state, and Hosts provisions hosts. If both are nil, the
	// configuration selects them.
	Source source.Source
	Hosts  reconcile.Hosts
	// Services, Units and Releases run this node's databases. If Units is nil, all three are
	// created from the configuration.
	Services []runner.Service
	Units    runner.Units
	Releases runner.Store
	// Guard fences the database when its lease expires. The default is a separate process, which is
	// not available if Units is set.
	Guard Guard
	// Clients receives the topology for the client endpoints. The default is the guard.
	Clients Clients
	// Clock reads CLOCK_BOOTTIME.
	Clock func() time.Duration
	// Journal records the steps that ran. The default is a file in the data directory.
	Journal runner.File
	// Rand generates IDs. The default is crypto/rand.
	Rand io.Reader
}

// Network carries the traffic between agents.
type Network interface {
	// Transport returns the transport for Raft's messages. Raft closes it.
	Transport(cfg cluster.Config) cluster.Transport
	// Peer returns a client for the named node at address. An empty name accepts any node of the
	// cluster.
	Peer(name, address string) (Peer, error)
	// Serve answers other agents, including their Raft messages, until ctx is done.
	Serve(ctx context.Context, backend rpc.Peer) error
	// Keep closes the connections for which keep returns false.
	Keep(keep func(rpc.Place) bool)
	// Close closes all connections. It is called after Serve has returned.
	Close() error
}

// Peer is a client of another agent, such as *rpc.PeerClient.
type Peer interface{ peers.Peer }

// customNetwork adapts a Network to peers.Network.
type customNetwork struct{ Network }

func (n customNetwork) Peer(name, address string) (peers.Peer, error) {
	return n.Network.Peer(name, address)
}

// Guard fences this node's database when its lease expires.
type Guard interface {
	lease.Guard
	// Quit stops the guard even if it serves client endpoints. It is called after the node has left
	// its cluster and its database is down.
	Quit(ctx context.Context) error
}

// Clients serves the Sentinel and health endpoints. It outlives the agent.
type Clients interface {
	// Tell replaces the topology. unbound says why the Sentinel port is not open, if so.
	Tell(ctx context.Context, t sentinel.Topology) (unbound string, err error)
}
