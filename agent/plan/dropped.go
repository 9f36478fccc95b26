package plan

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"ferryman"
	"ferryman/upgrade"
)

// resumes has the recorded primary accept writes again. What is lost by that, as far as
// it is known, is told with it: what the primary lacks of what it was seen to write, and
// what those hold who do not answer. The step says from where the primary goes on, so
// that more can be told when they do.
func (x *situation) resumes(p *proposal, n upgrade.Node, op ferryman.Op) {
	in := x.primaryService().Instance
	from := ferryman.Place{History: in.History, Position: x.reached(n.ID(), in)}
	args := ferryman.Args{Epoch: x.s.Primary.Epoch}
	if op == ferryman.OpPromote {
		args.History, args.Position = from.History, from.Position
	}
	if w := x.v.Written; w.Epoch == x.s.Primary.Epoch && w.Epoch > 0 && x.short(from, w) {
		x.tell(p, n.ID(), fmt.Sprintf("%s accepts writes again with %s for certain, and was seen to have written up to %d of history %s", n.Name(), place(from), w.Position, w.History),
			fmt.Sprintf(" at %s: what came after the former may be MISSING", clock(w.At)))
	}
	own := in
	own.Position = from.Position
	for _, o := range x.nodes {
		svc, _ := o.View.Status.Service(x.s.Primary.Slot)
		if other := svc.Instance; !own.Writable && !o.Primary && other.Role != ferryman.RolePrimary && x.more(other, own) {
			x.leaves(p, o, ferryman.Place{History: other.History, Position: other.Position}, n.ID(), from, x.now)
		}
	}
	x.again(p, ferryman.Step{Op: op, Node: n.ID(), Service: x.s.Primary.Slot, Args: args}, 0)
}

// short tells that what the primary was seen to have written goes beyond a place. One
// whose history is not recorded yet began that itself, after all others.
func (x *situation) short(at ferryman.Place, w ferryman.Written) bool {
	if w.History == at.History {
		return w.Position > at.Position
	}
	order := x.s.Order(w.History)
	return order == 0 || order > x.s.Order(at.History)
}

// reached is how far an instance has come in its history: what it told in a step since
// it was started may be newer than how it was seen last.
func (x *situation) reached(id ferryman.NodeID, in ferryman.Instance) uint64 {
	at := in.Position
	for _, st := range slices.Backward(x.s.Ledger) {
		if st.Node != id || st.Service != x.s.Primary.Slot || !st.Outcome.Done() {
			continue
		}
		if st.Op == ferryman.OpStart {
			break
		}
		if st.Outcome.Result.History == in.History {
			at = max(at, st.Outcome.Result.Position)
		}
		if st.Op == ferryman.OpVerify && st.Args.History == in.History {
			at = max(at, st.Args.Position)
		}
	}
	return at
}

// dropped tells of writes that are lost although somebody held them: the primary went on
// from before them. A replica that was cut off may have fetched a copy by itself before
// it is seen again, so that it counts as well what it held before. That is told at once,
// whatever becomes of the primary: what its agent knows of it ends with the next history.
func dropped(x *situation, p *proposal) {
	primary := x.primaryService().Instance
	accepts := x.v.Nodes[x.s.Primary.Node].Reachable && primary.Running && primary.Writable
	for _, n := range x.nodes {
		svc, _ := n.View.Status.Service(x.s.Primary.Slot)
		in := svc.Instance
		if n.Primary || !n.View.Reachable || !in.Initialised {
			continue
		}
		held := []ferryman.Place{{History: in.History, Position: in.Position}}
		if in.Before != nil {
			held = append(held, *in.Before)
		}
		for _, h := range held {
			if st, ok := x.without(h); ok && h.History != primary.History {
				x.leaves(p, n, h, st.Node, ferryman.Place{History: st.Args.History, Position: st.Args.Position}, st.Since)
			}
		}
		if accepts && in.Diverged && in.History != "" && x.s.Order(in.History) == 0 {
			x.tell(p, n.ID(), fmt.Sprintf("%s holds history %s, which no primary is known to have begun", n.Name(), in.History),
				fmt.Sprintf(", up to position %d: what is in it may be MISSING; where a copy takes its place it is set aside there", in.Position))
		}
	}
}

// leaves tells that a primary went on without what another held.
func (x *situation) leaves(p *proposal, n upgrade.Node, held ferryman.Place, primary ferryman.NodeID, from ferryman.Place, at time.Time) {
	x.tell(p, n.ID(), fmt.Sprintf("%s held %s, and %s went on from %s", n.Name(), place(held), x.name(primary), place(from)),
		fmt.Sprintf(" at %s: what came after that may be MISSING; where the agent has a copy take its place on %s, an event says where it was set aside", clock(at), n.Name()))
}

// without is the newest promotion that went on without what somebody held: from before
// that position of that history, or from a history before that one.
func (x *situation) without(held ferryman.Place) (ferryman.Step, bool) {
	order := x.s.Order(held.History)
	for _, st := range slices.Backward(x.s.Ledger) {
		if st.Op != ferryman.OpPromote || st.Args.History == "" || st.Open() || st.Outcome.Result.History == st.Args.History {
			continue
		}
		if held.History == st.Args.History {
			return st, held.Position > st.Args.Position
		}
		if order > x.s.Order(st.Args.History) && order < x.s.Order(st.Outcome.Result.History) {
			return st, true
		}
	}
	return ferryman.Step{}, false
}

// tell has a loss told in an event. Of two that begin alike the second says nothing new.
// The event is of the node that it is about or, where that is not to stay as it is, of
// another: to tell something must not end a maintenance.
func (x *situation) tell(p *proposal, about ferryman.NodeID, what, more string) {
	if slices.ContainsFunc(x.s.Events, func(e ferryman.Event) bool { return strings.Contains(e.Text, what) }) {
		return
	}
	for _, id := range []ferryman.NodeID{about, x.s.Primary.Node, x.v.Self} {
		if x.s.Members[id].Want == ferryman.WantActive {
			p.move(ferryman.Transition{Kind: ferryman.MoveWant, Node: id, Want: ferryman.WantActive, Lost: true, Reason: what + more})
			return
		}
	}
}

func place(p ferryman.Place) string {
	return holding(ferryman.Instance{Initialised: true, History: p.History, Position: p.Position})
}

func clock(t time.Time) string { return t.UTC().Format("15:04:05 MST") }
