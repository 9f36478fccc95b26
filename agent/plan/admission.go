package plan

import (
	"fmt"
	"slices"

	"ferryman"
	"ferryman/upgrade"
)

// proposal is what one rule wants.
type proposal struct {
	steps  []ferryman.Step
	moves  []ferryman.Transition
	cancel []ferryman.Outcome
	waits  []ferryman.Wait
}

func (p *proposal) step(st ferryman.Step)      { p.steps = append(p.steps, st) }
func (p *proposal) move(t ferryman.Transition) { p.moves = append(p.moves, t) }
func (p *proposal) wait(code string, node ferryman.NodeID, format string, args ...any) {
	p.waits = append(p.waits, ferryman.Wait{Code: code, Node: node, Reason: fmt.Sprintf(format, args...)})
}

// lane is where at most one step is open: a service, or a node by itself.
type lane struct {
	node    ferryman.NodeID
	service string
}

// admission is the one place where rules compete: for lanes, and for the
// budget of nodes that may be down because of us.
type admission struct {
	x    *situation
	d    ferryman.Decision
	busy map[lane]ferryman.Op
	raft ferryman.Op              // what changes the Raft group; empty when nothing does
	down map[ferryman.NodeID]bool // because of us
}

func (a *admission) begin(x *situation) {
	a.x, a.busy, a.down = x, map[lane]ferryman.Op{}, x.taken()
	for _, st := range x.s.Ledger {
		if st.Open() {
			a.busy[lane{st.Node, st.Service}] = st.Op
			if st.Op.Reconfigures() {
				a.raft = st.Op
			}
		}
	}
}

// taken are the nodes that are down because of us: by what is committed, and those that repair or
// a switchover has stopped and that are not up again.
func (x *situation) taken() map[ferryman.NodeID]bool {
	taken := upgrade.Taken(x.s)
	for _, n := range x.nodes {
		for _, svc := range n.View.Status.Services {
			if x.givesWay(n, svc) || !svc.Up() && x.stopped(n.ID(), svc) {
				taken[n.ID()] = true
			}
		}
	}
	return taken
}

// stopped tells that repair or a planned fence ended a service, and no start has ended since.
func (x *situation) stopped(node ferryman.NodeID, s ferryman.ServiceStatus) bool {
	for _, st := range slices.Backward(x.s.Ledger) {
		switch {
		case st.Node != node || st.Service != s.Slot || st.Open():
		case st.Op == ferryman.OpStart:
			return false
		case st.Op == ferryman.OpStop:
			return st.Rule == ferryman.RuleRepair && st.Outcome.Done()
		case st.Op == ferryman.OpFence && s.Traits.FenceStops:
			return !st.Args.Kill
		}
	}
	return false
}

// hear takes what a rule proposes, as far as those before it leave room.
func (a *admission) hear(rule ferryman.Rule, p proposal) {
	a.d.Cancel = append(a.d.Cancel, p.cancel...)
	for _, m := range p.moves {
		if m.Kind == ferryman.MoveBeginPassage && m.Part == ferryman.PartAgents && a.asking() {
			a.wait(rule, "hosts", m.Node, "%s restarts its agent once the api-server has answered, which may count the agents that run", a.x.name(m.Node))
			continue
		}
		a.d.Moves = append(a.d.Moves, m)
	}
	for _, st := range p.steps {
		st.Rule = rule
		l := lane{st.Node, st.Service}
		if op, taken := a.busy[l]; taken {
			if op != st.Op {
				a.wait(rule, "busy", st.Node, "%s waits until %s has ended on %s", st.Op, op, a.x.name(st.Node))
			}
			continue
		}
		if g := a.room(rule, st); !g.Open() {
			a.wait(rule, g.Code, st.Node, "%s on %s waits: %s", st.Op, a.x.name(st.Node), g.Reason)
			continue
		}
		if st.Op.Disrupts() {
			a.down[st.Node] = true
		}
		if st.Op.Reconfigures() {
			if a.raft != "" {
				a.wait(rule, "busy", st.Node, "%s of %s waits: the Raft group changes one thing at a time, and a %s is under way", st.Op, a.x.name(st.Node), a.raft)
				continue
			}
			a.raft = st.Op
		}
		a.busy[l] = st.Op
		a.d.Steps = append(a.d.Steps, st)
	}
	for _, w := range p.waits {
		w.Rule = rule
		a.d.Waits = append(a.d.Waits, w)
	}
}

// room judges a step that takes something down: as things are now, also where its passage began
// when they were better.
func (a *admission) room(rule ferryman.Rule, st ferryman.Step) (g upgrade.Gate) {
	if n, ok := a.x.node(st.Node); ok && st.Op == ferryman.OpStop {
		if n = a.x.unit(n, st.Service); rule == ferryman.RuleUpgrade {
			g = a.checkUpdateStop(n, st)
		} else {
			g = upgrade.InGroup(a.x.nodes, n)
		}
	}
	if g.Open() && st.Op.Disrupts() && !a.down[st.Node] {
		g = upgrade.Room(a.x.s, a.down, st.Node)
	}
	return g
}

// asking tells that hosts are asked for now, or about to be.
func (a *admission) asking() bool {
	for _, op := range a.busy {
		if op == ferryman.OpRequestHosts {
			return true
		}
	}
	return false
}

func (a *admission) wait(rule ferryman.Rule, code string, node ferryman.NodeID, format string, args ...any) {
	a.d.Waits = append(a.d.Waits, ferryman.Wait{Rule: rule, Code: code, Node: node, Reason: fmt.Sprintf(format, args...)})
}

func (a *admission) decision() ferryman.Decision {
	d := a.d
	if len(d.Steps) == 0 && len(d.Moves) == 0 && len(d.Cancel) == 0 && len(d.Waits) == 0 {
		d.Waits = []ferryman.Wait{{Rule: ferryman.RuleUpgrade, Code: "idle", Reason: "nothing is to be done"}}
	}
	return d
}
