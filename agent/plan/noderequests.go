package plan

import (
	"fmt"
	"maps"
	"slices"

	"ferryman/agent/plan/internal/candidates"
	"ferryman/agent/plan/internal/facts"
	"ferryman/agent/plan/internal/steplog"
	"ferryman/model"
	"ferryman/upgrade"
)

// runNodeRequests runs `ferryman restart NODE` and `ferryman reinit NODE`. It plans only the
// disruptive step, a stop or a forced clone, and repair brings the service back. It must come
// before repair, whose steps compete for the same service.
func runNodeRequests(c *facts.Cluster, p *proposal) {
	for _, id := range slices.Sorted(maps.Keys(c.State.NodeRequests)) {
		if m, ok := c.State.Members[id]; !ok || m.Want == model.WantLeaving {
			endRequest(p, id, "the node is leaving the cluster")
		}
	}
	for _, n := range c.Staying {
		// One decision disrupts one node at most, so that the next decision sees the effect.
		if r, ok := c.State.NodeRequests[n.ID()]; ok && len(p.steps)+len(p.transitions) == 0 {
			advanceRequest(c, p, n, r)
		}
	}
}

// endRequest ends a node's request. An empty failure means success.
func endRequest(p *proposal, id model.NodeID, failure string) {
	p.transition(model.Transition{Kind: model.TransitionEndNodeRequest, Node: id, Reason: failure})
}

// advanceRequest works on the first service of n for which r is unfinished.
func advanceRequest(c *facts.Cluster, p *proposal, n upgrade.Node, r model.NodeRequest) {
	progress, attempts := r.At, facts.MaxAttempts
	if r.Kind == model.RequestReinit && c.HasRoles() {
		attempts = 1 // each would need another stop
	}
	for _, unit := range requestUnits(c, n, r.Kind) {
		steps := requestSteps(c, unit, r)
		done := steps.FirstDone()
		if done != nil && isBackInService(c, unit, steps.Last()) {
			progress = facts.Later(done.Outcome.Ended, n.View.Moved) // the next service's time begins
			continue
		}
		obstacle := requestObstacle(c, unit, r.Kind)
		if done != nil {
			progress = facts.Later(done.Outcome.Ended, n.View.Moved)
			obstacle = n.Name() + " is not healthy yet" + upgrade.Detail(unit.Down)
		} else if last := steps.LastClosed(); last != nil {
			progress = last.Outcome.Ended
		}
		svc, _ := n.View.Status.Service(unit.Slot)
		switch deadline := c.Policy.ProgressDeadline; {
		case slices.ContainsFunc(steps, model.Step.Open):
			p.wait(r.Command(), n.ID(), "%s of %s is in progress", r.Command(), n.Name())
		case done == nil && len(steps.WithoutResumed()) >= attempts:
			endRequest(p, n.ID(), steps.LastReason())
		case c.Now.Sub(progress) >= deadline.Std():
			endRequest(p, n.ID(), fmt.Sprintf("no progress within %s%s", deadline, upgrade.Detail(obstacle)))
		case obstacle != "":
			p.wait(r.Command(), n.ID(), "%s of %s is waiting: %s", r.Command(), n.Name(), obstacle)
		case r.Kind == model.RequestRestartNode && facts.UnreadableBy(c, svc.Selected.Version, n.ID(), unit.Slot) != "":
			p.wait(r.Command(), n.ID(), "%s will be started once its data have been re-cloned", n.Name())
		case unit.Primary:
			switchOverForRestart(c, p, unit, r)
		default:
			cancelEarlierRepair(c, p, unit, r)
			st := nextRequestStep(c, unit, r)
			if install, first := packageBefore(c, unit, svc, upgrade.Next{Op: st.Op}, true); install != nil && first {
				st = *install
			}
			p.attempt(c, st, r.FirstStep)
		}
		return
	}
	endRequest(p, n.ID(), "")
}

// requestUnits returns the services of n that a request concerns.
func requestUnits(c *facts.Cluster, n upgrade.Node, kind model.RequestKind) (units []upgrade.Node) {
	only := c.State.NodeRequests[n.ID()].Slot
	if kind == model.RequestReinit && !c.HasRoles() {
		only = c.State.Primary.Slot
	}
	for _, service := range n.Member.Services {
		if only == "" || only == service.Slot {
			units = append(units, c.Unit(n, service.Slot))
		}
	}
	return units
}

// isBackInService reports whether a service has recovered from the last step of a request.
func isBackInService(c *facts.Cluster, n upgrade.Node, last *model.Step) bool {
	stale := last.Op == model.OpStop && n.View.HealthySince.Before(last.Since)
	unnoticed := c.Now.Sub(n.View.HealthySince) < facts.ReportGrace && mayBeUnnoticed(c, n)
	return n.Down == "" && !last.Open() && !stale && !unnoticed && facts.RoleChange(c) == ""
}

// mayBeUnnoticed reports whether another node's status may predate the return of n. A request for
// the next node would then be refused.
func mayBeUnnoticed(c *facts.Cluster, n upgrade.Node) bool {
	if !c.HasRoles() {
		return c.State.Primary.SyncReplicas > 0 && !n.Primary && !facts.IsConnected(c, n)
	}
	return slices.ContainsFunc(c.Staying, func(peer upgrade.Node) bool {
		return peer.ID() != n.ID() && slices.ContainsFunc(peer.View.Status.Services, func(svc model.ServiceStatus) bool {
			return len(svc.LastKnown().Blockers) > len(facts.StandingBlockers(svc.LastKnown()))
		})
	})
}

// requestSteps returns the attempts that fulfil r for one service if they succeed. Any start counts
// as a restart, even the start after a switchover that shut the server down.
func requestSteps(c *facts.Cluster, n upgrade.Node, r model.NodeRequest) steplog.Attempts {
	attempts := func(op model.Op) steplog.Attempts { return c.Steps.Attempts(n.ID(), n.Slot, op, r.FirstStep) }
	if r.Kind == model.RequestReinit {
		return slices.DeleteFunc(attempts(model.OpClone), func(st model.Step) bool { return !st.Args.Force })
	}
	return append(attempts(model.OpStop), attempts(model.OpStart)...)
}

// switchOverForRestart moves the primary away. It tries once, since each try interrupts writes.
func switchOverForRestart(c *facts.Cluster, p *proposal, n upgrade.Node, r model.NodeRequest) {
	abortedBeforeFence := slices.ContainsFunc(c.State.Events, func(e model.Event) bool {
		return e.Kind == "switchover" && e.Bad && e.Time.After(r.At)
	})
	if abortedBeforeFence || c.Steps.Ran(n.ID(), r.FirstStep, model.OpFence) {
		endRequest(p, n.ID(), "the switchover was aborted; see `ferryman events`")
		return
	}
	to, _ := candidates.ForRequest(c, "", "")
	p.transition(model.Transition{Kind: model.TransitionBeginSwitchover, Node: to, By: r.By + ", to restart " + n.Name()})
}

// nextRequestStep returns the stop or clone that r asks for, or the step that prepares it.
func nextRequestStep(c *facts.Cluster, n upgrade.Node, r model.NodeRequest) model.Step {
	svc, _ := n.View.Status.Service(n.Slot)
	untried := func(op model.Op) bool { return c.Steps.LastClosed(n.ID(), n.Slot, op, r.FirstStep) == nil }
	prepares := func(op model.Op) bool { return svc.Current().Healthy && svc.Traits.Can(op) && untried(op) }
	st := model.Step{Node: n.ID(), Service: n.Slot, Args: targetArgs(c, svc.Selected)}
	switch {
	case svc.Up() && !svc.LastKnown().Running && untried(model.OpStop):
		st.Op = model.OpStop
	case !svc.LastKnown().Drained && prepares(model.OpDrain):
		st.Op = model.OpDrain
	case r.Kind == model.RequestReinit && c.HasRoles() && svc.Up():
		st.Op = model.OpStop // the clone only moves the files aside
	case r.Kind == model.RequestReinit:
		st.Op, st.Args.Force = model.OpClone, true
		st.Args.From, st.Args.Epoch = c.PrimaryService().Address, c.State.Primary.Epoch
	case !svc.Up():
		st.Op = model.OpStart
	case prepares(model.OpCheckpoint):
		st.Op = model.OpCheckpoint
	default:
		st.Op = model.OpStop
	}
	return st
}

// cancelEarlierRepair cancels a repair step that would occupy the service until its deadline. A
// stuck step is a common reason for the request.
func cancelEarlierRepair(c *facts.Cluster, p *proposal, n upgrade.Node, r model.NodeRequest) {
	p.cancel(c, r.By+" requested a "+r.Command(), func(st *model.Step) bool {
		earlier := st.ID < r.FirstStep && st.Rule == model.RuleRepair
		obsolete := r.Kind == model.RequestReinit || st.Op == model.OpFollow
		return earlier && obsolete && st.Node == n.ID() && st.Service == n.Slot
	})
}
