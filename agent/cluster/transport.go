package cluster

import "github.com/hashicorp/raft"

// Transport sends Raft messages. Pre-votes are required so that a node returning from a partition
// does not depose a healthy leader. Raft silently disables them if the transport lacks them.
type Transport interface {
	raft.Transport
	raft.WithPreVote
	raft.WithClose
	// Abort cancels all current and future calls. Without it, closing a node would wait for
	// unresponsive peers.
	Abort()
}

// noFastPath disables raft's heartbeat fast path, which changes the term and state from the
// transport's goroutine while the main loop runs. An old leader that hears from its successor while
// accepting a proposal would append it under the successor's term, and two nodes would then hold
// different entries with the same index and term.
type noFastPath struct{}

func (noFastPath) SetHeartbeatHandler(func(raft.RPC)) {}
