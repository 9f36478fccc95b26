package plan

import (
	"maps"
	"slices"

	"ferryman"
	"ferryman/upgrade"
)

// checkUpdateStop judges the stop in n's open update against groups, zones and maxUnavailable.
func (a *admission) checkUpdateStop(n upgrade.Node) upgrade.Gate {
	c, ahead := a.c, a.updatesAhead(n.ID())
	// A primary that rejects writes is fenced regardless of the budget, and its status lags behind.
	from, primary := a.switchingFrom(), c.PrimaryService()
	if from != "" && from != n.ID() && primary.Traits.FenceStops &&
		(primary.Instance.Refuses != "" || a.busy[lane{node: from, service: c.State.Primary.Slot}] == ferryman.OpFence) {
		if gate := upgrade.Room(c.State, map[ferryman.NodeID]bool{from: true}, n.ID()); !gate.Open() {
			return gate
		}
	}
	gate := c.Rollout(ferryman.PartDatabase).CheckPlacement(n, ahead)
	if !gate.Open() || len(upgrade.Taken(c.State)) <= c.Policy.MaxUnavailable {
		return gate
	}
	// The limit was lowered after the updates began, so they take turns.
	disrupted := maps.Clone(a.disrupted)
	for id := range c.Updates() {
		if _, ok := ahead[id]; !ok {
			delete(disrupted, id)
		}
	}
	return upgrade.Room(c.State, disrupted, n.ID())
}

// switchingFrom returns the old primary of the switchover that is in progress or begins with this
// decision, or "".
func (a *admission) switchingFrom() ferryman.NodeID {
	if sw := a.c.State.Switchover; sw != nil {
		return sw.From
	}
	if slices.ContainsFunc(a.decision.Moves, func(move ferryman.Transition) bool {
		return move.Kind == ferryman.MoveBeginSwitchover
	}) {
		return a.c.State.Primary.Node
	}
	return ""
}

// updatesAhead returns the open node updates whose services count as down when a stop on node is
// judged, whatever they report.
//
// An update can begin on a service that is down regardless of its group, and the service can come
// up before it is switched. Several such updates would wait for each other forever, so one that has
// yet to stop its service is left out and judged by its reported health.
func (a *admission) updatesAhead(node ferryman.NodeID) map[ferryman.NodeID]ferryman.Passage {
	lastStop := func(id ferryman.NodeID) uint64 {
		return a.c.Steps.LastStopID(id, a.c.Updates()[id].FirstStep)
	}
	ahead, own := maps.Clone(a.c.Updates()), lastStop(node)
	maps.DeleteFunc(ahead, func(id ferryman.NodeID, update ferryman.Passage) bool {
		// A stop that failed may still take effect, so the last node to attempt one keeps its turn.
		return a.awaitsStop(id, update) && lastStop(id) <= own
	})
	return ahead
}

// awaitsStop reports whether a node's update has a previous process left to stop, and no stop or
// fence is running there or has been admitted.
func (a *admission) awaitsStop(id ferryman.NodeID, update ferryman.Passage) bool {
	n, ok := a.c.Node(id)
	if !ok || update.Part != ferryman.PartDatabase {
		return false
	}
	for l, op := range a.busy {
		if l.node == id && (op.Disrupts() || op == ferryman.OpFence) {
			return false
		}
	}
	services := n.Only(update.Service).View.Status.Services
	return slices.ContainsFunc(services, func(svc ferryman.ServiceStatus) bool {
		return svc.Up() && !upgrade.Runs(svc, update.Goal.Target)
	})
}
