package plan

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"ferryman"
	"ferryman/agent/plan/internal/facts"
	"ferryman/agent/plan/internal/steplog"
	"ferryman/upgrade"
)

// nodeUpdate is one node's part of a rollout. The state calls it a Passage.
type nodeUpdate struct {
	ferryman.Passage
	c *facts.Cluster
	r facts.Rollout
	n upgrade.Node
}

// advanceUpdates advances the open node updates. While that is not allowed, the update of an agent
// that is back is still closed, because its host waits only briefly for the confirmation.
func advanceUpdates(c *facts.Cluster, p *proposal) {
	for _, n := range c.Nodes {
		passage, ok := c.Updates()[n.ID()]
		if !ok {
			continue
		}
		u := nodeUpdate{Passage: passage, c: c, r: c.Rollout(passage.Part), n: c.Unit(n, passage.Service)}
		agent := u.Part == ferryman.PartAgents
		held := u.r.HoldsUpdates() || agent && c.RoleChange() != ""
		switch {
		case !held:
			u.advance(p)
		case agent && u.next().Done:
			u.complete(p)
		}
	}
}

func (u nodeUpdate) complete(p *proposal) {
	p.move(ferryman.Transition{Kind: ferryman.MoveEndPassage, Node: u.n.ID()})
}

func (u nodeUpdate) abandon(p *proposal, reason string) {
	p.move(ferryman.Transition{Kind: ferryman.MoveEndPassage, Node: u.n.ID(), Lost: true, Reason: reason})
}

func (u nodeUpdate) advance(p *proposal) {
	c, n, database := u.c, u.n, u.Part == ferryman.PartDatabase
	switch stranded := u.whyGroupIsStranded(); {
	case c.IsOverdue(n):
		u.giveUpOnNode(p)
	case stranded != "":
		failPart(c, p, u.r, stranded)
	case u.r.StalledSince(u.lastProgress()):
		failPart(c, p, u.r, fmt.Sprintf("the update of %s made no progress within progressDeadline (%s)%s",
			n.Name(), c.Policy.ProgressDeadline, facts.Detail(n.Down)))
	case database && !n.View.Reachable:
		p.wait("unreachable", n.ID(), "%s is being updated and has been unreachable for %s",
			n.Name(), c.UnreachableFor(n).Round(time.Second))
	case database && c.IsBeingRestored(n):
		p.wait("switchover", n.ID(),
			"the update of %s will continue once the old primary has resumed its "+
				"role after the aborted switchover", n.Name())
	default:
		next := u.next()
		if why := u.whyPostponed(next); why != "" {
			u.abandon(p, "the node's update will be retried later: "+why)
			return
		}
		u.perform(p, next)
	}
}

// lastProgress returns when the update began, or when its database last advanced a long task such
// as recovery. A database that keeps crashing repeats that task, which must not hold up a newer
// desired state forever.
func (u nodeUpdate) lastProgress() time.Time {
	starts := u.c.Steps.Attempts(u.n.ID(), u.Service, ferryman.OpStart, u.FirstStep)
	if u.Part == ferryman.PartAgents || u.c.State.Stale() && len(starts) > facts.MaxAttempts {
		return u.Began
	}
	return facts.Later(u.Began, u.n.View.Moved)
}

// whyPostponed returns why an update that has yet to stop anything must give up its share of the
// budget, or "". An open update keeps other nodes from being updated, rolled back or replaced, and
// that may be the only way to remove what blocks it.
func (u nodeUpdate) whyPostponed(next upgrade.Next) string {
	c, n := u.c, u.n
	busy := c.Steps.AnyOpen(func(st *ferryman.Step) bool { return st.Node == n.ID() })
	if busy || c.RoleChange() != "" {
		return ""
	}
	if u.Part == ferryman.PartDatabase && awaitsReclone(c, n, u.Goal) {
		return "the node's data must be re-cloned, and the primary is not accepting writes"
	}
	if next.Code == "quorum" && c.Elapsed(u.Began) >= c.View.Limits.DeadAfter.Std() {
		return next.Wait
	}
	stops, late := next.Op == ferryman.OpStop, c.Elapsed(u.Began) >= c.Policy.StepDeadline.Std()
	if (stops || next.Code == "blocked") && c.IsNeededByClients(n.ID(), u.Service) {
		return "the service cannot be stopped now, and no other is available to its clients"
	}
	if c.HasRoles() && late && next.Code == "blocked" {
		return next.Wait
	}
	stops = stops || c.HasRoles() && next.Op == ferryman.OpDrain
	if !stops && !next.Switchover && next.Code != "blocked" {
		return ""
	}
	switch gate := c.CheckAbandonedUpdates(n); {
	case !gate.Open():
		return gate.Reason
	case late && stops:
		return u.r.CheckPlacement(n, nil).Reason
	case late && c.State.Stale() && u.r.Status == ferryman.PartOpen:
		return next.Wait
	}
	return ""
}

// giveUpOnNode abandons the update of a node that has been unreachable for too long. The node is
// replaced, or updated again when it returns. Only a new agent version is blamed.
func (u nodeUpdate) giveUpOnNode(p *proposal) {
	r, away := u.r, u.c.UnreachableFor(u.n).Round(time.Second)
	if u.Part == ferryman.PartAgents && r.Status == ferryman.PartOpen && r.To.Target.Version != r.From.Target.Version {
		failPart(u.c, p, r, fmt.Sprintf("the agent on %s did not come back within %s; check that the host is up, "+
			"and see `journalctl -u ferryman` there", u.n.Name(), away))
	}
	u.abandon(p, fmt.Sprintf("the node was unreachable for %s", away))
}

// next returns the next operation of the update.
func (u nodeUpdate) next() upgrade.Next {
	c, n := u.c, u.n
	input := c.ServiceFacts(n, u.Goal, u.FirstStep)
	input.GivesWay = slices.ContainsFunc(n.View.Status.Services, func(svc ferryman.ServiceStatus) bool {
		return c.IsStoppedForSwitchover(n, svc)
	})
	if u.Part == ferryman.PartAgents {
		return upgrade.Agent(n, u.Passage, input, c.Nodes, c.Policy.DemoteOnRestart == ferryman.DemoteAlways)
	}
	if n.Primary && u.r.PrimaryFirst() {
		input.CanSwitchOver = false
	}
	return upgrade.Database(n, u.Passage, input)
}

func (u nodeUpdate) perform(p *proposal, next upgrade.Next) {
	c, r, n := u.c, u.r, u.n
	if svc, stray := strayStandby(c, n); stray && next.Op == ferryman.OpVerify {
		followSource(c, p, n, svc) // repair leaves a node alone during its update
		return
	}
	switch query, queryPending := rollbackOrderQuery(c, r); {
	case next.Done:
		u.complete(p)
	case queryPending && isRunningReplica(c, n):
		p.attempt(c, query, r.FirstStep)
	case mustYieldToPrimary(c, r, n):
		u.abandon(p, "the primary must be rolled back first")
	case next.Failed != "" && r.Status == ferryman.PartOpen:
		failPart(c, p, r, agentRolledBack(n, next.Failed))
	case next.Failed != "":
		p.wait("put-back", n.ID(), "%s", agentRolledBack(n, next.Failed))
	case next.Switchover && r.Status == ferryman.PartOpen && c.State.Stale() && u.lacksSuccessor():
		// The primary is untouched so far, and the newer desired state may fix the replicas.
		u.abandon(p, "no replica can take over as the primary, and a newer desired state, which may fix "+
			"the replicas, is waiting to be rolled out")
	case next.Switchover && slices.ContainsFunc(c.Serving, c.StaysDownUntilUpdated) && u.lacksSuccessor():
		u.abandon(p, "no replica can take over as the primary until it has been updated itself")
	case next.Switchover:
		switchAway(c, p, n, u.Goal.Target)
	case next.Wait != "":
		p.wait("passage", n.ID(), "%s", next.Wait)
	case c.State.Failover != nil && needsPrimary(next.Op):
		p.wait("failover", n.ID(), "operation %s on %s is waiting for the failover to finish", next.Op, n.Name())
	default:
		u.attempt(p, u.stepFor(next))
	}
}

// lacksSuccessor reports whether no replica is taking over from the primary, and none could.
func (u nodeUpdate) lacksSuccessor() bool {
	_, _, ok := u.c.Successor(u.Goal.Target)
	return !ok && u.c.RoleChange() == ""
}

func (u nodeUpdate) stepFor(next upgrade.Next) ferryman.Step {
	st := ferryman.Step{Op: next.Op, Node: u.n.ID(), Service: next.Service, Args: next.Args}
	if next.Node != "" {
		st.Node = next.Node
	}
	if st.Op.ByLeader() {
		st.Deadline = minuteDeadline
	}
	release := u.Goal.Release
	if st.Op == ferryman.OpSwitch && u.Part == ferryman.PartAgents {
		// The new agent is rolled back unless it rejoins in this time. The old one is then back
		// before the node counts as dead and before the primary's extended lease expires.
		st.Deadline = min(max(u.c.View.Limits.DeadAfter/2, facts.MinAgentRestart), ferryman.RestartLease/2)
		if release.Digest() != "" {
			st.Args.Release = &release
			if !isStaged(u.n, release) {
				st.Op, st.Service, st.Deadline = ferryman.OpStage, "", 0
			}
		}
	}
	svc, _ := u.n.View.Status.Service(u.Service)
	return withRelease(u.c, st, u.Goal, svc.Tier)
}

// attempt tries st, or fails the part if st has been tried too often. An attempt that succeeded and
// is needed again counts as well.
func (u nodeUpdate) attempt(p *proposal, st ferryman.Step) {
	c, n := u.c, u.n
	attempts := c.Steps.Attempts(st.Node, st.Service, st.Op, u.FirstStep)
	if last := attempts.LastClosed(); last != nil && steplog.WasBlocked(*last) {
		p.add(notReady(c, st.Node, u.Goal.Target, last.Outcome.Result.Blockers[0]))
	}
	counted := len(slices.DeleteFunc(slices.Clone(attempts), steplog.WasBlocked))
	switch last := attempts.Last(); {
	case counted < facts.MaxAttempts || last.Open() || u.r.Status != ferryman.PartOpen || !blamesRelease(st.Op):
		p.attempt(c, st, u.FirstStep)
	case last.Outcome.Done():
		svc, _ := n.View.Status.Service(st.Service)
		failPart(c, p, u.r, fmt.Sprintf("%s is still not ready after %d %s operations%s",
			n.Name(), counted, st.Op, facts.Detail(cmp.Or(svc.Instance.LastError, n.Down))))
	default:
		failPart(c, p, u.r, fmt.Sprintf("operation %s on %s failed: %s", st.Op, n.Name(), attempts.LastReason()))
	}
}

// blamesRelease reports whether repeated failures of op count against what is being rolled out.
// Operations that depend on other nodes are retried until progressDeadline instead.
func blamesRelease(op ferryman.Op) bool {
	switch op {
	case ferryman.OpStage, ferryman.OpSwitch, ferryman.OpConfigure, ferryman.OpStart, ferryman.OpStop,
		ferryman.OpVerify, ferryman.OpExit:
		return true
	}
	return false
}
