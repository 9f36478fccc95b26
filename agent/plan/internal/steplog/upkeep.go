package steplog

import (
	"time"

	"ferryman/model"
)

// UpkeepAttempts returns the steps for a task that are open or finished after t.
func (l Log) UpkeepAttempts(node model.NodeID, task model.Upkeep, t time.Time) Attempts {
	return l.all(func(st *model.Step) bool {
		u := st.Args.Upkeep
		return st.Node == node && st.Op == task.Op() && u != nil && u.ID == task.ID && u.Service == task.Service &&
			(st.Open() || st.Outcome.Ended.After(t))
	})
}

// stopsForUpkeep reports whether st is an upkeep step that may have stopped the service.
func stopsForUpkeep(st *model.Step, service string) bool {
	return st.Op == model.OpUpkeepStop && st.Args.Upkeep != nil && st.Args.Upkeep.Service == service
}
