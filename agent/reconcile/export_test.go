package reconcile

import (
	"time"

	"ferryman/agent/state"
	"ferryman/model"
)

// BatchWith is Batch with another planner.
func BatchWith(next func(model.State, model.View, time.Time) model.Decision,
	s model.State, v model.View, outcomes []model.Outcome, now time.Time,
) (state.Command, model.Decision) {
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
func (c *CaughtUp) RecordReport(s model.NodeStatus, self model.NodeID, index, barrier, term uint64) bool {
	return c.w.confirmCaughtUp(s, self, index, barrier, term)
}

// RecordMissedReport records a status poll that failed.
func (c *CaughtUp) RecordMissedReport() { c.w.bootID, c.w.proofs = "", 0 }

// HealthySince exposes healthySince.
func HealthySince(old model.NodeView, s model.NodeStatus, at time.Time) time.Time {
	return healthySince(old, statusResult{status: s, at: at})
}

// See returns the view of a member after its status, as the leader has it.
func See(v *model.View, p model.Primary, id model.NodeID, old model.NodeView, s model.NodeStatus, at time.Time) model.NodeView {
	return updateView(v, p, old, statusResult{node: id, status: s, at: at})
}

// Miss returns the view of a member after a status call has failed.
func Miss(old model.NodeView) model.NodeView { return withoutReport(old, "no answer") }
