package state

import "ferryman/model"

// checkUpkeep refuses an upkeep step that could get in the way of more important work. Such a step
// belongs to the node rather than the service, so that no fence or repair has to wait for it.
func (a *applier) checkUpkeep(m model.Member, st model.Step) error {
	task := st.Args.Upkeep
	switch {
	case a.s.Format < model.FormatControls:
		return refuse("database cleanup tasks, such as dropping a replication slot, cannot run until "+
			"all agents are upgraded (the cluster state must have format %d)", model.FormatControls)
	case task == nil || task.Op() != st.Op || st.Service != "":
		return refuse("internal error: the database maintenance request has no task, or names the wrong " +
			"operation or service")
	case !hasService(m, task.Service):
		return refuse("%s has no service %q", m.Name, task.Service)
	case !task.Stops:
		return nil
	case st.Node == a.s.Primary.Node && task.Service == a.s.Primary.Slot:
		return refuse("database maintenance tasks are not allowed to stop the primary")
	}
	st.Service = task.Service
	return a.mayDisrupt(st)
}

// reportNotes emits an event for each side effect of a closed step, even a failed one.
func (a *applier) reportNotes(st model.Step) {
	if a.s.Format < model.FormatControls {
		return
	}
	for _, note := range st.Outcome.Result.Notes {
		a.event("database", model.EventDatabaseChanged, st.Node, st.ID, false, "%s: %s", a.name(st.Node), note)
	}
}
