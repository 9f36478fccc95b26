package plan

import (
	"maps"
	"slices"

	"ferryman/agent/plan/internal/facts"
	"ferryman/model"
	"ferryman/model/remedy"
	"ferryman/upgrade"
)

// `ferryman resume --authoritative` supersedes the data of all other nodes. Rather than every rule
// knowing about that, Next adjusts its input and its output.

// hideSuperseded returns v with superseded databases shown as empty. No rule then takes them for
// ahead or promotable, and repair clones them.
func hideSuperseded(s model.State, v model.View) model.View {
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
				in := svc.LastKnown()
				in.Initialised, in.Streaming, in.Healthy, in.Diverged = false, false, false, false
				in.History, in.Position, in.Before, in.Earlier = "", 0, nil, nil
				in.Reason = "the node will be re-cloned, because a restore or an operator has chosen other data"
				if s.Major.Holds(id) {
					in.Reason = "the node's data are not of the cluster's major version"
				} else if s.Restore != nil {
					in.Reason = "a restore has superseded the node's data, which will be replaced"
				}
				svc.Instance = in
			}
		}
		v.Nodes[id] = n
	}
	return v
}

// adviseOnPrimary returns w with the usual remedies for a failed primary, which name a failover,
// unless no other node has the primary's data yet, so that none can be promoted. An uncommitted
// restore needs the failover as its fence.
func adviseOnPrimary(c *facts.Cluster, w *model.Wait, usual ...model.Remedy) *model.Wait {
	s := &c.State
	mayHaveData := func(n upgrade.Node) bool {
		lacksData := s.IsSuperseded(n.ID()) || n.Member.Lost || n.View.Reachable && !c.ServiceOn(n).LastKnown().Initialised
		return !n.Primary && !n.Member.Witness && (!lacksData || s.Major.Holds(n.ID()))
	}
	if len(s.Superseded) == 0 || s.Restore.Open() && !s.Restore.Committed() || slices.ContainsFunc(c.Nodes, mayHaveData) {
		return w.With(usual...)
	}
	return wait(w.Code, w.Node, "%s; no other node has finished cloning its data, so none can be promoted", w.Reason).
		With(remedy.Repair(c.PrimaryName(), "recover "+c.PrimaryName()), restoreBackup(c),
			makeAuthoritative(c, model.AnyNode).To("return to a node's previous data"))
}

// awaitsReclone reports whether the update of n to goal can go no further until the primary accepts
// writes. It must not hold up the other updates, which may be what repairs the primary.
func awaitsReclone(c *facts.Cluster, n upgrade.Node, goal model.Goal) bool {
	svc, ok := n.View.Status.Service(c.State.Primary.Slot)
	return ok && c.State.IsSuperseded(n.ID()) && !svc.Up() &&
		upgrade.Selects(svc, goal.Target) && !c.PrimaryService().LastKnown().Writable
}

// recloneSuperseded adapts the steps for superseded databases. Their clones are forced, and they
// stay down while the authoritative node is not writable, because it could replicate from them.
func recloneSuperseded(c *facts.Cluster, d model.Decision) model.Decision {
	steps, primary := d.Steps, c.PrimaryService()
	d.Steps = nil
	for _, st := range steps {
		switch {
		case !c.State.IsSuperseded(st.Node) || st.Service != c.State.Primary.Slot || st.Rule == model.RuleMajor:
		case st.Op == model.OpClone:
			st.Args.Force = true
		case st.Op == model.OpStart && st.Node == c.State.Primary.Node:
			d.Waits = append(d.Waits, *model.Wait{Rule: st.Rule, Code: "superseded", Node: st.Node,
				Reason: "the primary " + c.Name(st.Node) + " is not started, because an unfinished restore has superseded its data"}.
				With(restoreBackup(c), makeAuthoritative(c, model.AnyNode).To("return to a node's previous data")))
			continue
		case st.Op == model.OpStart && !primary.LastKnown().Writable:
			d.Waits = append(d.Waits, model.Wait{Rule: st.Rule, Code: "superseded", Node: st.Node,
				Reason: c.Name(st.Node) + " will be re-cloned once the primary accepts writes"})
			continue
		case st.Op == model.OpStart && !c.Steps.ForcedCloneJustFailed(st.Node, st.Service):
			// Clone instead: a started server might resynchronize before its old data are
			// preserved. The start goes ahead only if the engine cannot clone a stopped database.
			st.Op, st.Args.Force = model.OpClone, true
			st.Args.From, st.Args.Epoch = primary.Address, c.State.Primary.Epoch
		case st.Op == model.OpStart && c.HasDelta(primary):
			// Repeat the clone: a start would empty the unlogged tables that the engine may have
			// refused to overwrite.
			st.Op, st.Args.Force = model.OpClone, true
			st.Args.From, st.Args.Epoch = primary.Address, c.State.Primary.Epoch
			var retry proposal
			retry.attempt(c, st, 0)
			for i := range retry.waits {
				retry.waits[i].Rule = st.Rule
			}
			d.Steps, d.Waits = append(d.Steps, retry.steps...), append(d.Waits, retry.waits...)
			continue
		}
		d.Steps = append(d.Steps, st)
	}
	return d
}
