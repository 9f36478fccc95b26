package reconcile

import (
	"time"

	"ferryman/model"
)

// recordPositionEvery bounds the writes that a primary can lose unnoticed if the leader and every
// replica that confirmed them are lost with it. Each record costs a Raft log entry.
const recordPositionEvery = 10 * time.Second

// positionToRecord returns the primary's observed position if it is due to replace State.Written,
// or nil. Only synchronous replication promises that a replica has what the primary has lost.
func positionToRecord(s model.State, v model.View, now time.Time) *model.Written {
	last, seen := s.Written, v.Written
	continues := last.Epoch == seen.Epoch && last.History == seen.History && last.Position <= seen.Position
	seen.Position, seen.Previous = settledPosition(v, s.Primary), 0
	switch {
	case s.Format < model.FormatOperations || s.Primary.SyncReplicas == 0 || seen.Epoch != s.Primary.Epoch:
	case s.Switchover != nil || s.Failover != nil: // another entry would prolong the outage
	case continues && (last.Position >= seen.Position || now.Sub(last.At).Abs() < recordPositionEvery):
	default:
		return &seen
	}
	return nil
}

// settledPosition returns the highest position that the primary has passed or a replica has
// reached. The primary's very last one can lie inside a WAL record that a crash leaves unfinished.
func settledPosition(v model.View, primary model.Primary) uint64 {
	position := v.Written.Previous
	for id, n := range v.Nodes {
		if svc, _ := n.Status.Service(primary.Slot); id != primary.Node && svc.Instance.History == v.Written.History {
			position = max(position, min(svc.Instance.Position, v.Written.Position))
		}
	}
	return position
}
