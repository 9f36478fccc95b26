// Package disruption decides whether a planned action may run now. It asks whether the cluster,
// once the whole operation is over, could still commit, still be reached, and still serve all that
// it stores; and whether it can do without what the operation takes down meanwhile.
//
// Every step and transition passes a Budget, whichever rule has proposed it. Rules and commands
// can only Preview its verdict. A budget is derived from observations and steps. Nothing can
// reserve it, so an operation that is waiting never keeps another from running.
package disruption

import (
	"cmp"

	"ferryman/agent/plan/internal/facts"
	"ferryman/agent/state/ancestry"
	"ferryman/model"
	"ferryman/upgrade"
)

// Verdict is the judgement of an action. Its gate is that of the first harm or, without any, says
// which other work or failure the action must wait for.
type Verdict struct {
	upgrade.Gate
	// Harms leaves out those that the action's purpose or consent covers.
	Harms []Harm
}

// Harm returns the gate of the first harm, or an open one.
func (v Verdict) Harm() upgrade.Gate {
	if len(v.Harms) == 0 {
		return upgrade.Gate{}
	}
	return v.Gate
}

// Preview returns the verdict that a would get after the given actions had been admitted.
func Preview(c *facts.Cluster, a Action, earlier ...Action) Verdict {
	b := New(c)
	for _, e := range earlier {
		b.take(e.Node, e.Slot)
	}
	return b.judge(a)
}

// AdmitStep returns whether st may run, and if so counts it.
func (b *Budget) AdmitStep(st model.Step) upgrade.Gate {
	var all []Action
	a, planned := OfStep(b.c, st)
	if planned {
		all = append(all, a)
	}
	// A drain needs the place of its stop.
	if (IsStop(&st) || st.Op.Disrupts()) && !b.claimed[st.Node] && (planned || !b.c.State.AwaitsReclone(st.Node)) {
		all = append(all, Action{Kind: Claim, Node: st.Node})
	}
	_, gate := b.admit(all)
	if gate.Open() {
		b.count(st)
	}
	return gate
}

// AdmitTransition returns why a transition must wait, or nil, and then counts it.
func (b *Budget) AdmitTransition(transition model.Transition) *model.Wait {
	all := ofTransition(b.c, transition)
	if a, gate := b.admit(all); a.Kind == Claim {
		return gate.Prefixed("the update of %s is waiting: ", b.c.Name(a.Node)).Wait(a.Node)
	} else if !gate.Open() {
		return gate.Prefixed("%s is waiting: ", a.Kind).Wait(a.Node)
	}
	for _, a := range all {
		switch a.Kind {
		case Switchover:
			b.countSwitchover()
		case Host:
			b.take(a.Node, "")
		case Claim:
			b.claimed[a.Node] = true
		}
	}
	return nil
}

// admit returns the first of the actions that must wait, and why.
func (b *Budget) admit(all []Action) (Action, upgrade.Gate) {
	for _, a := range all {
		if v := b.judge(a); !v.Open() {
			return a, v.Gate
		}
	}
	return Action{}, upgrade.Gate{}
}

// judge is the one check of all planned actions.
func (b *Budget) judge(a Action) Verdict {
	if all := harmsOf(b.c, a); len(all) > 0 {
		return Verdict{all[0].Gate, all}
	}
	return Verdict{Gate: b.checkLimits(a)}
}

// checkLimits returns whether the cluster can do without what a takes down until it is over. An
// action is refused only if it would exceed a limit, or exceed it further.
func (b *Budget) checkLimits(a Action) upgrade.Gate {
	c := b.c
	switch a.Kind {
	case Claim:
		return upgrade.Room(c.State, b.claimed, a.Node)
	case Leave:
		return checkOthersStay(c, a.Node)
	case Regroup:
		return b.admitRegrouping()
	case Switchover:
		return b.admitFence(a)
	case Fence:
		return cmp.Or(b.admitFence(a), checkFenceIsDue(c))
	case Shutdown, Replace, Destroy: // no service is left to keep available, or none is taken down
		return upgrade.Gate{}
	case Wipe, Remove:
		svc, _ := c.View.Nodes[a.Node].Status.Service(a.Slot)
		if !a.stops && (a.Purpose == Repair || ancestry.Of(svc.Current(), svc.Traits).Empty) {
			return upgrade.Gate{} // the service is out of use already
		}
	}
	return b.admitStop(a.Node, a.Slot, a.Purpose)
}
