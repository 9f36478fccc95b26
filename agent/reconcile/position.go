package reconcile

import (
	"time"

	"ferryman"
)

// recordPositionEvery bounds the writes that a primary can lose unnoticed if the leader and every
// replica that confirmed them are lost with it. Each record costs a Raft log entry.
const recordPositionEvery = 10 * time.Second

// positionToRecord returns the primary's observed position if it is due to replace State.Written,
// or nil. Only synchronous replication promises that a replica has what the primary has lost.
func positionToRecord(s ferryman.State, seen ferryman.Written, now time.Time) *ferryman.Written {
	last := s.Written
	continues := last.Epoch == seen.Epoch && last.History == seen.History && last.Position <= seen.Position
	switch {
	case s.Format < ferryman.FormatOperations || s.Primary.SyncReplicas == 0 || seen.Epoch != s.Primary.Epoch:
	case s.Switchover != nil || s.Failover != nil: // another entry would prolong the outage
	case continues && (last.Position == seen.Position || now.Sub(last.At).Abs() < recordPositionEvery):
	default:
		return &seen
	}
	return nil
}
