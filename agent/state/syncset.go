package state

import (
	"slices"

	"ferryman/model"
)

// A member joins the committed synchronous set before the primary may count its confirmations, and
// leaves the set only after the primary was seen to stop counting them. A failover therefore never
// queries too few replicas.

// setAsynchronous commits which members are outside the synchronous set.
func (a *applier) setAsynchronous(ids []model.NodeID) error {
	switch changing := a.openStep(a.changesSyncSet); {
	case len(ids) == 0:
		a.s.Asynchronous = nil
		return nil
	case a.s.Format < model.FormatControls:
		return refuse("replicas cannot be marked as asynchronous until all agents are upgraded (the "+
			"cluster state must have format %d)", model.FormatControls)
	case slices.Contains(ids, a.s.Primary.Node):
		return refuse("the primary cannot be an asynchronous replica")
	case changing != nil:
		return refuse("the list of synchronous replicas cannot be recorded yet, because operation "+
			"%d is still running and might change it", changing.ID)
	}
	a.s.Asynchronous = ids
	return nil
}

func (a *applier) changesSyncSet(st model.Step) bool {
	return a.targetsPrimary(st) &&
		(st.Op == model.OpSync || st.Op == model.OpPromote || st.Op == model.OpConfigure)
}

// anticipateSyncChange lowers the committed guarantee before st can take effect, and returns to the
// synchronous set every member that st may make the primary count.
func (a *applier) anticipateSyncChange(st model.Step) {
	setting := st.Args.Sync
	if setting != nil {
		a.s.Primary.SyncReplicas = min(a.s.Primary.SyncReplicas, setting.Replicas)
	} else if st.Op == model.OpConfigure { // a parameter may turn synchronous replication off
		a.s.Primary.SyncReplicas = 0
	}
	a.s.Asynchronous = slices.DeleteFunc(slices.Clone(a.s.Asynchronous), func(id model.NodeID) bool {
		named := func(s model.Service) bool { return slices.Contains(setting.Of, s.Address) }
		return setting == nil || slices.ContainsFunc(a.s.Members[id].Services, named)
	})
}
