package steplog

import (
	"slices"

	"ferryman"
)

// UnobservedSwitch returns the version to which a service on an unreachable node may have been
// switched without this leader seeing it, or "". seen says whether the leader has ever had a status
// report from the node.
func (l Log) UnobservedSwitch(node ferryman.NodeID, service string, seen bool) string {
	for _, st := range slices.Backward(l.Attempts(node, service, ferryman.OpSwitch, 0)) {
		switch {
		case !st.Open() && st.Outcome.Status == ferryman.StatusFailed:
		case st.Outcome.Done() && seen:
			return ""
		default:
			return st.Args.Version
		}
	}
	return ""
}

// PrimaryFirst reports whether a preflight has said that the parameters of pp's current goal must
// reach the primary before its replicas.
func (l Log) PrimaryFirst(pp ferryman.PartProgress) bool {
	return l.newest(func(st *ferryman.Step) bool {
		if st.Op != ferryman.OpPreflight || !st.Outcome.Done() || !st.Outcome.Result.PrimaryFirst {
			return false
		}
		return st.ID >= pp.FirstStep || l.state.Of(pp, *st) && st.Args.Target().Equal(pp.Goal().Target)
	}) != nil
}

// LastStopID returns the ID of the newest stop on node that is at least since, or 0. Stops that
// the engine refused are ignored.
func (l Log) LastStopID(node ferryman.NodeID, since uint64) uint64 {
	stop := l.newest(func(st *ferryman.Step) bool {
		return st.ID >= since && st.Node == node && st.Op == ferryman.OpStop && !WasBlocked(*st)
	})
	if stop == nil {
		return 0
	}
	return stop.ID
}
