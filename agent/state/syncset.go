package state

import (
	"slices"

	"ferryman"
)

// A member joins the committed synchronous set before the primary may count its confirmations, and
// leaves the set only after the primary was seen to stop counting them. A failover therefore never
// queries too few replicas.

// setAsynchronous commits which members are outside the synchronous set.
func (a *applier) setAsynchronous(ids []ferryman.NodeID) error {
	switch {
	case len(ids) == 0:
		a.s.Asynchronous = nil
		return nil
	case a.s.Format < ferryman.FormatControls:
		return refuse("replicas cannot be marked as asynchronous until all agents are upgraded (the "+
			"cluster state must have format %d)", ferryman.FormatControls)
	case slices.Contains(ids, a.s.Primary.Node):
		return refuse("the primary cannot be an asynchronous replica")
	}
	for _, st := range a.s.Ledger {
		if st.Open() && a.changesSyncSet(st) {
			return refuse("the list of synchronous replicas cannot be recorded yet, because operation "+
				"%d is still running and might change it", st.ID)
		}
	}
	a.s.Asynchronous = ids
	return nil
}

func (a *applier) changesSyncSet(st ferryman.Step) bool {
	return a.targetsPrimary(st) &&
		(st.Op == ferryman.OpSync || st.Op == ferryman.OpPromote || st.Op == ferryman.OpConfigure)
}

// widenSyncSet returns to the synchronous set every member that a step may make the primary count.
func (a *applier) widenSyncSet(st ferryman.Step) {
	if !a.changesSyncSet(st) {
		return
	}
	a.makeSynchronous(func(id ferryman.NodeID) bool {
		named := func(s ferryman.Service) bool { return slices.Contains(st.Args.Sync.Of, s.Address) }
		return st.Args.Sync == nil || slices.ContainsFunc(a.s.Members[id].Services, named)
	})
}

func (a *applier) makeSynchronous(match func(ferryman.NodeID) bool) {
	var rest []ferryman.NodeID
	for _, id := range a.s.Asynchronous {
		if !match(id) {
			rest = append(rest, id)
		}
	}
	a.s.Asynchronous = rest
}
