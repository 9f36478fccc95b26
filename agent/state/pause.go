package state

import (
	"maps"
	"slices"

	"ferryman/internal/rules/operation"
	"ferryman/model"
)

// pause hands the databases over to the operator. Repeating it is harmless.
func (a *applier) pause(r model.Request) error {
	if a.s.Unmanaged != nil {
		return nil
	}
	a.abandonRestoreForPause()
	a.interruptMajorForPause()
	if a.s.Switchover != nil || a.s.Failover != nil {
		a.s.Switchover, a.s.Failover = nil, nil
		a.event("hold", model.EventRoleChangeAbandoned, "", 0, true,
			"`ferryman pause` abandoned the stalled switchover or failover")
	}
	a.s.Unmanaged = &model.Hold{By: r.By, Reason: r.Reason, At: a.at}
	if p := &a.s.Primary; p.Lease != nil {
		p.Lease, p.Granted = nil, p.Lease.Longest
	}
	return nil
}

// resume ends a pause. The leader has inspected the databases and completed r accordingly.
func (a *applier) resume(r model.Request) error {
	if a.s.Unmanaged == nil {
		return refuse("Ferryman is not paused%s", a.advise(model.RequestResume, "resumes the paused rollouts"))
	}
	a.s.Unmanaged = nil
	a.resetProgress()
	if s := a.s.Scheduled; s != nil && (r.Node != "" || !a.at.Before(s.At)) {
		if err := a.dropSchedule("the time of the scheduled switchover passed, or the primary changed, " +
			"while Ferryman was paused"); err != nil {
			return err
		}
	}
	if r.Node == "" {
		return nil
	}
	m, err := a.member(r.Node)
	if err != nil {
		return err
	}
	if m.Witness || m.Lost || a.s.Primary.Epoch == 0 {
		return refuse("%s cannot become the primary", m.Name)
	}
	if err := a.checkNotHeld(m.ID); err != nil {
		return err
	}
	if r.Resume.Authoritative {
		a.supersedeAllBut(m.ID)
		a.event("data", model.EventDataAuthoritative, m.ID, 0, true,
			"the data on %s were declared authoritative; "+
				"the other nodes' data will be preserved and then re-cloned", m.Name)
	}
	if err := a.checkNotSuperseded(m.ID); err != nil {
		return err
	}
	delete(a.s.NodeRequests, m.ID)
	if r.Resume.History != a.s.Primary.History {
		a.nextHistory(r.Resume.History)
	}
	a.imposePrimary(m, "resume", "the primary was changed during a pause")
	return nil
}

// supersedeAllBut marks the data of all other nodes, and the timelines that led to them, as void.
func (a *applier) supersedeAllBut(keep model.NodeID) {
	a.s.Superseded = slices.DeleteFunc(slices.Sorted(maps.Keys(a.s.Members)), func(id model.NodeID) bool {
		return id == keep || a.s.Members[id].Witness
	})
	a.s.Histories, a.s.Primary.Before, a.s.Primary.History = nil, "", ""
	a.abandonConversions()
}

// imposePrimary begins an epoch, without a lease, for the primary that an operator's command chose.
// It cancels the steps on all services for the given reason.
func (a *applier) imposePrimary(m model.Member, command, reason string) {
	a.cancelSteps(reason, func(st model.Step) bool { return st.Service != "" })
	a.s.Asynchronous = nil
	p := a.s.Primary
	a.s.Primary = model.Primary{Node: m.ID, Slot: p.Slot, Epoch: p.Epoch + 1, Since: a.at,
		History: p.History, Before: p.Before, Granted: p.Granted}
	a.event("primary", model.EventPrimaryChosen, m.ID, 0, false,
		"%s is the primary of epoch %d after `ferryman %s`", m.Name, p.Epoch+1, command)
}

// checkCandidates refuses the parts of c that would promote superseded data.
func (a *applier) checkCandidates(c Command) error {
	for _, m := range c.Moves {
		switch m.Kind {
		case model.MovePrimary, model.MoveBeginSwitchover, model.MoveRunSchedule:
			if err := a.checkNotSuperseded(m.Node); err != nil {
				return err
			}
		}
	}
	r := c.Request
	if r != nil && (r.Kind == model.RequestSwitchover || r.Kind == model.RequestFailover) {
		m, _ := a.s.Member(r.Node)
		return a.checkNotSuperseded(m.ID)
	}
	return nil
}

func (a *applier) checkNotSuperseded(id model.NodeID) error {
	if !a.s.IsSuperseded(id) {
		return nil
	}
	if err := a.checkNotHeld(id); err != nil {
		return err
	}
	if err := a.check(operation.Requests[model.RequestUnmanage]); err != nil {
		return refuse("the data on %s were superseded by the data of another node; choose another node, "+
			"or wait until this one has been re-cloned", a.name(id)) // a pause would be refused now
	}
	return refuse("the data on %[1]s were superseded by the data of another node; wait until the node "+
		"has been re-cloned or, to use its data instead, run `ferryman pause` and `ferryman resume "+
		"--authoritative %[1]s`", a.name(id))
}

// clearSuperseded removes a node from State.Superseded once st has replaced its data.
func (a *applier) clearSuperseded(st model.Step) {
	if st.Op == model.OpClone && st.Args.Force && st.Outcome.Done() {
		a.s.Superseded = a.otherMembers(a.s.Superseded, st.Node)
	}
}

// restoresPrimary reports whether st only brings the recorded primary back, which a freeze allows.
func (a *applier) restoresPrimary(st model.Step) bool {
	return a.s.Format >= model.FormatControls && a.targetsPrimary(st) &&
		(st.Op == model.OpStart || st.Op == model.OpUnfence || st.Op == model.OpPromote)
}
