package plan

import (
	"maps"
	"slices"

	"ferryman"
	"ferryman/upgrade"
)

// Some parameters must reach the primary before its replicas (Result.PrimaryFirst). It is then
// restarted in place: after a switchover it would be a replica that has them first.

// primaryFirst tells that a preflight said so of where the database is carried now.
func (x *situation) primaryFirst(pp ferryman.PartProgress) bool {
	return slices.ContainsFunc(x.s.Ledger, func(st ferryman.Step) bool {
		if st.Op != ferryman.OpPreflight || !st.Outcome.Done() || !st.Outcome.Result.PrimaryFirst {
			return false
		}
		return st.ID >= pp.FirstStep || x.s.Of(pp, st) && st.Args.Target().Equal(pp.Goal().Target)
	})
}

// inTurn leaves out those who have to wait for the primary. One that is down does not: to carry it
// may be what makes room in the budget.
func (x *situation) inTurn(p *proposal, pp ferryman.PartProgress, left []upgrade.Node) []upgrade.Node {
	id := x.s.Primary.Node
	due := slices.ContainsFunc(left, func(n upgrade.Node) bool { return n.Primary })
	if due && x.asksWayBack(p, pp) {
		return nil
	}
	if !due && !x.carried(id) || !x.primaryFirst(pp) {
		return left
	}
	p.wait("primary-first", id, "the parameters must reach the primary %s first, which is restarted in place", x.name(id))
	return slices.DeleteFunc(slices.Clone(left), x.replicaRuns)
}

// outOfTurn ends the passage of a replica that was under way when the rollout turned back, where
// the primary has to go back first: it could not arrive, and would keep the budget.
func (x *situation) outOfTurn(p *proposal, n upgrade.Node, pp ferryman.PartProgress) bool {
	there := maps.Equal(x.primaryService().Launched.Parameters, pp.From.Target.Parameters)
	if pp.Status != ferryman.PartReverting || there || !x.replicaRuns(n) {
		return false
	}
	if x.asksWayBack(p, pp) {
		return true
	}
	busy := slices.ContainsFunc(x.s.Ledger, func(st ferryman.Step) bool { return st.Open() && st.Node == n.ID() })
	if busy || !x.primaryFirst(pp) {
		return false
	}
	p.move(ferryman.Transition{Kind: ferryman.MoveEndPassage, Node: n.ID(), Lost: true, Reason: "the primary goes back first"})
	return true
}

func (x *situation) replicaRuns(n upgrade.Node) bool {
	return !n.Primary && (n.Slot == "" || n.Slot == x.s.Primary.Slot) && running(n)
}

// asksWayBack asks the primary in which order parameters are taken back that have reached it; true
// until it has answered. It is asked once: nothing that it says holds up a way back.
func (x *situation) asksWayBack(p *proposal, pp ferryman.PartProgress) bool {
	svc, id, back := x.primaryService(), x.s.Primary.Node, pp.From.Target.Parameters
	answers := x.v.Nodes[id].Reachable && svc.Instance.Running && svc.Traits.Can(ferryman.OpPreflight)
	if pp.Status != ferryman.PartReverting || !answers || maps.Equal(svc.Launched.Parameters, back) {
		return false
	}
	st := ferryman.Step{Op: ferryman.OpPreflight, Node: id, Service: svc.Slot, Deadline: x.policy.WriteBudget,
		Args: ferryman.Args{Engine: x.engine, Version: svc.Launched.Version, Parameters: back}}
	if newest(x.asked(st, pp.FirstStep)) != nil {
		return false
	}
	x.again(p, st, pp.FirstStep)
	return true
}
