package state

import (
	"fmt"

	"ferryman/model"
)

// checkDependency validates a step that is committed before its arguments are known. Only the
// verification of a switchover candidate may be: it changes nothing, and committing it together
// with the fence saves a Raft round trip while writes are blocked.
func (a *applier) checkDependency(st model.Step) error {
	sw := a.s.Switchover
	switch fence, ok := a.s.Step(st.After); {
	case st.After == 0:
	case a.s.Format < model.FormatKeys:
		return refuse("an operation cannot be scheduled to follow another until all agents are upgraded "+
			"(the cluster state has format %d)", a.s.Format)
	case sw == nil || sw.Committed || sw.Back != "" || st.Rule != model.RulePrimary ||
		st.Op != model.OpVerify || st.Node != sw.To || st.Service != sw.Slot:
		return refuse("internal error: only the check of a switchover candidate may be scheduled to " +
			"follow another operation")
	case !ok || !fence.Open() || fence.ID < sw.FirstStep || fence.Rule != model.RulePrimary ||
		fence.Op != model.OpFence || fence.Node != sw.From:
		return refuse("internal error: the check of the switchover candidate is set to follow operation "+
			"%d, which is not a running fence of the primary %s",
			st.After, a.name(sw.From))
	case st.Args.History != "" || st.Args.Position > 0:
		return refuse("internal error: the check of a switchover candidate must use the old primary's " +
			"final replication position, not one of its own")
	}
	return nil
}

// resolveDependents passes the result of a finished step to the steps that depend on it, or cancels
// them if it failed.
func (a *applier) resolveDependents(before model.Step) {
	if !before.Outcome.Done() {
		a.cancelSteps(fmt.Sprintf("operation %s on %s did not succeed", before.Op, a.name(before.Node)),
			func(st model.Step) bool { return st.After == before.ID })
	}
	for i := range a.s.Ledger {
		if st := &a.s.Ledger[i]; st.Outcome == nil && st.After == before.ID {
			st.Args.History, st.Args.Position = before.Outcome.Result.History, before.Outcome.Result.Position
		}
	}
}

// checkDependentOutcome turns the success of a dependent step into a failure unless the node
// verified the position that was committed. The node received that position before the commit.
func (a *applier) checkDependentOutcome(st model.Step, o model.Outcome) (model.Outcome, error) {
	if st.After == 0 || !o.Done() {
		return o, nil
	}
	before, ok := a.s.Step(st.After)
	if ok && before.Open() {
		return o, refuse("this operation must wait for operation %d (%s), which has not finished", before.ID, before.Op)
	}
	if want := st.Args.Place(); ok && !before.Outcome.Done() || o.Told == nil || *o.Told != want {
		o.Status, o.Reason = model.StatusFailed,
			"the switchover candidate did not confirm that it has reached the old primary's final "+
				"position, "+want.String()
	}
	return o, nil
}
