package reconcile

import (
	"time"

	"ferryman"
	"ferryman/agent/state"
)

// BatchWith is Batch with another planner.
func BatchWith(next func(ferryman.State, ferryman.View, time.Time) ferryman.Decision,
	s ferryman.State, v ferryman.View, outcomes []ferryman.Outcome, now time.Time,
) (state.Command, ferryman.Decision) {
	return batch(next, s, v, outcomes, now)
}

// These functions handle a step that was committed together with the step that it depends on.
var (
	Together = deferDependentOutcomes
	Told     = dependentPosition
)

// CaughtUp decides from a node's status reports whether the node has caught up with the Raft log.
type CaughtUp struct{ w watch }

// RecordReport records a report and returns whether the node counts as caught up. The index is the
// one that the leader knew at that time.
func (c *CaughtUp) RecordReport(s ferryman.NodeStatus, self ferryman.NodeID, index, barrier, term uint64) bool {
	return c.w.confirmCaughtUp(s, self, index, barrier, term)
}

// RecordMissedReport records a status poll that failed.
func (c *CaughtUp) RecordMissedReport() { c.w.bootID, c.w.proofs = "", 0 }

// HealthySince exposes healthySince.
func HealthySince(old ferryman.NodeView, s ferryman.NodeStatus, at time.Time) time.Time {
	return healthySince(old, statusResult{status: s, at: at})
}

// ObserveStatus adds a member's status to the view, as the leader does.
func See(v *ferryman.View, p ferryman.Primary, id ferryman.NodeID, old ferryman.NodeView, s ferryman.NodeStatus, at time.Time) (moved, stopped time.Time) {
	seen := statusResult{node: id, status: s, at: at}
	v.Written = written(v.Written, p, old, seen)
	return lastProgress(old, seen), lastStop(old, seen)
}
