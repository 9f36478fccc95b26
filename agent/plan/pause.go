package plan

import (
	"maps"
	"slices"

	"ferryman"
)

// paused winds down the steps that were open when a pause began. Those that change data, packages
// or processes are allowed to finish.
func paused(x *situation) proposal {
	p := resume(x)
	for _, st := range x.s.Ledger {
		if !st.Open() || st.Op.ByLeader() {
			continue
		}
		waits := st.Op == ferryman.OpFollow || st.Op == ferryman.OpVerify || st.Op == ferryman.OpPreflight
		// An unreachable node would run its step on its return, in the middle of manual work.
		n, _ := x.node(st.Node)
		if waits || x.silent(n) >= hearFor {
			p.cancel = append(p.cancel, ferryman.Outcome{
				Step: st.ID, Status: ferryman.StatusCancelled, Ended: x.now, Reason: "Ferryman was paused",
			})
		}
	}
	p.wait("unmanaged", "", "Ferryman was paused by %s%s and leaves the databases alone; "+
		"run `ferryman resume` to end the pause", x.s.Unmanaged.By, reasonOf(x.s.Unmanaged))
	return p
}

// claimPrimary promotes a primary that an operator made writable during a pause, so that its engine
// learns the new epoch and the durability settings.
func claimPrimary(x *situation) (p proposal) {
	primary, in := x.s.Primary, x.primaryService().Instance
	unclaimed := in.Running && in.Writable && in.Epoch < primary.Epoch && primary.History != ""
	if !unclaimed || !x.v.Nodes[primary.Node].Reachable || x.changing() != "" {
		return p
	}
	last := newest(x.tried(primary.Node, primary.Slot, ferryman.OpPromote, 0))
	if last == nil || last.Args.Epoch < primary.Epoch || !last.Outcome.Done() {
		x.again(&p, ferryman.Step{Op: ferryman.OpPromote, Node: primary.Node, Service: primary.Slot,
			Args: ferryman.Args{Epoch: primary.Epoch}}, 0)
	}
	return p
}

// hideSuperseded returns v with superseded databases shown as empty. No rule then takes them for
// ahead or promotable, and repair clones them.
func hideSuperseded(s ferryman.State, v ferryman.View) ferryman.View {
	if len(s.Superseded) == 0 {
		return v
	}
	v.Nodes = maps.Clone(v.Nodes)
	for id, n := range v.Nodes {
		if !s.IsSuperseded(id) {
			continue
		}
		n.Status.Services = slices.Clone(n.Status.Services)
		for i := range n.Status.Services {
			if svc := &n.Status.Services[i]; svc.Slot == s.Primary.Slot {
				in := &svc.Instance
				in.Initialised, in.Streaming, in.Healthy, in.Diverged = false, false, false, false
				in.History, in.Position, in.Before = "", 0, nil
				in.Reason = "its data were superseded and will be re-cloned"
			}
		}
		v.Nodes[id] = n
	}
	return v
}

// recloneSuperseded adapts the steps for superseded databases. Their clones are forced, and they
// stay down while the authoritative node is not writable, because it could replicate from them.
func (x *situation) recloneSuperseded(d ferryman.Decision) ferryman.Decision {
	steps, primary := d.Steps, x.primaryService()
	d.Steps = nil
	for _, st := range steps {
		switch {
		case !x.s.IsSuperseded(st.Node) || st.Service != x.s.Primary.Slot:
		case st.Op == ferryman.OpClone:
			st.Args.Force = true
		case st.Op == ferryman.OpStart && !primary.Instance.Writable:
			d.Waits = append(d.Waits, ferryman.Wait{Rule: st.Rule, Code: "superseded", Node: st.Node,
				Reason: x.name(st.Node) + " will be re-cloned once the primary accepts writes"})
			continue
		case st.Op == ferryman.OpStart && !x.followsFailedClone(st):
			// Once started, it might resynchronize by itself before its data are preserved. Only
			// engines that cannot clone a stopped database get the start.
			st.Op, st.Args.Force = ferryman.OpClone, true
			st.Args.From, st.Args.Epoch = primary.Address, x.s.Primary.Epoch
		}
		d.Steps = append(d.Steps, st)
	}
	return d
}

// followsFailedClone reports whether the newest step on the service of next is a failed forced
// clone.
func (x *situation) followsFailedClone(next ferryman.Step) bool {
	for _, st := range slices.Backward(x.s.Ledger) {
		if st.Node == next.Node && st.Service == next.Service {
			return st.Args.Force && !st.Outcome.Done()
		}
	}
	return false
}
