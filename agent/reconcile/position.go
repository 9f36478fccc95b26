package reconcile

import (
	"slices"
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
	seen.Position, seen.Previous = settledPosition(s, v), 0
	switch {
	case s.Format < model.FormatOperations || s.Primary.SyncReplicas == 0 || seen.Epoch != s.Primary.Epoch:
	case s.Switchover != nil || s.Failover != nil: // another entry would prolong the outage
	case continues && (last.Position >= seen.Position || now.Sub(last.At).Abs() < recordPositionEvery):
	default:
		return &seen
	}
	return nil
}

// headToRecord returns the primary's position if State.Head is due for an update, or nil. While all
// replicas keep up, nothing is recorded.
func headToRecord(s model.State, v model.View, now time.Time) *model.Written {
	last, seen := s.Head, v.Written
	sameHistory := last.Epoch == seen.Epoch && last.History == seen.History
	switch {
	case s.Format < model.FormatCauses || seen.History == "" || seen.Epoch != s.Primary.Epoch || s.Switchover != nil:
	case sameHistory && seen.Position < last.Position: // the primary has resumed further back
		return &seen
	case sameHistory && (seen.Position == last.Position || now.Sub(last.At).Abs() < recordPositionEvery):
	case s.Primary.SyncReplicas == 0 && anyReplicaLags(s, v):
		return &seen
	}
	return nil
}

// anyReplicaLags reports whether a replica is not known to be within maxLagBytes of the primary.
func anyReplicaLags(s model.State, v model.View) bool {
	if s.Accepted == nil {
		return false
	}
	limit := uint64(s.Accepted.Document.WithDefaults().Database.Failover.MaxLagBytes)
	for id, m := range s.Members {
		svc, _ := v.Nodes[id].Status.Service(s.Primary.Slot)
		if id != s.Primary.Node && len(m.Services) > 0 && svc.Instance.Position+limit < v.Written.Position {
			return true
		}
	}
	return false
}

// settledPosition returns the highest position that a replica has reached; no later commit has been
// acknowledged. A replica that can confirm commits but cannot be observed is assumed to have what
// the primary has moved past. The primary's latest position may lie inside a WAL record that a
// crash would cut short.
func settledPosition(s model.State, v model.View) (position uint64) {
	primary, holders := s.Primary, s.Holders()
	for id, n := range v.Nodes {
		svc, ok := n.Status.Service(primary.Slot)
		if id == primary.Node || n.Known && !ok {
			continue
		}
		if unobserved := !n.Reachable || svc.Instance.Unobservable != ""; unobserved && slices.Contains(holders, id) {
			position = max(position, v.Written.Previous)
		}
		if svc.Instance.History == v.Written.History {
			position = max(position, min(svc.Instance.Position, v.Written.Position))
		}
	}
	return position
}
