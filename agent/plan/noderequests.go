package plan

import (
	"cmp"
	"fmt"
	"slices"

	"ferryman"
	"ferryman/upgrade"
)

// nodeRequests runs `ferryman restart NODE` and `ferryman reinit NODE`. It plans only the
// disruptive step, a stop or a forced clone, and repair brings the service back. It must be heard
// before repair, whose steps compete for the same service.
func nodeRequests(x *situation) (p proposal) {
	var gone []ferryman.NodeID
	for id := range x.s.NodeRequests {
		if m, ok := x.s.Members[id]; !ok || m.Want == ferryman.WantLeaving {
			gone = append(gone, id)
		}
	}
	slices.Sort(gone)
	for _, id := range gone {
		p.endRequest(id, "the node is leaving the cluster")
	}
	for _, n := range x.stay {
		// One decision disrupts one node at most, so that the next decision sees the effect.
		if r, ok := x.s.NodeRequests[n.ID()]; ok && len(p.steps)+len(p.moves) == 0 {
			x.advanceRequest(&p, n, r)
		}
	}
	return p
}

func (p *proposal) endRequest(id ferryman.NodeID, failure string) {
	p.move(ferryman.Transition{Kind: ferryman.MoveEndNodeRequest, Node: id, Reason: failure})
}

// advanceRequest works on the first service of n for which r is unfinished.
func (x *situation) advanceRequest(p *proposal, n upgrade.Node, r ferryman.NodeRequest) {
	for _, service := range n.Member.Services {
		if r.Kind == ferryman.RequestReinit && service.Slot != x.s.Primary.Slot {
			continue
		}
		unit := x.unit(n, service.Slot)
		steps := x.requestSteps(n.ID(), service.Slot, r)
		done := slices.IndexFunc(steps, func(st ferryman.Step) bool { return st.Outcome.Done() })
		if done >= 0 && x.backInService(unit, steps) {
			continue
		}
		progress, obstacle := r.At, x.requestObstacle(unit, r.Kind)
		if done >= 0 {
			progress = later(steps[done].Outcome.Ended, n.View.Moved)
			obstacle = n.Name() + " is not healthy yet" + colon(unit.Down)
		} else if last := newest(steps); last != nil {
			progress = last.Outcome.Ended
		}
		switch deadline := x.policy.ProgressDeadline; {
		case slices.ContainsFunc(steps, ferryman.Step.Open):
			p.wait(r.Command(), n.ID(), "%s of %s is in progress", r.Command(), n.Name())
		case done < 0 && len(steps) >= attempts:
			p.endRequest(n.ID(), cmp.Or(lastReason(steps), "all attempts failed"))
		case x.now.Sub(progress) >= deadline.Std():
			p.endRequest(n.ID(), fmt.Sprintf("no progress within %s%s", deadline, colon(obstacle)))
		case obstacle != "":
			p.wait(r.Command(), n.ID(), "%s of %s is waiting: %s", r.Command(), n.Name(), obstacle)
		case unit.Primary:
			x.switchOverForRestart(p, unit, r)
		default:
			x.disrupt(p, unit, r)
		}
		return
	}
	p.endRequest(n.ID(), "")
}

// backInService reports whether a service has recovered from the steps of a request.
func (x *situation) backInService(n upgrade.Node, steps []ferryman.Step) bool {
	last := steps[len(steps)-1]
	stale := last.Op == ferryman.OpStop && n.View.HealthySince.Before(last.Since)
	return n.Down == "" && !last.Open() && !stale && x.changing() == ""
}

// requestSteps returns the steps that fulfil r for one service if they succeed. Any start counts
// as a restart, such as the one after a switchover that shut the server down.
func (x *situation) requestSteps(
	id ferryman.NodeID, slot string, r ferryman.NodeRequest,
) []ferryman.Step {
	if r.Kind == ferryman.RequestReinit {
		clones := x.tried(id, slot, ferryman.OpClone, r.FirstStep)
		return slices.DeleteFunc(clones, func(st ferryman.Step) bool { return !st.Args.Force })
	}
	return append(x.tried(id, slot, ferryman.OpStop, r.FirstStep),
		x.tried(id, slot, ferryman.OpStart, r.FirstStep)...)
}

// switchOverForRestart moves the primary away. It tries once, since each try interrupts writes.
func (x *situation) switchOverForRestart(p *proposal, n upgrade.Node, r ferryman.NodeRequest) {
	aborted := slices.ContainsFunc(x.s.Ledger, func(st ferryman.Step) bool {
		return st.ID >= r.FirstStep && st.Node == n.ID() && st.Op == ferryman.OpFence
	}) || slices.ContainsFunc(x.s.Events, func(e ferryman.Event) bool {
		return e.Kind == "switchover" && e.Bad && e.Time.After(r.At)
	})
	if aborted {
		p.endRequest(n.ID(), "the switchover was aborted; see `ferryman events`")
		return
	}
	to, _ := x.switchoverCandidate("")
	p.move(ferryman.Transition{Kind: ferryman.MoveBeginSwitchover, Node: to,
		By: r.By + ", to restart " + n.Name()})
}

// disrupt plans the stop or clone that r asks for, or the step that prepares it.
func (x *situation) disrupt(p *proposal, n upgrade.Node, r ferryman.NodeRequest) {
	svc, _ := n.View.Status.Service(n.Slot)
	untried := func(op ferryman.Op) bool {
		return newest(x.tried(n.ID(), n.Slot, op, r.FirstStep)) == nil
	}
	prepare := func(op ferryman.Op) bool {
		return svc.Instance.Healthy && svc.Traits.Can(op) && untried(op)
	}
	t := svc.Selected
	st := ferryman.Step{Node: n.ID(), Service: n.Slot, Args: ferryman.Args{Engine: x.engine,
		Version: t.Version, RestartGeneration: t.RestartGeneration, Parameters: t.Parameters}}
	switch {
	case svc.Up() && !svc.Instance.Running && untried(ferryman.OpStop):
		st.Op = ferryman.OpStop
	case !svc.Instance.Drained && prepare(ferryman.OpDrain):
		st.Op = ferryman.OpDrain
	case r.Kind == ferryman.RequestReinit:
		st.Op, st.Args.Force = ferryman.OpClone, true
		st.Args.From, st.Args.Epoch = x.primaryService().Address, x.s.Primary.Epoch
	case !svc.Up():
		st.Op = ferryman.OpStart
	case prepare(ferryman.OpCheckpoint):
		st.Op = ferryman.OpCheckpoint
	default:
		st.Op = ferryman.OpStop
	}
	x.cancelEarlierRepair(p, n, r)
	x.again(p, st, r.FirstStep)
}

// cancelEarlierRepair withdraws a repair step that would hold the service until its deadline. A
// stuck step is a common reason for the request.
func (x *situation) cancelEarlierRepair(p *proposal, n upgrade.Node, r ferryman.NodeRequest) {
	for _, st := range x.s.Ledger {
		earlier := st.Open() && st.ID < r.FirstStep && st.Rule == ferryman.RuleRepair
		obsolete := r.Kind == ferryman.RequestReinit || st.Op == ferryman.OpFollow
		if earlier && obsolete && st.Node == n.ID() && st.Service == n.Slot {
			p.cancel = append(p.cancel, ferryman.Outcome{Step: st.ID, Ended: x.now,
				Status: ferryman.StatusCancelled, Reason: r.By + " requested a " + r.Command()})
		}
	}
}
