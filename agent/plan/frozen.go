package plan

import (
	"slices"

	"ferryman"
)

// keepFrozenPrimary prevents or undoes what Ferryman itself does to the primary of a frozen
// cluster. It adjusts the lease to a stop of the agent, restarts a fenced database and lets a
// running one accept writes. A database that an operator stopped stays down.
func keepFrozenPrimary(x *situation) (p proposal) {
	n, ok := x.node(x.s.Primary.Node)
	if !ok || !n.View.Reachable || x.changing() != "" || x.s.Format < ferryman.FormatControls {
		return p
	}
	if x.enforced() {
		leases(x, &p)
		p.steps = nil
	}
	switch svc := x.primaryService(); {
	case svc.Up():
		revive(x, &p)
	case svc.Instance.Fenced:
		x.mend(&p, x.unit(n, svc.Slot), svc)
	}
	p.steps = slices.DeleteFunc(p.steps, func(st ferryman.Step) bool {
		return st.Op != ferryman.OpStart && st.Op != ferryman.OpUnfence && st.Op != ferryman.OpPromote
	})
	p.moves = slices.DeleteFunc(p.moves, func(m ferryman.Transition) bool {
		return m.Kind == ferryman.MoveBeginSwitchover || m.Kind == ferryman.MoveBeginFailover
	})
	return p
}
