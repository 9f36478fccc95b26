package state

import "ferryman"

// beginNodeRequest records a restart or reinit. The planner decides when it is safe to run.
func (a *applier) beginNodeRequest(r ferryman.Request) error {
	m, err := a.member(r.Node)
	if err != nil {
		return err
	}
	pending, busy := a.s.NodeRequests[m.ID]
	_, updating := a.passage(m.ID)
	switch reinit := r.Kind == ferryman.RequestReinit; {
	case m.Witness || len(m.Services) == 0:
		return refuse("%s runs no database", m.Name)
	case m.Want != ferryman.WantActive:
		return refuse("%s is not active (%s)", m.Name, m.Want)
	case busy:
		return refuse("a %[1]s of %[2]s is pending; `ferryman %[1]s %[2]s --cancel` withdraws it",
			pending.Command(), m.Name)
	case updating:
		return refuse("a rollout is updating %s; wait for it, or run `ferryman rollout abort`", m.Name)
	case reinit && a.s.Primary.Epoch == 0:
		return refuse("there is no primary to clone from")
	case reinit && a.s.Primary.Node == m.ID:
		return refuse("%s is the primary; run `ferryman switchover` first", m.Name)
	}
	a.s.NodeRequests = put(a.s.NodeRequests, m.ID,
		ferryman.NodeRequest{Kind: r.Kind, By: r.By, At: a.at, FirstStep: a.s.LastStep + 1})
	return nil
}

// cancelNodeRequest withdraws a request of the given kind. A step that is running finishes, and
// ordinary repair takes over from there.
func (a *applier) cancelNodeRequest(r ferryman.Request, kind ferryman.RequestKind) error {
	m, err := a.member(r.Node)
	if err != nil {
		return err
	}
	if a.s.NodeRequests[m.ID].Kind != kind {
		return refuse("no %s of %s is pending", ferryman.NodeRequest{Kind: kind}.Command(), m.Name)
	}
	return a.endNodeRequest(m.ID, "cancelled by "+r.By)
}

// endNodeRequest removes a node's request, which succeeded if failure is empty.
func (a *applier) endNodeRequest(id ferryman.NodeID, failure string) error {
	r, ok := a.s.NodeRequests[id]
	if !ok {
		return refuse("%s has no pending request", a.name(id))
	}
	delete(a.s.NodeRequests, id)
	result := "is complete"
	if failure != "" {
		result = "did not complete: " + failure
	}
	code := ferryman.EventRestartFinished
	if r.Kind == ferryman.RequestReinit {
		code = ferryman.EventReinitFinished
	}
	a.event(r.Command(), code, id, 0, failure != "", "%s of %s %s", r.Command(), a.name(id), result)
	return nil
}
