package plan

import (
	"cmp"
	"fmt"
	"slices"

	"ferryman"
	"ferryman/agent/plan/internal/facts"
	"ferryman/upgrade"
)

// CheckNodeRequest returns an error that wraps ferryman.ErrRefused if a restart or reinit of the
// node could not begin now. The planner repeats the check before each disruptive step.
func CheckNodeRequest(r ferryman.Report, kind ferryman.RequestKind, id ferryman.NodeID) error {
	c := facts.New(r.State, r.View, r.Time)
	n, _ := c.Node(id)
	for _, service := range n.Member.Services {
		if kind == ferryman.RequestReinit && service.Slot != c.State.Primary.Slot {
			continue
		}
		if why := requestObstacle(c, c.Unit(n, service.Slot), kind); why != "" {
			return fmt.Errorf("%w: %s", ferryman.ErrRefused, why)
		}
	}
	return nil
}

// requestObstacle returns why one service of n cannot be restarted or reinitialized now, or "".
func requestObstacle(c *facts.Cluster, n upgrade.Node, kind ferryman.RequestKind) string {
	svc, reported := n.View.Status.Service(n.Slot)
	in, reinit := svc.Instance, kind == ferryman.RequestReinit
	primaryServes := c.PrimaryReachable() && c.PrimaryService().Instance.Writable
	switch {
	case !n.View.Reachable || !reported:
		return "the agent on " + n.Name() + " is unreachable"
	case n.Member.Want != ferryman.WantActive:
		return n.Name() + " is not active"
	case n.Carried:
		return "a rollout is updating " + n.Name()
	case facts.NothingInstalled(n):
		return "the database has not been installed on " + n.Name() + " yet"
	case c.RoleChange() != "":
		return "a " + c.RoleChange() + " is in progress"
	case c.SinglePrimary && c.State.Primary.Epoch == 0:
		return "there is no primary yet"
	case reinit && n.Primary:
		return n.Name() + " is the primary"
	case reinit && !svc.Traits.Can(ferryman.OpClone):
		return "the engine of " + n.Name() + " does not support cloning"
	case reinit && !primaryServes:
		return "the primary is not accepting writes, so the data on " + n.Name() +
			" may be needed for a failover"
	case svc.Unit.Other != "":
		return "Ferryman does not control the database process on " + n.Name() + facts.Detail(svc.Unit.Unfit)
	case !reinit && len(in.Blockers) > 0:
		return n.Name() + " must not be stopped now: " + in.Blockers[0]
	}
	if why := c.WhyNoRoomForRestart(n.ID(), n.Slot); why != "" {
		return why
	}
	if _, why := c.SwitchoverCandidate(""); n.Primary && why != "" {
		return n.Name() + " is the primary, and no replica can replace it: " + why
	}
	serving := in.Running && (in.Streaming || in.Writable || in.Fenced && !in.Diverged)
	if n.Down != "" && !serving {
		return durabilityObstacle(c, n) // it uses the budget already
	}
	return cmp.Or(durabilityObstacle(c, n), budgetObstacle(c, n))
}

// durabilityObstacle returns why commits would block without n, or "".
func durabilityObstacle(c *facts.Cluster, n upgrade.Node) string {
	if n.Slot != c.State.Primary.Slot || c.State.Accepted == nil {
		return ""
	}
	primary, db := c.PrimaryService(), c.State.Accepted.Document.Database
	need := db.Guarantees()
	if db.Durability == "" {
		need = primary.Instance.SyncReplicas
	}
	report := ferryman.Report{State: c.State, View: c.View}
	now, _ := report.SyncReplicas(primary, "")
	left, _ := report.SyncReplicas(primary, n.ID())
	if n.Primary {
		left-- // one replica is promoted
	}
	for id := range c.State.NodeRequests {
		if without, _ := report.SyncReplicas(primary, id); id != n.ID() && requestBegun(c, id) {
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
func budgetObstacle(c *facts.Cluster, n upgrade.Node) string {
	nodes := slices.Clone(c.Serving)
	for i, other := range nodes {
		if other.ID() != n.ID() && requestBegun(c, other.ID()) {
			nodes[i].Down = "its " + c.State.NodeRequests[other.ID()].Command() + " is in progress"
		}
	}
	limit := c.Policy.MaxUnavailable
	budget := upgrade.Budget(limit, ferryman.PartDatabase, nodes, c.Updates(), n.ID())
	return cmp.Or(budget.Reason, upgrade.Apart(nodes, n).Reason)
}

// requestBegun reports whether a pending request has taken the node out of service, which the
// node's status may not show yet.
func requestBegun(c *facts.Cluster, id ferryman.NodeID) bool {
	r, ok := c.State.NodeRequests[id]
	return ok && c.Steps.Ran(id, r.FirstStep, ferryman.OpDrain, ferryman.OpStop, ferryman.OpClone)
}

// awaitNodeRequests returns a wait if a rollout must yield to a node request that has begun or is
// about to. A blocked request does not hold up the rollout, which may be what unblocks it.
func awaitNodeRequests(c *facts.Cluster) *ferryman.Wait {
	for _, n := range c.Nodes {
		r, ok := c.State.NodeRequests[n.ID()]
		ready := func(svc ferryman.Service) bool {
			return requestObstacle(c, c.Unit(n, svc.Slot), r.Kind) == ""
		}
		if ok && (requestBegun(c, n.ID()) || slices.ContainsFunc(n.Member.Services, ready)) {
			return wait("node-request", n.ID(), "the rollout is waiting for the %s of %s", r.Command(), n.Name())
		}
	}
	return nil
}
