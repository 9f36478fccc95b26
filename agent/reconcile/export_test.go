package reconcile

import (
	"time"

	"ferryman"
	"ferryman/agent/state"
)

// BatchWith is Batch with another plan.
func BatchWith(next func(ferryman.State, ferryman.View, time.Time) ferryman.Decision,
	s ferryman.State, v ferryman.View, outcomes []ferryman.Outcome, now time.Time,
) (state.Command, ferryman.Decision) {
	return batch(next, s, v, outcomes, now)
}

// Together and Told are how the leader deals with a step that was committed beforehand.
var (
	Together = deferDependentOutcomes
	Told     = dependentPosition
)

// CaughtUp runs the judgement over a node's answers, each with the index that
// the leader knew then.
type CaughtUp struct{ w watch }

// Hear returns whether the node counts as caught up after this answer.
func (c *CaughtUp) Hear(s ferryman.NodeStatus, self ferryman.NodeID, index, barrier, term uint64) bool {
	return c.w.confirmCaughtUp(s, self, index, barrier, term)
}

// Miss is an answer that did not come.
func (c *CaughtUp) Miss() { c.w.bootID, c.w.proofs = "", 0 }

// HealthySince exposes the judgement.
func HealthySince(old ferryman.NodeView, s ferryman.NodeStatus, at time.Time) time.Time {
	return healthySince(old, statusResult{status: s, at: at})
}

// See takes what one member said into the view, as the leader does.
func See(v *ferryman.View, p ferryman.Primary, id ferryman.NodeID, old ferryman.NodeView, s ferryman.NodeStatus, at time.Time) (moved, stopped time.Time) {
	seen := statusResult{node: id, status: s, at: at}
	v.Written = written(v.Written, p, old, seen)
	return lastProgress(old, seen), lastStop(old, seen)
}
