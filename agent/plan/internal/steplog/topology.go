package steplog

import (
	"time"

	"ferryman"
)

// ForTopology returns the steps for op, on any service, that were planned for a generation of the
// topology and are open or ended after a given time.
func (l Log) ForTopology(op ferryman.Op, generation uint64, after time.Time) Attempts {
	var found Attempts
	for i := range l.state.Ledger {
		st := &l.state.Ledger[i]
		if st.Op == op && st.Args.Topology == generation && (st.Open() || st.Outcome.Ended.After(after)) {
			found = append(found, *st)
		}
	}
	return found
}
