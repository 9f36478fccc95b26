package steplog

import (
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
