package reconcile

import (
	"time"

	"ferryman/model"
)

// recordPositionEvery is how often the primary's position is committed. If the leader and all
// copies of later writes are lost, that loss goes unnoticed. Each record costs a Raft log entry.
const recordPositionEvery = 10 * time.Second

// positionToRecord returns the primary's position if State.Written is due for an update, or nil. It
// returns nil under asynchronous replication, where no replica need have reached that position.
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

// settledPosition returns the highest position that the primary has moved past or a replica has
// reached. The primary's latest position may lie inside a WAL record that a crash would cut short.
func settledPosition(v model.View, primary model.Primary) uint64 {
	position := v.Written.Previous
	for id, n := range v.Nodes {
		if svc, _ := n.Status.Service(primary.Slot); id != primary.Node && svc.Instance.History == v.Written.History {
			position = max(position, min(svc.Instance.Position, v.Written.Position))
		}
	}
	return position
}
