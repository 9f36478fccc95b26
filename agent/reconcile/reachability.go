package reconcile

import (
	"maps"
	"slices"
	"time"

	"ferryman"
	"ferryman/agent/state"
)

// recordAbsenceAfter is how long a node is unreachable before an event says so. An agent that
// systemd restarts is back sooner.
const recordAbsenceAfter = 10 * time.Second

// reachabilityChanges returns the failures and returns of nodes that the event log lacks.
func reachabilityChanges(s ferryman.State, v ferryman.View, now time.Time) (changes []state.Reachability) {
	if s.Format < ferryman.FormatOperations {
		return nil
	}
	recorded := map[ferryman.NodeID]bool{} // as unreachable
	for i := range s.Events {
		if e := &s.Events[i]; e.Code == ferryman.EventNodeUnreachable || e.Code == ferryman.EventNodeReachable {
			recorded[e.Node] = e.Code == ferryman.EventNodeUnreachable
		}
	}
	for _, id := range slices.Sorted(maps.Keys(s.Members)) {
		since, absent := v.UnplannedAbsence(&s, id, now)
		switch {
		case recorded[id] && v.Nodes[id].Reachable:
			changes = append(changes, state.Reachability{Node: id, Reachable: true})
		case !recorded[id] && absent && now.Sub(since) >= recordAbsenceAfter:
			changes = append(changes, state.Reachability{Node: id, Since: since,
				Reason: ferryman.LastLines(ferryman.Brief(v.Nodes[id].Error), 300)})
		}
	}
	return changes
}
