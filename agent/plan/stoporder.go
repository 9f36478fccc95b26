package plan

import (
	"maps"
	"slices"

	"ferryman"
	"ferryman/upgrade"
)

// checkUpdateStop judges the stop in a node's open update against groups, zones and maxUnavailable.
func (a *admission) checkUpdateStop(n upgrade.Node, stop ferryman.Step) upgrade.Gate {
	x, ahead := a.x, a.updatesAhead(stop)
	g := x.apart(ferryman.PartDatabase, n, ahead)
	if !g.Open() || len(upgrade.Taken(x.s)) <= x.policy.MaxUnavailable {
		return g
	}
	// The limit was lowered after the updates began, so they take turns.
	down := maps.Clone(a.down)
	for id := range x.passages() {
		if _, ok := ahead[id]; !ok {
			delete(down, id)
		}
	}
	return upgrade.Room(x.s, down, n.ID())
}

// updatesAhead returns the open node updates whose services count as down when stop is judged,
// whatever they report.
//
// An update can begin on a service that is down regardless of its group, and the service can come
// up before it is switched. Several such updates would wait for each other forever, so one that has
// yet to stop its service is left out and judged by its reported health.
func (a *admission) updatesAhead(stop ferryman.Step) map[ferryman.NodeID]ferryman.Passage {
	ahead := maps.Clone(a.x.passages())
	own := a.x.lastStopID(stop.Node)
	maps.DeleteFunc(ahead, func(id ferryman.NodeID, pg ferryman.Passage) bool {
		// A stop that failed may still take effect, so the last node to attempt one keeps its turn.
		return a.awaitsStop(id, pg) && a.x.lastStopID(id) <= own
	})
	return ahead
}

// awaitsStop reports whether a node's update has a previous process left to stop, and no stop or
// fence is running there or has been admitted.
func (a *admission) awaitsStop(id ferryman.NodeID, pg ferryman.Passage) bool {
	n, ok := a.x.node(id)
	if !ok || pg.Part != ferryman.PartDatabase {
		return false
	}
	for l, op := range a.busy {
		if l.node == id && (op.Disrupts() || op == ferryman.OpFence) {
			return false
		}
	}
	services := n.Only(pg.Service).View.Status.Services
	return slices.ContainsFunc(services, func(s ferryman.ServiceStatus) bool {
		return s.Up() && !upgrade.Runs(s, pg.Goal.Target)
	})
}

// lastStopID returns the ID of the newest stop in a node's open update, or 0 if there is none.
// Stops that the engine refused are ignored.
func (x *situation) lastStopID(id ferryman.NodeID) uint64 {
	first := x.passages()[id].FirstStep
	for _, st := range slices.Backward(x.s.Ledger) {
		if st.ID >= first && st.Node == id && st.Op == ferryman.OpStop && !spared(st) {
			return st.ID
		}
	}
	return 0
}
