package steplog

import (
	"slices"
	"time"

	"ferryman/model"
)

// ForTopology returns the steps for op, on any service, that were planned for a generation of the
// topology and are open or ended after a given time.
func (l Log) ForTopology(op model.Op, generation uint64, after time.Time) Attempts {
	return l.all(func(st *model.Step) bool {
		return st.Op == op && st.Args.Topology == generation && (st.Open() || st.Outcome.Ended.After(after))
	})
}

// LastRedistribution returns the newest closed redistribution that the engine did not postpone as
// harmless, or nil.
func (l Log) LastRedistribution() *model.Step {
	return l.newest(func(st *model.Step) bool {
		return st.Op == model.OpRedistribute && !st.Open() && len(st.Outcome.Result.Blockers) == 0
	})
}

// ReportedLostAfter reports whether a request for hosts after t has named the given host as lost.
func (l Log) ReportedLostAfter(host string, t time.Time) bool {
	return l.newest(func(st *model.Step) bool {
		return st.Op == model.OpRequestHosts && st.Since.After(t) && slices.Contains(st.Args.Lost, host) &&
			(!Failed(st) || len(st.Outcome.Result.Blockers) == 0) // otherwise it certainly had no effect
	}) != nil
}
