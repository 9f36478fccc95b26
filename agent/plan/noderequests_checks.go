package plan

import (
	"cmp"
	"slices"

	"ferryman/agent/plan/internal/disruption"
	"ferryman/agent/plan/internal/facts"
	"ferryman/agent/plan/internal/facts/health"
	"ferryman/agent/plan/internal/facts/positions"
	"ferryman/agent/plan/internal/facts/successor"
	"ferryman/model"
	"ferryman/upgrade"
)

// CheckNodeRequest returns an error that wraps model.ErrRefused if a restart or reinit of the
// node could not begin now. The planner repeats the check before each disruptive step.
func CheckNodeRequest(r model.Report, kind model.RequestKind, id model.NodeID) error {
	c := facts.New(r.State, r.View, r.Time)
	n, _ := c.Node(id)
	if c.HasRoles() && len(requestUnits(c, n, kind)) == 0 {
		return refusal("no such service should be running on " + n.Name())
	}
	for _, unit := range requestUnits(c, n, kind) {
		if why := requestObstacle(c, unit, kind); why != "" {
			return refusal(why)
		}
	}
	return nil
}

// requestObstacle returns why one service of n cannot be restarted or reinitialized now, or "".
func requestObstacle(c *facts.Cluster, n upgrade.Node, kind model.RequestKind) string {
	svc, reported := n.View.Status.Service(n.Slot)
	in, reinit := svc.LastKnown(), kind == model.RequestReinit
	switch {
	case !n.View.Reachable || !reported:
		return "the agent on " + n.Name() + " is unreachable"
	case n.Member.Want != model.WantActive:
		return n.Name() + " is not active"
	case n.Carried:
		return "a rollout is updating " + n.Name()
	case facts.NothingInstalled(n):
		return "the database has not been installed on " + n.Name() + " yet"
	case health.RoleChange(c) != "":
		return "a " + health.RoleChange(c) + " is in progress"
	case c.SinglePrimary && c.State.Primary.Epoch == 0:
		return "there is no primary yet"
	case reinit && n.Primary:
		return n.Name() + " is the primary"
	case reinit && !svc.Traits.Can(model.OpClone):
		return "the engine of " + n.Name() + " does not support cloning service " + n.Slot
	case reinit && !c.HasRoles() && (!c.PrimaryReachable() || !c.PrimaryService().LastKnown().Writable):
		return "the primary is not accepting writes, so the data on " + n.Name() +
			" may be needed for a failover"
	case c.SinglePrimary && !n.Primary && positions.IsAheadOfPrimary(c, n):
		return n.Name() + " has writes that the primary lacks, which a restart could lose; wait for the " +
			"switchover or, if that keeps failing, accept possible data loss with `ferryman failover " + n.Name() +
			" --primary-is-dead`"
	case svc.Unit.Other != "":
		return "Ferryman does not control the database process on " + n.Name() + upgrade.Detail(svc.Unit.Unfit)
	case (!reinit || c.HasRoles() && svc.Up()) && len(in.Blockers) > 0:
		return n.Name() + " must not be stopped now: " + in.Blockers[0]
	case n.Primary && upgrade.RestartsInPlace(c.Policy, svc):
		return n.Name() + " is the primary, and a switchover would lose " + in.Unreplicated[0] + "; run " +
			"`ferryman restart` without a node to restart it in place, or `ferryman switchover` to accept the loss"
	}
	if why := cmp.Or(checkClone(c, model.Step{Node: n.ID(), Service: n.Slot}).Reason, in.CannotClone); reinit && why != "" {
		return why // before the stop, which would otherwise be repeated in vain
	}
	if reinit {
		svc.Instance.Damaged = ""
	}
	if why := whyCannotRestart(c, svc, model.Release{}); why != "" {
		return "the database on " + n.Name() + " could not be started again: " + why
	}
	if _, why := successor.ForRequest(c, ""); n.Primary && why != "" {
		return n.Name() + " is the primary, and no replica can replace it: " + why
	}
	if gate := disruption.New(c).Admit(n.ID(), n.Slot, disruption.Request); gate.Code != "min-healthy" {
		return gate.Reason
	}
	return "" // admission delays the stop
}

// awaitNodeRequests returns a wait if a rollout must yield to a node request that has begun or is
// about to. A blocked request does not hold up the rollout, which may be what unblocks it.
func awaitNodeRequests(c *facts.Cluster) *model.Wait {
	for _, n := range c.Nodes {
		r, ok := c.State.NodeRequests[n.ID()]
		ready := func(unit upgrade.Node) bool { return requestObstacle(c, unit, r.Kind) == "" }
		if ok && (health.RequestBegun(c, n.ID()) || slices.ContainsFunc(requestUnits(c, n, r.Kind), ready)) {
			return wait("node-request", n.ID(), "the rollout is waiting for the %s of %s", r.Command(), n.Name())
		}
	}
	return nil
}
