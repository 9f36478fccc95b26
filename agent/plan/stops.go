package plan

import (
	"ferryman"
	"ferryman/upgrade"
)

// An engine's fence may stop its server (Traits.FenceStops). Then the old primary of a switchover
// is down from its fence on: nobody starts it before it is known who takes its place, and if that
// is nobody it is brought back as it was, whatever a rollout wants of it.

// givesWay tells that a service is down, or about to be, as it hands over.
func (x *situation) givesWay(n upgrade.Node, s ferryman.ServiceStatus) bool {
	sw := x.s.Switchover
	return x.handsOver(n) && sw.Back == "" && sw.Slot == s.Slot && s.Traits.FenceStops &&
		len(x.tried(n.ID(), s.Slot, ferryman.OpFence, sw.FirstStep)) > 0
}

// comesBack tells that a switchover goes back to the node's database.
func (x *situation) comesBack(n upgrade.Node) bool {
	return x.handsOver(n) && x.s.Switchover.Back != ""
}

func (x *situation) handsOver(n upgrade.Node) bool {
	sw := x.s.Switchover
	return sw != nil && !sw.Committed && sw.From == n.ID()
}

// heldUp is for how long a switchover may hold up writes. A shutdown that was begun is not called
// off: it takes as long as it takes, and who is complete then takes over at once.
func (x *situation) heldUp() ferryman.Duration {
	if x.primaryService().Traits.FenceStops {
		return max(x.policy.WriteBudget, x.policy.SwitchoverTimeout)
	}
	return x.policy.WriteBudget
}

// mayStop says whether the budget has room for a fence that stops the primary. One that takes no
// writes, or goes down in any case, costs nothing more; nor does an agent that is restarted.
func (x *situation) mayStop(n upgrade.Node) upgrade.Gate {
	svc := x.primaryService()
	serves := svc.Instance.Writable && svc.Instance.Refuses == ""
	if !svc.Traits.FenceStops || !serves || n.Member.Want != ferryman.WantActive {
		return upgrade.Gate{}
	}
	taken := x.taken()
	for id, pg := range x.passages() {
		if pg.Part == ferryman.PartAgents {
			delete(taken, id)
		}
	}
	return upgrade.Room(x.s, taken, n.ID())
}

// quickStop sees to it that a shutdown takes no longer than it must. True when that is done.
func (x *situation) quickStop(p *proposal, sw *ferryman.Switchover) bool {
	t := x.primaryService().Traits
	if !t.FenceStops || !t.Can(ferryman.OpCheckpoint) {
		return true
	}
	if last := x.lastClosed(sw.From, sw.Slot, ferryman.OpCheckpoint, sw.FirstStep); last != nil && last.Outcome.Done() {
		return true
	}
	x.again(p, ferryman.Step{Op: ferryman.OpCheckpoint, Node: sw.From, Service: sw.Slot}, sw.FirstStep)
	return false
}

// restored tells that the old primary has its writes again after its fence was taken back, or that
// another holds more by now. One that was stopped is started by the rule of repair, and then
// promoted.
func (x *situation) restored(p *proposal, n upgrade.Node) bool {
	svc := x.primaryService()
	switch {
	case !svc.Traits.FenceStops || n.View.Reachable && svc.Instance.Writable:
		return true
	case !n.View.Reachable:
		p.wait("unreachable", n.ID(), "the switchover goes back when %s answers again", n.Name())
	case !svc.Instance.Running:
		p.wait("primary-down", n.ID(), "the switchover goes back: the database of %s, which its fence stopped, is started and gets its writes again", n.Name())
	default:
		if _, more := x.fullest(); more {
			return true // who gets the writes is decided anew
		}
		if name := x.expected(); name != "" {
			p.wait("comparing", n.ID(), "the switchover goes back, and %s accepts writes again when %s has said what it holds, or for %s has not", n.Name(), name, hearFor)
			return false
		}
		x.resumes(p, n, ferryman.OpPromote)
	}
	return false
}
