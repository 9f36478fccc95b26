package state

import (
	"time"

	"ferryman/model"
)

// Reachability is the leader's finding that a node has stopped responding, or responds again.
type Reachability struct {
	Node      model.NodeID `json:"node"`
	Reachable bool         `json:"reachable,omitempty"`
	// Since and Reason describe an unreachable node's absence.
	Since  time.Time `json:"since,omitzero"`
	Reason string    `json:"reason,omitempty"`
}

// recordReachability emits an event. Decisions use the leader's view, so nothing else is stored.
func (a *applier) recordReachability(r Reachability) error {
	switch {
	case a.s.Format < model.FormatOperations:
		return refuse("unreachable nodes cannot be recorded until all agents are upgraded (the cluster "+
			"state must have format %d)", model.FormatOperations)
	case r.Reachable:
		a.event("node", model.EventNodeReachable, r.Node, 0, false, "%s is reachable again", a.name(r.Node))
	default:
		a.event("node", model.EventNodeUnreachable, r.Node, 0, true,
			"%s has been unreachable since %s; check its host, its network and its agent: %s",
			a.name(r.Node), formatTime(r.Since), r.Reason)
	}
	return nil
}
