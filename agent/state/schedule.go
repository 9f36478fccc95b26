package state

import "ferryman/model"

// scheduleSwitchover records a switchover for later. The candidate need not be ready until then.
func (a *applier) scheduleSwitchover(r model.Request) error {
	to, err := a.member(r.Node)
	switch old := a.s.Scheduled; {
	case a.s.Primary.Epoch == 0:
		return refuse("there is no primary yet")
	case old != nil:
		return refuse("a switchover is already scheduled for %s; "+
			"`ferryman switchover --cancel` withdraws it", formatTime(old.At))
	case !r.At.After(a.at):
		return refuse("the requested time, %s, is in the past; the Raft leader's clock reads %s",
			formatTime(r.At), formatTime(a.at))
	case r.Node == "": // the planner chooses
	case err != nil:
		return err
	case to.ID == a.s.Primary.Node:
		return refuse("%s is already the primary", to.Name)
	case to.Witness || to.Want == model.WantLeaving:
		return refuse("%s cannot become the primary: it is a witness or is leaving", to.Name)
	case a.s.Major.IsReserve(to.ID):
		return a.checkNotHeld(to.ID)
	case !a.s.Settings(to.ID).Promotable():
		return refuse("%s cannot become the primary: it has %s set in nodeSettings",
			to.Name, promotionBar(a.s.Settings(to.ID)))
	}
	a.s.Scheduled = &model.ScheduledSwitchover{From: a.s.Primary.Node, To: to.ID, At: r.At.UTC(), By: r.By}
	a.event("schedule", model.EventSwitchoverScheduled, to.ID, 0, false,
		"a switchover from %s is scheduled for %s", a.name(a.s.Primary.Node), formatTime(r.At))
	return nil
}

// takeSchedule removes the scheduled switchover and returns it.
func (a *applier) takeSchedule() (*model.ScheduledSwitchover, error) {
	scheduled := a.s.Scheduled
	if scheduled == nil {
		return nil, refuse("no switchover is scheduled")
	}
	a.s.Scheduled = nil
	return scheduled, nil
}

func (a *applier) runSchedule(to model.NodeID) error {
	scheduled, err := a.takeSchedule()
	if err != nil {
		return err
	}
	if late := a.at.Sub(scheduled.At); late < 0 || late > model.ScheduleGrace {
		return refuse("the switchover is not due now; it is scheduled for %s", formatTime(scheduled.At))
	}
	return a.beginSwitchover(to, scheduled.By+", scheduled", false)
}

func (a *applier) dropSchedule(reason string) error {
	scheduled, err := a.takeSchedule()
	if err != nil {
		return err
	}
	a.event("schedule", model.EventSwitchoverSkipped, scheduled.To, 0, true,
		"the switchover scheduled for %s was skipped: %s",
		formatTime(scheduled.At), reason)
	return nil
}
