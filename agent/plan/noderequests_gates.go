package plan

import (
	"cmp"
	"fmt"
	"slices"

	"ferryman"
	"ferryman/upgrade"
)

// CheckNodeRequest returns an error that wraps ferryman.ErrRefused if a restart or reinit of the
// node could not begin now. The planner repeats the check before each disruptive step.
func CheckNodeRequest(r ferryman.Report, kind ferryman.RequestKind, id ferryman.NodeID) error {
	x := newSituation(r.State, r.View, r.Time)
	n, _ := x.node(id)
	for _, service := range n.Member.Services {
		if kind == ferryman.RequestReinit && service.Slot != x.s.Primary.Slot {
			continue
		}
		if why := x.requestObstacle(x.unit(n, service.Slot), kind); why != "" {
			return fmt.Errorf("%w: %s", ferryman.ErrRefused, why)
		}
	}
	return nil
}

// requestObstacle returns why one service of n cannot be restarted or reinitialized now, or "".
func (x *situation) requestObstacle(n upgrade.Node, kind ferryman.RequestKind) string {
	svc, reported := n.View.Status.Service(n.Slot)
	in, reinit := svc.Instance, kind == ferryman.RequestReinit
	primaryServes := x.v.Nodes[x.s.Primary.Node].Reachable && x.primaryService().Instance.Writable
	switch {
	case !n.View.Reachable || !reported:
		return "the agent on " + n.Name() + " is unreachable"
	case n.Member.Want != ferryman.WantActive:
		return n.Name() + " is not active"
	case n.Carried:
		return "a rollout is updating " + n.Name()
	case x.changing() != "":
		return "a " + x.changing() + " is in progress"
	case x.single && x.s.Primary.Epoch == 0:
		return "there is no primary yet"
	case reinit && n.Primary:
		return n.Name() + " is the primary"
	case reinit && !svc.Traits.Can(ferryman.OpClone):
		return "the engine of " + n.Name() + " does not support cloning"
	case reinit && !primaryServes:
		return "the primary is not accepting writes, so the data on " + n.Name() + " may be needed"
	case svc.Unit.Other != "":
		return "Ferryman does not control the database process on " + n.Name() + colon(svc.Unit.Unfit)
	case !reinit && len(in.Blockers) > 0:
		return n.Name() + " must not be stopped now: " + in.Blockers[0]
	}
	if _, why := x.switchoverCandidate(""); n.Primary && why != "" {
		return n.Name() + " is the primary, and no replica can replace it: " + why
	}
	serving := in.Running && (in.Streaming || in.Writable || in.Fenced && !in.Diverged)
	if n.Down != "" && !serving {
		return x.durabilityObstacle(n) // it uses the budget already
	}
	return cmp.Or(x.durabilityObstacle(n), x.budgetObstacle(n))
}

// durabilityObstacle returns why commits would block without n, or "".
func (x *situation) durabilityObstacle(n upgrade.Node) string {
	if n.Slot != x.s.Primary.Slot || x.s.Accepted == nil {
		return ""
	}
	primary, db := x.primaryService(), x.s.Accepted.Document.Database
	need := db.Guarantees()
	if db.Durability == "" {
		need = primary.Instance.SyncReplicas
	}
	report := ferryman.Report{State: x.s, View: x.v}
	now, _ := report.SyncReplicas(primary, "")
	left, _ := report.SyncReplicas(primary, n.ID())
	if n.Primary {
		left-- // one replica is promoted
	}
	for id := range x.s.NodeRequests {
		if without, _ := report.SyncReplicas(primary, id); id != n.ID() && x.requestBegun(id) {
			left -= now - without
		}
	}
	switch svc, _ := n.View.Status.Service(n.Slot); {
	case need == 0:
	case primary.Instance.Unobservable != "" && (n.Primary || svc.Instance.Streaming):
		return "the primary cannot be queried, so its synchronous replicas are unknown"
	case left < need && left < now:
		return fmt.Sprintf("commits would block without %s (synchronous replicas: %d left, %d required); "+
			"add or repair a replica, or lower database.durability", n.Name(), max(0, left), need)
	}
	return ""
}

// budgetObstacle returns why the disruption budget does not allow taking n down, or "".
func (x *situation) budgetObstacle(n upgrade.Node) string {
	nodes := slices.Clone(x.serve)
	for i, other := range nodes {
		if other.ID() != n.ID() && x.requestBegun(other.ID()) {
			nodes[i].Down = "its " + x.s.NodeRequests[other.ID()].Command() + " is in progress"
		}
	}
	limit := x.policy.MaxUnavailable
	budget := upgrade.Budget(limit, ferryman.PartDatabase, nodes, x.passages(), n.ID())
	return cmp.Or(budget.Reason, upgrade.Apart(nodes, n).Reason)
}

// requestBegun reports whether a pending request has taken the node out of service, which the
// node's status may not show yet.
func (x *situation) requestBegun(id ferryman.NodeID) bool {
	r, ok := x.s.NodeRequests[id]
	disruptive := []ferryman.Op{ferryman.OpDrain, ferryman.OpStop, ferryman.OpClone}
	return ok && slices.ContainsFunc(x.s.Ledger, func(st ferryman.Step) bool {
		return st.ID >= r.FirstStep && st.Node == id && slices.Contains(disruptive, st.Op)
	})
}

// yieldToRequests reports whether a rollout must wait for a node request that has begun or is
// about to. A blocked request does not hold up the rollout, which may be what unblocks it.
func (x *situation) yieldToRequests(p *proposal) bool {
	for _, n := range x.nodes {
		r, ok := x.s.NodeRequests[n.ID()]
		ready := func(s ferryman.Service) bool {
			return x.requestObstacle(x.unit(n, s.Slot), r.Kind) == ""
		}
		if ok && (x.requestBegun(n.ID()) || slices.ContainsFunc(n.Member.Services, ready)) {
			p.wait("node-request", n.ID(), "the rollout is waiting for the %s of %s", r.Command(), n.Name())
			return true
		}
	}
	return false
}
