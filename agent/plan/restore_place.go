package plan

import (
	"slices"

	"ferryman/agent/plan/internal/disruption"
	"ferryman/agent/plan/internal/facts"
	"ferryman/model"
	"ferryman/model/remedy"
	"ferryman/upgrade"
)

// placement is where a restore makes its copy.
type placement struct {
	backupWorker
	inPlace bool // the copy overwrites the worker's data
}

// size returns the size of the backup from which the restore will probably start, or zero.
func (r restore) size() model.Bytes {
	b, traits := r.c.State.BackupSet(r.Second), backupTraits(r.c)
	if b == nil || traits == nil || b.Catalog.Newest() == nil {
		return 0
	}
	if base, err := b.Catalog.Base(r.Target, traits.PointInTime); err == nil && base.ID != "" {
		return base.Size
	}
	return b.Catalog.Newest().Size
}

// place chooses one of workers, which must not be empty, or returns why none can make the copy. It
// prefers a node on which an interrupted copy can continue, and then one with room for a copy.
func (r restore) place(workers []backupWorker) (placement, *model.Wait) {
	c := r.c
	if i := slices.IndexFunc(workers, func(w backupWorker) bool { return w.ID() == r.Overwritten && !w.Primary }); i >= 0 {
		return placement{workers[i], true}, nil
	}
	if n, ok := c.Node(r.Overwritten); ok && !n.Primary && !c.IsOverdue(n) && n.Member.Want != model.WantLeaving && n.Settings.Promotable() {
		return placement{}, wait("restore", n.ID(), "the restore is waiting for %s, whose data it has begun to overwrite", n.Name())
	}
	if i := slices.IndexFunc(workers, func(w backupWorker) bool { return w.ID() == r.Failed }); i >= 0 && r.wasInterrupted() {
		return placement{backupWorker: workers[i]}, nil
	}
	size := r.size()
	roomy := slices.DeleteFunc(slices.Clone(workers), func(w backupWorker) bool {
		last := c.Steps.LastClosed(w.ID(), "", model.OpRestoreCopy, 0)
		return !facts.Fits(w.Service, size) || facts.FoundNoRoom(last) && last.Args.Backup.Restore == r.ID
	})
	if len(roomy) == 0 && (c.State.Primary.Epoch == 0 || !c.HasDelta(workers[0].Service)) {
		roomy = workers // the engine has the last word
	}
	if len(roomy) > 0 {
		return placement{backupWorker: chooseWorker(roomy, r.Failures, r.Failed)}, nil
	}
	why := "the primary's data are never overwritten; add a replica"
	for _, w := range slices.DeleteFunc(slices.Clone(workers), func(w backupWorker) bool { return w.Primary }) {
		if !facts.FitsInPlace(w.Service, size) {
			why = w.Name() + " has space for only " + facts.RoomOf(w.Service).InPlace.Human() + " even without its old data"
			if len(w.Service.LastKnown().SetAside) > 0 {
				why += ", because it also has preserved data"
			}
		} else if gate := disruption.Preview(c, disruption.Action{Kind: disruption.Replace, Node: w.ID(), Size: size}); !gate.Open() {
			why = gate.Reason // the replica would be given up for a copy that cannot be used
		} else if c.State.IsSuperseded(w.ID()) && facts.PrimaryHealthy(c) {
			why = w.Name() + " still has the writes that the last restore has undone; wait until it is a replica"
		} else if c.IsOnlyConfirmer(w.Node) && !r.Consent.Covers(model.CostLostWrites) {
			why = "no replica but " + w.Name() + " has all commits; repeat the restore, which asks for consent"
		} else if why = r.whyNotStopped(w.ID(), w.Service.Slot); why == "" {
			return placement{w, true}, nil
		}
	}
	return placement{}, wait("no-room", "", "no node has room for a second copy of %s, and none can be overwritten: %s", size.Human(), why)
}

// awaitRoom adds a wait, or ends a restore that has lacked room for the progress deadline: no
// backups are taken while it is open.
func (r restore) awaitRoom(p *proposal, w *model.Wait) {
	if w.Code == "no-room" && r.c.Elapsed(r.Since) >= r.c.Policy.ProgressDeadline.Std() {
		p.transition(model.Transition{Kind: model.TransitionEndRestore, Reason: w.Cause()})
	} else {
		p.add(w)
	}
}

// wasInterrupted reports whether the last attempt ended without a verdict of its engine, as when
// its agent was restarted. Every third failure goes elsewhere, in case the node is the cause.
func (r restore) wasInterrupted() bool {
	last := r.c.Steps.LastClosed(r.Failed, "", model.OpRestoreCopy, 0)
	return last != nil && last.Outcome.Result.Backup == nil && (r.Failures%3 != 0 || last.Outcome.Result.Interrupted && r.Interruptions < model.MaxInterruptions)
}

// whyNotStopped returns why the cluster cannot do without a replica during the restore, or "".
func (r restore) whyNotStopped(id model.NodeID, slot string) string {
	stop := disruption.Action{Kind: disruption.Stop, Node: id, Slot: slot, Purpose: disruption.Request, Consent: r.Consent}
	if gate := disruption.Preview(r.c, stop); gate.Code != "min-healthy" && facts.PrimaryHealthy(r.c) {
		return gate.Reason
	}
	return "" // without a primary, only consent to lost writes lets the restore go on
}

// isVacated reports whether the copy may now overwrite the data of the restore's node.
func (r restore) isVacated() bool {
	c := r.c
	stop, start := c.Steps.LastSuccess(r.Node, r.Slot, model.OpStop), c.Steps.LastSuccess(r.Node, r.Slot, model.OpStart)
	stopped := stop != nil && stop.ID >= r.FirstStep && (start == nil || start.ID < stop.ID)
	busy := c.Steps.AnyOpen(func(st *model.Step) bool { return st.Node == r.Node && st.Service == r.Slot })
	return stopped && !busy && r.node.View.Reachable && c.State.Frozen == nil && c.WhyNotOverwritten(r.node) == ""
}

// vacate stops the replica that the restore will overwrite, once no commit depends on it.
func (r restore) vacate(p *proposal) {
	c, svc := r.c, r.c.ServiceOn(r.node)
	if c.State.Frozen != nil {
		p.add(wait("restore", r.Node, "the restore will overwrite the data on %s once the cluster is no longer frozen", r.node.Name()).
			With(remedy.Run(model.RequestUnfreeze), r.cancellation()))
		return
	}
	why := c.WhyNotOverwritten(r.node)
	if why == "" && svc.Up() {
		why = r.whyNotStopped(r.Node, r.Slot)
	}
	if why != "" {
		r.awaitRoom(p, wait("no-room", r.Node, "the restore cannot overwrite the data on %s yet: %s", r.node.Name(), why).
			With(remedy.Wait("wait for that"), r.cancellation()))
		return
	}
	p.wait("restore", r.Node, "the restore is stopping the replica on %s, which has no room for a second copy", r.node.Name())
	p.cancel(c, "a restore will overwrite the node's data", func(st *model.Step) bool {
		return st.Node == r.Node && st.Service == r.Slot && st.Rule != model.RuleRestore
	})
	if r.node.View.Reachable { // even if it is down, because that ends its repair
		p.attempt(c, onService(c, model.OpStop, r.Node, r.Slot, svc.Selected), r.FirstStep)
	}
}

// isGivenToRestore reports whether a restore has begun to stop or overwrite the replica n. While
// its data are intact, the cluster gets it back if it needs it.
func isGivenToRestore(c *facts.Cluster, n upgrade.Node) bool {
	r := c.State.Restore
	if !r.IsOverwriting(n.ID()) || n.Primary {
		return false
	}
	return r.Restored != nil || slices.ContainsFunc(c.Steps.OfRule(n.ID(), model.RuleRestore, r.Began), func(st model.Step) bool {
		return st.Op == model.OpStop && (st.Open() || c.WhyNotOverwritten(n) == "") || st.Overwrites()
	})
}
