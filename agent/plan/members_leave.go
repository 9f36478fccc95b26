package plan

import (
	"slices"

	"ferryman/agent/plan/internal/candidates"
	"ferryman/agent/plan/internal/disruption"
	"ferryman/agent/plan/internal/facts"
	"ferryman/model"
	"ferryman/model/remedy"
	"ferryman/upgrade"
)

// removeMember takes a leaving node out of the cluster: first its roles, then its database, then
// its vote, and last its membership.
func removeMember(c *facts.Cluster, p *proposal, n upgrade.Node) {
	gone := c.IsGone(n)
	harm := disruption.Preview(c, disruption.Action{Kind: disruption.Remove, Node: n.ID(), Slot: c.State.Primary.Slot})
	depart := c.Steps.Attempts(n.ID(), "", model.OpDepart, 0).Last()
	active := slices.DeleteFunc(slices.Clone(n.View.Status.Services), func(svc model.ServiceStatus) bool {
		return !svc.Unit.Active
	})
	why, fix := whyNotStopped(c, n, gone, depart != nil, p.steps)
	switch needed := facts.WhyCopyNeeded(c, n); {
	case n.Primary:
		switchOverForLeave(c, p, n)
	case c.State.Standby != nil && facts.HasOnlyDatabase(c, n):
		p.add(awaitStandbyCopy(c, n))
	case c.SinglePrimary && facts.HasOnlyDatabase(c, n):
		p.wait("no-primary", n.ID(), "%s cannot leave yet: it has the only copy of the database, and there is "+
			"no primary yet; keep it running until another node has cloned it", n.Name())
	case n.Leader:
		transferLeadership(c, p, n)
	case !harm.Open() && c.SinglePrimary: // admission asks for each service of an engine with roles
		p.add(harm.Prefixed("%s cannot leave yet: ", n.Name()).Wait(n.ID()))
	case why != "":
		p.add(wait("leave", n.ID(), "%s cannot leave yet: %s", n.Name(), why).With(fix))
	case !gone && !n.View.Reachable && depart == nil && (len(active) > 0 || n.Suffrage != model.Voter):
		// A step would run when the node returns, before its status could show that it is needed.
		p.wait("unreachable", n.ID(), "%s will leave once it responds, or has been unreachable for %s",
			n.Name(), c.View.Limits.DeadAfter)
	case !gone && len(active) > 0:
		stopForLeave(c, p, n, firstToStop(c, active))
	case needed != "" && !n.Member.Lost && depart == nil:
		p.add(wait("leave", n.ID(), "%s cannot leave yet: %s", n.Name(), needed).With(findReplica))
	case n.Suffrage == model.Voter:
		demoteForLeave(c, p, n)
	case !gone && (depart == nil || depart.Open()):
		p.attempt(c, model.Step{Op: model.OpDepart, Node: n.ID(), Deadline: c.View.Limits.DeadAfter}, 0)
	case n.Suffrage != "":
		changeRaft(c, p, model.OpRemove, n.ID())
	case !c.Steps.AnyOpen(func(st *model.Step) bool { return st.Node == n.ID() && st.Op.ByLeader() }):
		p.transition(model.Transition{Kind: model.TransitionForget, Node: n.ID()})
	}
}

// awaitStandbyCopy says why a standby cluster keeps the node n.
func awaitStandbyCopy(c *facts.Cluster, n upgrade.Node) *model.Wait {
	return wait("no-primary", n.ID(), "%s cannot be removed yet: it may have WAL that no other node has received from "+
		"the source cluster", n.Name()).
		With(remedy.Repair("", "let another node catch up"), remedy.Revoke(n.Name()).To("give that WAL up"))
}

// whyNotStopped returns why the removal of n may not begin or continue, or "", and the remedy.
// proposed are the steps that the rule has proposed for other leaving nodes.
func whyNotStopped(c *facts.Cluster, n upgrade.Node, gone, departing bool, proposed []model.Step) (why string, fix model.Remedy) {
	switch needed := whyPlacedNodeStays(c, n); {
	case gone:
		return whyAbsentNodeStays(c, n)
	case needed != "":
		return needed, fix
	case !n.View.Known && !departing:
		return n.Down, fix
	case isBeingTornDown(c, n, proposed) || n.Member.IsTemporary() || c.HasRoles() && len(n.Member.Services) == 0:
		return "", fix
	}
	// Nodes leave one at a time, and a healthy one does not leave while another is down.
	for _, other := range c.Nodes {
		switch {
		case other.ID() == n.ID() || other.Member.Witness:
		case c.Updates()[other.ID()].Part == model.PartDatabase:
			return "a rollout is updating " + other.Name(), fix
		case isBeingTornDown(c, other, proposed):
			return other.Name() + " is leaving first", fix
		case other.Member.Want != model.WantLeaving && other.Down != "" && (n.Down == "" || c.MayOnlyBeSlow(n)):
			return other.Name() + " is unavailable: " + other.Down, other.Recovery()
		}
	}
	return "", fix
}

// isBeingTornDown reports whether n is a reachable leaving node whose database has been drained or
// stopped, or is about to be by an open or proposed step.
func isBeingTornDown(c *facts.Cluster, n upgrade.Node, proposed []model.Step) bool {
	if n.Member.Want != model.WantLeaving || n.Member.Lost || n.Suffrage == "" || !n.View.Reachable {
		return false
	}
	down := func(svc model.ServiceStatus) bool { return !svc.Up() || svc.LastKnown().Drained }
	stops := func(st *model.Step) bool {
		return st.Node == n.ID() && (st.Op == model.OpDrain || st.Op == model.OpStop)
	}
	return slices.ContainsFunc(n.View.Status.Services, down) || c.Steps.AnyOpen(stops) ||
		slices.ContainsFunc(proposed, func(st model.Step) bool { return stops(&st) })
}

func stopForLeave(c *facts.Cluster, p *proposal, n upgrade.Node, svc model.ServiceStatus) {
	st := model.Step{Op: model.OpStop, Node: n.ID(), Service: svc.Slot}
	if svc.Traits.Can(model.OpDrain) && !svc.Current().Drained {
		st.Op = model.OpDrain
	}
	p.attempt(c, st, 0)
}

func demoteForLeave(c *facts.Cluster, p *proposal, n upgrade.Node) {
	seats := countSeats(c)
	switch gate := upgrade.WithoutVote(c.Nodes, n.ID()); {
	case c.AnyUpdating(model.PartAgents):
		p.wait("quorum", n.ID(), "%s is leaving the cluster, but keeps its Raft vote while another "+
			"agent is restarting", n.Name())
	case !gate.Open():
		p.add(wait(gate.Code, n.ID(), "%s is leaving, but cannot give up its Raft vote yet: %s", n.Name(), gate.Reason).
			With(bringVotersBack))
	case len(seats.voters) < min(3, seats.target):
		p.wait("vote", n.ID(), "%s is leaving the cluster, but keeps its Raft vote until another node "+
			"has become a voter in its place", n.Name())
	default:
		changeRaft(c, p, model.OpDemote, n.ID())
	}
}

func switchOverForLeave(c *facts.Cluster, p *proposal, n upgrade.Node) {
	switch to, why, ok := candidates.BestLossless(c, c.State.Desired(model.PartDatabase).Target); {
	case facts.RoleChange(c) != "":
	case facts.PrimaryHealthy(c) && c.Steps.AbortedSwitchovers(0) >= facts.MaxAttempts: // each interrupts writes
		p.add(wait("switchover-candidate", n.ID(), "the primary %s cannot leave, because %d switchovers were aborted", n.Name(), facts.MaxAttempts).
			With(retrySwitchover(c)))
	case ok:
		p.transition(model.Transition{Kind: model.TransitionBeginSwitchover, Node: to.ID(),
			By: n.Name() + " is leaving the cluster"})
	case !c.PrimaryReachable():
		p.add(adviseOnLostPrimary(c, wait("switchover-candidate", n.ID(), "the primary %s cannot leave while it is unreachable", n.Name())))
	default:
		p.add(wait("switchover-candidate", n.ID(), "the primary %s cannot leave until a replica can take over: %s", n.Name(), why).
			With(findReplica, switchOverAnyway(c)))
	}
}

func transferLeadership(c *facts.Cluster, p *proposal, n upgrade.Node) {
	if to, ok := upgrade.Heir(c.Nodes, n.ID()); ok {
		args := model.Args{To: to}
		p.attempt(c, model.Step{Op: model.OpTransfer, Node: n.ID(), Args: args, Deadline: shortDeadline}, 0)
	} else {
		p.add(wait("transfer", n.ID(), "%s cannot leave while it is the Raft leader: no other voter is up to date enough "+
			"to take over Raft leadership from %[1]s", n.Name()).With(bringVotersBack, remedy.AddNode("add a node")))
	}
}
