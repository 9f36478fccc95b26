package model

// FormatControls is the first state format with per-node settings, per-node requests and pause.
const FormatControls = 3

// NodeSettings restricts the roles of one node. The zero value is an ordinary node.
type NodeSettings struct {
	// NeverPromote excludes the node from failovers and switchovers.
	NeverPromote bool `json:"neverPromote,omitempty"`
	// FailoverPriority decides between equally advanced candidates; the highest wins.
	FailoverPriority int `json:"failoverPriority,omitempty"`
	// NeverSynchronous keeps the node out of the set of synchronous replicas.
	NeverSynchronous bool `json:"neverSynchronous,omitempty"`
	// NoLoadBalance makes the node fail the health checks that route reads to replicas.
	NoLoadBalance bool `json:"noLoadBalance,omitempty"`
	// ApplyDelay is how long a PostgreSQL replica waits before it replays a commit.
	ApplyDelay Duration `json:"applyDelay,omitempty"`
}

// Settings returns the settings that the accepted desired state has for a member.
func (s State) Settings(id NodeID) NodeSettings {
	if s.Accepted == nil {
		return NodeSettings{}
	}
	return s.Accepted.Document.NodeSettings[s.Members[id].Name]
}

// Promotable reports whether the node may become the primary. A delayed replica may not.
func (n NodeSettings) Promotable() bool { return !n.NeverPromote && n.ApplyDelay == 0 }

// Synchronous reports whether the node may be a synchronous replica. A delayed replica may not.
func (n NodeSettings) Synchronous() bool { return !n.NeverSynchronous && n.ApplyDelay == 0 }

// Replicates reports whether a replica on such a node is replicating normally. A delayed replica
// may have to stay disconnected until it has replayed what it has, and is healthy meanwhile.
func (n NodeSettings) Replicates(in Instance) bool {
	return in.Streaming || n.ApplyDelay > 0 && in.Healthy && in.Following != ""
}
