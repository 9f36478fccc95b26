package plan

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"ferryman/agent/plan/internal/candidates"
	"ferryman/agent/plan/internal/facts"
	"ferryman/agent/plan/internal/steplog"
	"ferryman/model"
	"ferryman/upgrade"
)

// nodeUpdate is one node's part of a rollout. The state calls it a NodeUpdate.
type nodeUpdate struct {
	model.NodeUpdate
	c *facts.Cluster
	r facts.Rollout
	n upgrade.Node
}

// newUpdate returns the nodeUpdate for update. If the primary must get the parameters before its
// replicas, it keeps its version for now: installing a release would prolong the write downtime.
func newUpdate(c *facts.Cluster, n upgrade.Node, update model.NodeUpdate) nodeUpdate {
	u := nodeUpdate{NodeUpdate: update, c: c, r: c.Rollout(update.Part), n: c.Unit(n, update.Service)}
	svc := c.PrimaryService()
	installs := u.Part == model.PartDatabase && u.Goal.Target.Version != "" && upgrade.Installs(u.n, u.Goal.Target)
	if installs && u.n.Primary && len(c.Serving) > 1 && !keepsFailing(c, n, svc) &&
		(primaryGoesFirst(c, u.r) || u.r.PrimaryFirst() && u.replicasRemain()) {
		u.Goal = withVersion(u.Goal, svc.Selected.Version)
	}
	return u
}

func openUpdates(c *facts.Cluster) (open []nodeUpdate) {
	for _, n := range c.Nodes {
		if update, ok := c.Updates()[n.ID()]; ok {
			open = append(open, newUpdate(c, n, update))
		}
	}
	return open
}

// advanceUpdates advances the open node updates. Even while updates are on hold, it completes the
// update of an agent that has restarted, because the host waits only briefly for that confirmation.
// A halted rollout abandons its database updates, and the repair rule takes over. It also abandons
// the update of a lost agent, which would keep its host from being replaced, and that of a leader
// that has not stepped down, which would keep a primary's lease long.
func advanceUpdates(c *facts.Cluster, p *proposal) {
	for _, u := range openUpdates(c) {
		switch agent := u.Part == model.PartAgents; {
		case !u.r.HoldsUpdates() && whyOutOfReach(c, u.r) == "" && (!agent || facts.RoleChangeBeforeUpdates(c) == ""):
			u.advance(p)
		case agent && u.next().Done:
			u.complete(p)
		case u.r.Status == model.PartHalted && (!agent || c.IsOverdue(u.n) || u.next().Op == model.OpTransfer):
			u.abandon(p, "the rollout is halted")
		}
	}
}

func (u nodeUpdate) name() string {
	if s, placed := u.c.PlacedAt(u.n.ID(), u.Service); placed {
		return s.Name()
	}
	return u.n.Name()
}

// complete ends an update that has reached its goal. After an interim goal, the node has yet to be
// counted as updated.
func (u nodeUpdate) complete(p *proposal) {
	end := model.Transition{Kind: model.TransitionEndUpdate, Node: u.n.ID()}
	if !u.Goal.Target.Equal(u.c.Updates()[end.Node].Goal.Target) {
		end.Lost, end.Goal, end.Reason = true, u.Goal, "its version will change after that of the replicas"
	}
	p.transition(end)
}

func (u nodeUpdate) abandon(p *proposal, reason string) {
	p.transition(model.Transition{Kind: model.TransitionEndUpdate, Node: u.n.ID(), Lost: true, Reason: reason})
	u.cancelWaiting(p, "the node's update was abandoned")
}

// cancelWaiting cancels the node's open verify or drain step, which would otherwise block other
// steps on the service while it waits.
func (u nodeUpdate) cancelWaiting(p *proposal, reason string) {
	p.cancel(u.c, reason, func(st *model.Step) bool {
		return st.Node == u.n.ID() && st.Rule == model.RuleUpgrade && (st.Op == model.OpVerify || st.Op == model.OpDrain)
	})
}

func (u nodeUpdate) advance(p *proposal) {
	c, n, database := u.c, u.n, u.Part == model.PartDatabase
	progress := u.Began
	if database { // it may be advancing a long task, such as recovery
		progress = facts.Later(progress, n.View.Moved)
	}
	switch stranded := u.whyGroupIsStranded(); {
	case c.IsOverdue(n):
		u.giveUpOnNode(p)
	case stranded != "":
		failPart(c, p, u.r, stranded)
	case u.r.StalledSince(progress) && !u.awaitsPrimary():
		why := fmt.Sprintf("the update of %s made no progress within progressDeadline (%s)%s",
			n.Name(), c.Policy.ProgressDeadline, upgrade.Detail(cmp.Or(c.Steps.LastFailure(n.ID()), n.Down)))
		// Before a switchover or a transfer, the release has not run here, so it is not to blame.
		if next := u.next(); next.Switchover || next.Op == model.OpTransfer {
			setPartStatus(p, u.r, model.PartHalted, why)
		} else {
			failPart(c, p, u.r, why)
		}
	case database && !n.View.Reachable:
		p.add(wait("unreachable", n.ID(), "%s is being updated and has been unreachable for %s",
			n.Name(), c.UnreachableFor(n).Round(time.Second)).With(n.Recovery()))
	case database && candidates.IsBeingRestored(c, n):
		p.wait("switchover", n.ID(),
			"the update of %s will continue once the old primary has resumed its "+
				"role after the aborted switchover", n.Name())
	case u.reloadedAccessWhileCutOff():
		u.cancelWaiting(p, "the replica has the access rules, and is cut off from the primary")
		u.complete(p)
	default:
		next := u.next()
		other, held := u.awaitedInWave()
		switch w := u.blocker(next); {
		case held && next.Op == model.OpStart:
			p.wait("passage", n.ID(), "%s will start once %s has stopped", u.name(), other.Name())
		case w == nil:
			u.perform(p, next)
		case u.givesWay(w):
			u.abandon(p, "the node's update will be retried later: "+w.Reason)
		case w.Cause() == next.Wait:
			p.add(wait("passage", n.ID(), "%s", next.Wait).With(next.Remedy))
		default:
			p.add(w)
		}
	}
}

// awaitsPrimary reports whether a replica's update needs a primary that is unreachable, or has been
// back for less than progressDeadline. The release is not to blame for that delay.
func (u nodeUpdate) awaitsPrimary() bool {
	primary, ok := u.c.Node(u.c.State.Primary.Node)
	v := primary.View
	return ok && u.Part == model.PartDatabase && !u.n.Primary && needsPrimary(u.next().Op) &&
		(!v.Reachable || !u.r.StalledSince(facts.Later(v.HealthySince, v.DownSince)))
}

// giveUpOnNode abandons the update of a node that has been unreachable for too long. The node is
// replaced, or updated again when it returns. Only a new agent version is blamed.
func (u nodeUpdate) giveUpOnNode(p *proposal) {
	r, away := u.r, u.c.UnreachableFor(u.n).Round(time.Second)
	if u.Part == model.PartAgents && r.Status == model.PartOpen && r.To.Target.Version != r.From.Target.Version {
		failPart(u.c, p, r, fmt.Sprintf("the agent on %s did not come back within %s; check that the host is up, "+
			"and see `journalctl -u ferryman` there", u.n.Name(), away))
	}
	u.abandon(p, fmt.Sprintf("the node was unreachable for %s", away))
}

func (u nodeUpdate) next() upgrade.Next {
	c, n := u.c, u.n
	input := serviceFacts(c, n, u.Goal, u.FirstStep)
	if u.Part == model.PartAgents {
		return upgrade.Agent(n, u.NodeUpdate, input, c.Nodes, c.Policy.DemoteOnRestart == model.DemoteAlways)
	}
	input.CanSwitchOver = input.CanSwitchOver && !primaryGoesFirst(c, u.r)
	return nextOperation(c, n, upgrade.Database(n, u.NodeUpdate, input))
}

func (u nodeUpdate) perform(p *proposal, next upgrade.Next) {
	c, r, n := u.c, u.r, u.n
	switch svc, stray := strayStandby(c, n); {
	case stray && next.Op == model.OpVerify:
		followSource(c, p, n, svc) // repair leaves a node alone during its update
	case next.Done:
		u.complete(p)
	case next.Failed != "" && r.Status == model.PartOpen:
		failPart(c, p, r, agentRolledBack(n, next.Failed))
	case next.Failed != "":
		p.wait("put-back", n.ID(), "%s", agentRolledBack(n, next.Failed))
	case next.Switchover && facts.RoleChange(c) == "" && c.Steps.AbortedSwitchovers(r.FirstStep) >= facts.MaxAttempts:
		setPartStatus(p, r, model.PartHalted, fmt.Sprintf("the switchover from %s was aborted %d times; see `ferryman events`",
			n.Name(), facts.MaxAttempts))
	case next.Switchover:
		switchAway(c, p, n, u.Goal.Target)
	case next.Wait != "":
		p.add(wait("passage", n.ID(), "%s", next.Wait).With(next.Remedy))
	default:
		if next.Op != model.OpVerify && needsPrimary(next.Op) {
			u.cancelWaiting(p, "the replica must first connect to the current primary")
		}
		svc, _ := n.View.Status.Service(next.Service)
		if st, first := packageBefore(c, n, svc, next, true); st != nil && u.Part == model.PartDatabase {
			if p.attempt(c, *st, 0); first {
				return
			}
		}
		u.attempt(p, u.stepFor(next))
	}
}

// replicasRemain reports whether a running replica has yet to reach the goal.
func (u nodeUpdate) replicasRemain() bool {
	return slices.ContainsFunc(u.r.Remaining(), func(n upgrade.Node) bool {
		return isRunningReplica(u.c, n) && n.View.Reachable && n.Member.Want == model.WantActive && !u.defersAccess(n)
	})
}

func (u nodeUpdate) stepFor(next upgrade.Next) model.Step {
	st := model.Step{Op: next.Op, Node: cmp.Or(next.Node, u.n.ID()), Service: next.Service, Args: next.Args}
	if st.Op.ByLeader() {
		st.Deadline = minuteDeadline
	}
	if st.Op == model.OpSwitch && u.Part == model.PartAgents {
		// The new agent is rolled back unless it rejoins in this time. The old one is then back
		// before the node counts as dead and before the primary's extended lease expires.
		st.Deadline = min(max(u.c.View.Limits.DeadAfter/2, facts.MinAgentRestart), model.RestartLease/2)
		if isUnstaged(u.n, u.Goal.Release) {
			st.Op, st.Service, st.Deadline = model.OpStage, "", 0
		}
	}
	svc, _ := u.n.View.Status.Service(u.Service)
	return withRelease(u.c, st, u.Goal, svc.Tier)
}

// attempt proposes st, or fails the part if st has been tried too often. Successful attempts count
// too, if the operation is needed again. Cancelled ones say nothing about the release, nor do the
// starts of a primary that has yet to get it.
func (u nodeUpdate) attempt(p *proposal, st model.Step) {
	c, n := u.c, u.n
	attempts := c.Steps.Attempts(st.Node, st.Service, st.Op, u.FirstStep)
	if last := attempts.LastClosed(); last != nil && steplog.WasBlocked(*last) {
		p.add(notReady(c, st.Node, u.Goal.Target, last.Outcome.Result.Blockers[0]))
	}
	counted := facts.Tally(attempts, func(o model.Step) bool {
		previous := o.Op == model.OpStart && o.Args.Version != "" && !o.Args.Target().Equal(st.Args.Target())
		return !steplog.WasBlocked(o) && !steplog.Cancelled(&o) && !previous
	})
	svc, _ := n.View.Status.Service(st.Service)
	switch last, backoff := attempts.Last(), crashBackoff(c, n, svc); {
	case st.Op == model.OpStart && counted > facts.MaxAttempts && last.Outcome.Done() && backoff != nil:
		// Earlier updates of the node count, because each may give way before the deadline.
		starts := c.Steps.Attempts(st.Node, st.Service, st.Op, u.r.FirstStep)
		if u.r.Status == model.PartReverting && len(starts) > 0 && u.r.StalledSince(starts[0].Since) {
			failPart(c, p, u.r, n.Name()+" also keeps crashing with "+describe(u.Goal.Target)+
				upgrade.Detail(svc.LastKnown().LastError))
		}
		p.add(backoff)
	case counted < facts.MaxAttempts || last.Open() || u.r.Status != model.PartOpen || !blamesRelease(st.Op):
		p.attempt(c, st, u.FirstStep)
	case last.Outcome.Done():
		failPart(c, p, u.r, fmt.Sprintf("%s is still not ready after %d %s operations%s",
			n.Name(), counted, st.Op, upgrade.Detail(cmp.Or(svc.LastKnown().LastError, n.Down))))
	default:
		failPart(c, p, u.r, fmt.Sprintf("operation %s on %s failed: %s", st.Op, n.Name(), attempts.LastReason()))
	}
}

// blamesRelease reports whether repeated failures of op count against what is being rolled out.
// Operations that depend on other nodes are retried until progressDeadline instead.
func blamesRelease(op model.Op) bool {
	switch op {
	case model.OpStage, model.OpSwitch, model.OpConfigure, model.OpStart, model.OpStop,
		model.OpVerify, model.OpExit:
		return true
	}
	return false
}
