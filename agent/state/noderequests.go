package state

import (
	"cmp"
	"time"

	"ferryman/internal/rules/operation"
	"ferryman/model"
)

// beginNodeRequest records a restart or reinit. The planner decides when it is safe to run.
func (a *applier) beginNodeRequest(m model.Member, r model.Request) error {
	pending, busy := a.s.NodeRequests[m.ID]
	update, updating := a.passage(m.ID)
	_, placed := a.s.Topology.Find(m.ID, r.Slot)
	switch reinit := r.Kind == model.RequestReinit; {
	case m.Witness || len(m.Services) == 0:
		return refuse("%s runs no database", m.Name)
	case a.s.Major.Holds(m.ID):
		return a.checkNotInMajor(m.ID)
	case m.Want != model.WantActive:
		return refuse("%s is not active (%s)", m.Name, m.Want)
	case busy:
		return refuse("a %[1]s of %[2]s is pending; `ferryman %[1]s %[2]s --cancel` withdraws it",
			pending.Command(), m.Name)
	case updating && !a.mayOverride(update):
		return refuse("%s is being updated: %s", m.Name, operation.ExplainRollout(&a.s))
	case r.Slot != "" && !placed:
		return refuse("no role is assigned to a service %q on %s; omit --slot, or see `ferryman status`", r.Slot, m.Name)
	case reinit && a.s.Primary.Epoch == 0 && (a.s.Topology == nil || a.s.Format < model.FormatOperations):
		return refuse("there is no primary to clone from")
	case reinit && a.s.Primary.Node == m.ID:
		return cmp.Or(a.check(operation.BeginSwitchover),
			refuse("%s is the primary; run `ferryman switchover` first", m.Name))
	}
	if updating {
		reason := r.By + " requested " + describeRequest(r)
		a.cancelSteps(reason, func(st model.Step) bool { // they wait for health that may never come
			return st.Node == m.ID && st.Rule == model.RuleUpgrade &&
				(st.Op == model.OpVerify || st.Op == model.OpFollow)
		})
		if err := a.endPassage(model.Transition{Node: m.ID, Lost: true, Reason: reason}); err != nil {
			return err
		}
	}
	a.s.NodeRequests = put(a.s.NodeRequests, m.ID,
		model.NodeRequest{Kind: r.Kind, By: r.By, At: a.at, FirstStep: a.s.LastStep + 1, Slot: r.Slot})
	return nil
}

// overrideAfter is how long a node update runs before an operator may treat it as blocked. The
// state does not record why an update waits.
const overrideAfter = time.Minute

// mayOverride reports whether a restart or reinit may replace a node update.
func (a *applier) mayOverride(update model.Passage) bool {
	status := a.s.Rollout.Part(update.Part).Status
	_, held := a.s.RolloutHold()
	stuck := status == model.PartReverting || held || a.at.Sub(update.Began) >= overrideAfter
	return a.s.Format >= model.FormatOperations &&
		(status == model.PartHalted || update.Part == model.PartDatabase && stuck)
}

// cancelNodeRequest withdraws a request of the given kind. A step that is running finishes, and
// ordinary repair takes over from there.
func (a *applier) cancelNodeRequest(m model.Member, r model.Request, kind model.RequestKind) error {
	if a.s.NodeRequests[m.ID].Kind != kind {
		return refuse("no %s of %s is pending", model.NodeRequest{Kind: kind}.Command(), m.Name)
	}
	return a.endNodeRequest(m.ID, "cancelled by "+r.By)
}

// endNodeRequest removes a node's request, which succeeded if failure is empty.
func (a *applier) endNodeRequest(id model.NodeID, failure string) error {
	r, ok := a.s.NodeRequests[id]
	if !ok {
		return refuse("%s has no pending request", a.name(id))
	}
	delete(a.s.NodeRequests, id)
	result := "is complete"
	if failure != "" {
		result = "did not complete: " + failure
	}
	code := model.EventRestartFinished
	if r.Kind == model.RequestReinit {
		code = model.EventReinitFinished
	}
	a.event(r.Command(), code, id, 0, failure != "", "%s of %s %s", r.Command(), a.name(id), result)
	return nil
}
