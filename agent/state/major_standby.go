package state

import "ferryman/model"

// followMajor commits the major upgrade of a standby cluster. Its data cannot be converted, since
// they must be those of the source, so each node is cloned again.
func (a *applier) followMajor() error {
	m := a.s.Major
	if a.s.Standby == nil || m.Source != "" || m.Approved.IsZero() {
		return refuse("only the approved upgrade of a standby cluster needs no conversion")
	}
	a.cancelSteps("the standby cluster is changing its major version", func(st model.Step) bool {
		return st.Service != "" || st.Op.InBackupLane()
	})
	for id, member := range a.s.Members {
		if !member.Witness {
			m.Nodes = put(m.Nodes, id, model.StageObsolete)
		}
	}
	m.Committed, m.Analyzed = a.at, true
	a.adoptMajorVersion(m.To)
	a.enterMajorPhase(model.MajorComplete)
	a.event("major", model.EventMajorCommitted, "", 0, false,
		"the standby cluster changes to %s; one at a time, its nodes preserve their data and clone the source",
		m.To.Target.Version)
	return nil
}
