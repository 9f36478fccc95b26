package plan

import (
	"cmp"
	"slices"

	"ferryman/agent/plan/internal/facts"
	"ferryman/agent/state/ancestry"
	"ferryman/model"
	"ferryman/model/remedy"
	"ferryman/upgrade"
)

// equipClones gives the clones in d their model.CopyArgs, whichever rule has proposed them, and
// postpones those that may not begin yet. observed is the view in which superseded data are shown.
func equipClones(c *facts.Cluster, observed model.View, d model.Decision) model.Decision {
	// Commits may be waiting for the synchronous replicas. Of these, the one with the most
	// superseded writes goes last, because it keeps them for the others.
	slices.SortStableFunc(d.Steps, func(a, b model.Step) int {
		return cmp.Or(cmp.Compare(facts.NumberPlacements(canWait(c, a)), facts.NumberPlacements(canWait(c, b))),
			cmp.Compare(rewindRank(c, observed, a), rewindRank(c, observed, b)))
	})
	steps := d.Steps
	d.Steps = nil
	for _, st := range steps {
		if n, _ := c.Node(st.Node); st.Op == model.OpClone && c.ClonesFromBackup(n) {
			if w := whyNotCopied(c, n, d.Steps); w != nil {
				w.Rule = st.Rule
				d.Waits = append(d.Waits, *w)
				continue
			}
			st.Args.Copy = &model.CopyArgs{InPlace: c.State.IsSuperseded(n.ID()) || c.LacksRoomForClone(n),
				Consent: c.State.OverwriteConsent(n.ID()), Damaged: c.State.Backups.Damaged}
			if st.Args.Copy.AfterRestore = isUndoneByRestore(c, n.ID()); st.Args.Copy.AfterRestore {
				st.Args.Copy.Kept = keptElsewhere(c, observed, n.ID())
			}
		}
		d.Steps = append(d.Steps, st)
	}
	return d
}

func isUndoneByRestore(c *facts.Cluster, id model.NodeID) bool {
	return c.State.SupersededByRestore && c.State.IsSuperseded(id)
}

// canWait reports whether st gives restored data to a node that confirms no commits.
func canWait(c *facts.Cluster, st model.Step) bool {
	return st.Op == model.OpClone && isUndoneByRestore(c, st.Node) && !c.State.Settings(st.Node).Synchronous()
}

// rewindRank orders the clones after a restore. It is zero for all other steps.
func rewindRank(c *facts.Cluster, observed model.View, st model.Step) uint64 {
	if st.Op != model.OpClone || !isUndoneByRestore(c, st.Node) {
		return 0
	}
	svc, _ := observed.Nodes[st.Node].Status.Service(st.Service)
	in := svc.LastKnown()
	return 2*ancestry.Lead(in.Place(), model.Place{}) + uint64(facts.NumberPlacements(in.Fenced))
}

// whyNotCopied returns why the clone of n must wait, or nil. admitted are the steps of this pass.
func whyNotCopied(c *facts.Cluster, n upgrade.Node, admitted []model.Step) *model.Wait {
	if isUndoneByRestore(c, n.ID()) {
		for _, st := range slices.Concat(c.Steps.OpenClones(), admitted) {
			first := !canWait(c, st) || !c.State.Settings(n.ID()).Synchronous()
			if st.Op == model.OpClone && isUndoneByRestore(c, st.Node) && c.View.Nodes[st.Node].Reachable && first {
				return wait("superseded", n.ID(), "%s will get the restored data once %s has them", n.Name(), c.Name(st.Node))
			}
		}
	}
	if why := c.WhyNotOverwritten(n); why != "" && c.LacksRoomForClone(n) {
		anyway := model.Request{Kind: model.RequestReinit, Node: n.Name(), Consent: model.ConsentTo(model.CostLostWrites)}
		return wait("no-room", n.ID(), "%s has no room for a second copy, and its data cannot be overwritten yet: %s", n.Name(), why).
			With(remedy.Wait("wait for that"), remedy.Other("free disk space"), remedy.Send(anyway).To("overwrite them anyway"))
	}
	return nil
}

// keptElsewhere returns how far the superseded data extend on the most advanced other node that no
// step has begun to replace.
func keptElsewhere(c *facts.Cluster, observed model.View, except model.NodeID) (kept model.Place) {
	for _, id := range c.State.Superseded {
		n, slot := observed.Nodes[id], c.State.Primary.Slot
		svc, _ := n.Status.Service(slot)
		in, clone := svc.LastKnown(), c.Steps.Attempts(id, slot, model.OpClone, 0).Last()
		intact := n.Reachable && in.Initialised && !in.DiskFailed && in.Damaged == "" && c.State.Members[id].Want == model.WantActive
		if id != except && intact && (clone == nil || !clone.Open() && clone.Since.Before(c.State.Restore.Began)) && ancestry.Lead(in.Place(), kept) > 0 {
			kept = in.Place()
		}
	}
	return kept
}
