package telemetry

import (
	"time"

	"ferryman/model"
)

// Self identifies the local node.
type Self struct {
	Cluster string // the cluster's ID
	ID      model.NodeID
	Node    string // the node's name
	Version string // the agent's version
}

// Facts are the results of an agent's self-check, and the only input to metrics and health checks.
type Facts struct {
	At time.Time
	// Hangs describes a loop of the agent that is stalled, if any.
	Hangs  string
	Status model.NodeStatus
	State  model.State
	// Report is the leader's report, or nil if this node is not the leader.
	Report *model.Report
	Raft   Raft
	// CertificateEnds is when the node's certificate expires. Metrics use it only if
	// Status.Certificate is nil.
	//
	// Deprecated: Use Status.Certificate.
	CertificateEnds time.Time
	// Guarded reports that this node needs a guard. GuardFails is why its last check failed.
	Guarded    bool
	GuardFails string
}

// Raft is this node's Raft state, in addition to what Status has.
type Raft struct {
	Leads bool
	// LastContact is the time of the last contact with a leader, or zero.
	LastContact time.Time
	// Held is the last entry that was known to be committed at the previous self-check. Newer
	// entries may not have been applied yet.
	Held   uint64
	Voters int
}
