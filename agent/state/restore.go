package state

import (
	"cmp"
	"maps"
	"reflect"
	"slices"
	"time"

	"ferryman/internal/rules/operation"
	"ferryman/model"
)

// This file has the state machine of a restore. docs/decisions/0020-backups.md has the diagram.

// maxRestoreFailures is the number of failed attempts to make the copy after which a restore fails.
const maxRestoreFailures = 5

// requestRestore handles `ferryman restore`.
func (a *applier) requestRestore(req model.Request) error {
	old := a.s.Restore // if it is open, it has stalled after its commit
	if _, err := a.requestedBackups(req); err != nil {
		return err
	}
	pinned, err := a.restoreNode(req.Node)
	switch {
	case old.Open() && a.s.Primary.Epoch == 0 && old.Bootstrap:
		return refuse("a restore is in progress; see `ferryman status`")
	case a.s.Primary.Epoch == 0 && a.s.Complete[model.PartDatabase].Generation == 0:
		return refuse("the cluster has no database yet; to create it from a backup, " +
			"set backups.bootstrap in the desired state")
	case req.Node != "" && err != nil:
		return err
	case old.Open():
		a.s.PartlyRestored = a.s.Topology != nil
		a.finishRestore("the restore had stalled, and " + req.By + " requested a new one")
	}
	a.beginRestore(model.Restore{Target: req.Restore, Second: req.Second, By: req.By, Pinned: pinned.ID})
	return nil
}

func (a *applier) beginBootstrap() error {
	policy := a.s.BackupPolicy()
	if policy == nil || policy.Bootstrap == nil || a.s.Initialised && !a.s.Blank {
		return refuse("backups.bootstrap does not apply: the cluster is not waiting for its first database")
	}
	a.beginRestore(model.Restore{Target: policy.BootstrapTarget(), By: "backups.bootstrap", Bootstrap: true})
	return nil
}

func sameBootstrap(a, b *model.BackupPolicy) bool {
	return a != nil && b != nil && reflect.DeepEqual(a.Repository, b.Repository) &&
		reflect.DeepEqual(a.Bootstrap, b.Bootstrap)
}

func (a *applier) beginRestore(r model.Restore) {
	a.cancelBackupSteps("a restore started") // above all, an expiry must not remove its backup
	a.event("restore", model.EventRestoreStarted, "", 0, false, "restore to %s%s started (%s)",
		r.Target, model.InRepository(r.Second), r.By)
	r.ID, r.Began = a.s.LastEvent, a.at
	a.s.Restore = &r
	a.enterPhase(model.RestorePreparing)
}

func (a *applier) enterPhase(phase model.RestorePhase) {
	r := a.s.Restore
	r.Phase, r.Since, r.FirstStep = phase, a.at, a.s.LastStep+1
}

// restoreNode returns the named member if it may run a restore.
func (a *applier) restoreNode(name string) (model.Member, error) {
	m, err := a.member(name)
	switch {
	case err != nil:
		return m, err
	case m.Witness || m.Lost || len(m.Services) == 0 || m.Want == model.WantLeaving:
		return m, refuse("%s is not an active database node", m.Name)
	case !a.s.Settings(m.ID).Promotable():
		return m, refuse("%s cannot run the restore: the node that restores becomes the primary, and this "+
			"node has %s set", m.Name, promotionBar(a.s.Settings(m.ID)))
	}
	return m, a.checkNotInMajor(m.ID)
}

// restoreMove applies a transition of the restore.
func (a *applier) restoreMove(t model.Transition) error {
	switch r := a.s.Restore; {
	case t.Kind == model.MoveBeginBootstrap:
		return a.beginBootstrap()
	case !r.Open():
		return refuse("no restore is in progress")
	case t.Kind == model.MovePlaceRestore && r.In(model.RestorePreparing):
		return a.placeRestore(t)
	case t.Kind == model.MoveFenceRestore && r.In(model.RestoreReady):
		if a.s.Primary.Epoch == 0 {
			return refuse("there is no primary to fence")
		}
		// The downtime begins. From now on no step may make the old primary writable.
		a.cancelSteps("a restore is fencing the primary", a.targetsPrimary)
		a.enterPhase(model.RestoreFencing)
	case t.Kind == model.MoveCommitRestore && (r.In(model.RestoreReady) || r.In(model.RestoreFencing)):
		return a.commitRestore()
	case t.Kind == model.MoveBackRestore && r.In(model.RestoreFencing):
		a.enterPhase(model.RestoreReady)
	case t.Kind == model.MoveBackRestore && r.In(model.RestoreStarting) && r.Bootstrap && a.s.Primary.Epoch == 0:
		a.s.Initialised, a.s.Founder = false, ""
		a.retryRestore(t.Reason)
	case t.Kind == model.MoveBackRestore && r.Node != "" && (!r.Committed() || r.Bootstrap && !a.s.Initialised):
		a.retryRestore(t.Reason)
	case t.Kind == model.MoveEndRestore && (!r.Committed() && t.Reason != "" || r.In(model.RestoreStarting) && t.Reason == ""):
		a.finishRestore(t.Reason)
	default:
		return refuse("the restore is in phase %s", r.Phase)
	}
	return nil
}

func (a *applier) placeRestore(t model.Transition) error {
	m, err := a.restoreNode(string(t.Node))
	if err != nil {
		return err
	}
	a.s.Restore.Node, a.s.Restore.Slot = m.ID, t.Slot
	a.forgetLeftover(m.ID) // the new copy replaces it
	a.enterPhase(model.RestoreCopying)
	return nil
}

// commitRestore makes the copy the cluster's data. Its node counts as superseded like all others
// until the copy has replaced its old data, so that those cannot be promoted.
func (a *applier) commitRestore() error {
	r, p := a.s.Restore, a.s.Primary
	m, err := a.restoreNode(string(r.Node))
	switch {
	case err != nil:
		return err
	case r.Bootstrap && a.s.Initialised && !a.s.Blank:
		return refuse("the cluster already has a database")
	case p.Epoch > 0 && !a.s.FencedForRestore():
		return refuse("the primary %s may still accept writes", a.name(p.Node))
	}
	a.cancelBackupSteps("a restore was committed")
	if p.Epoch > 0 {
		a.replacePrimary(m, "restore", "a restore was committed")
	}
	if a.s.Topology != nil {
		a.event("restore", model.EventRestoreCommitted, m.ID, 0, false,
			"%s is loading the backup into the cluster", m.Name)
	} else {
		a.event("restore", model.EventRestoreCommitted, m.ID, 0, !r.Bootstrap,
			"the backup restored on %s is becoming the cluster's database; any older "+
				"data will be preserved on each node", m.Name)
	}
	a.enterPhase(model.RestoreActivating)
	return nil
}

// replacePrimary begins an epoch for m that shares no history with the previous ones. The lease is
// dropped, as in a pause, because there is no replica to fail over to.
func (a *applier) replacePrimary(m model.Member, command, reason string) {
	a.supersedeAllBut("")
	if a.s.Rollout.Open() { // only the updates of a halted rollout can be left; repair takes over
		maps.DeleteFunc(a.s.Rollout.Passages, func(_ model.NodeID, p model.Passage) bool {
			return p.Part == model.PartDatabase
		})
	}
	if p := &a.s.Primary; p.Lease != nil {
		p.Granted = p.Lease.Longest
	}
	a.s.Failover, a.s.NodeRequests = nil, nil
	a.imposePrimary(m, command, reason)
}

// checkRestoreStep allows a step to make, activate or remove a copy only in the right phase.
func (a *applier) checkRestoreStep(st model.Step) error {
	r := a.s.Restore
	own := r.Open() && r.Node == st.Node
	switch {
	case st.Op == model.OpRestoreDiscard && own:
		return refuse("the restored data cannot be discarded, because the restore in progress needs them")
	case st.Op == model.OpRestoreDiscard:
	case !own || st.Args.Backup.Restore != r.ID,
		st.Op == model.OpRestoreCopy && !r.In(model.RestoreCopying),
		st.Op == model.OpRestoreActivate && !r.In(model.RestoreActivating):
		return refuse("the operation belongs to a restore that has ended or moved on to another phase")
	}
	return nil
}

// restoreOutcome advances the restore after one of its steps.
func (a *applier) restoreOutcome(st model.Step, result model.BackupResult) {
	r, o := a.s.Restore, st.Outcome
	switch {
	case st.Op == model.OpRestoreDiscard && o.Done():
		a.forgetLeftover(st.Node)
	case !r.Open() || st.Args.Backup.Restore != r.ID || st.ID < r.FirstStep:
	case st.Op == model.OpRestoreActivate && o.Done():
		a.activated(st)
	case st.Op == model.OpRestoreActivate && result.Invalid && a.s.Primary.Epoch == 0 && a.restoreMayFail():
		a.s.PartlyRestored = a.s.PartlyRestored || result.Partial
		a.finishRestore(o.Reason) // an engine without a primary has given up, and is still running
	case st.Op != model.OpRestoreCopy:
	case o.Done() && result.Restored != nil:
		r.Restored, r.Reason = result.Restored, ""
		a.event("restore", model.EventRestoreCopied, st.Node, st.ID, false,
			"node %s has restored a separate copy of the database from %s", a.name(st.Node), r.Restored)
		a.enterPhase(model.RestoreReady)
	case (result.Invalid || result.Damaged) && a.restoreMayFail():
		a.finishRestore(o.Reason)
	default:
		a.retryRestore(cmp.Or(o.Reason, "the node finished the restore without reporting which backup "+
			"it restored and up to which position"))
	}
}

func (a *applier) activated(st model.Step) {
	a.s.Superseded = slices.DeleteFunc(slices.Clone(a.s.Superseded), func(id model.NodeID) bool { return id == st.Node })
	for _, b := range a.s.BackupSets() {
		b.FullFrom, b.Create.Failures = a.s.LastStep+1, 0
	}
	// A recovery replaces the owner of both repositories; a test copy that of neither.
	if b := a.s.SecondBackups; b != nil && a.s.Restore.Bootstrap && a.s.BackupPolicy().TakesOver() {
		b.TakeOver = true
	}
	a.s.Blank, a.s.PartlyRestored = false, false
	a.enterPhase(model.RestoreStarting)
	if a.s.Restore.Bootstrap && !a.s.Initialised {
		a.s.Initialised, a.s.Founder = true, st.Node
	} else if a.s.Primary.Epoch == 0 { // the engine has no primary to promote
		a.finishRestore("")
	}
}

// restoreMayFail reports whether a failure ends the restore. A cluster without a database has
// nothing else to do, and so keeps trying.
func (a *applier) restoreMayFail() bool { return !a.s.Restore.Bootstrap || a.s.Initialised }

// retryRestore gives up the current copy, and the restore too if it has failed too often.
func (a *applier) retryRestore(reason string) {
	r := a.s.Restore
	if r.Failures++; r.Failures >= maxRestoreFailures && a.restoreMayFail() {
		a.finishRestore(reason)
		return
	}
	a.abandonCopy(reason)
	r.Failed, r.Node, r.Restored, r.Reason = r.Node, "", nil, reason
	a.enterPhase(model.RestorePreparing)
}

// abandonCopy cancels the work on the restore's copy, and has the copy removed.
func (a *applier) abandonCopy(reason string) {
	r := a.s.Restore
	a.cancelSteps(reason, func(st model.Step) bool {
		return st.Args.Backup != nil && st.Args.Backup.Restore == r.ID
	})
	if r.Node != "" {
		a.addLeftover(r.Node)
	}
}

func (a *applier) addLeftover(node model.NodeID) {
	a.forgetLeftover(node)
	if b := cmp.Or(a.s.Backups, a.s.SecondBackups); b != nil {
		b.Leftovers = append(b.Leftovers, node)
	}
}

func (a *applier) forgetLeftover(node model.NodeID) {
	if b := cmp.Or(a.s.Backups, a.s.SecondBackups); b != nil {
		b.Leftovers = a.otherMembers(b.Leftovers, node)
	}
}

// cancelRestore handles `ferryman restore --cancel`.
func (a *applier) cancelRestore(req model.Request) error {
	switch r := a.s.Restore; {
	case !r.Open() && a.s.PartlyRestored:
		a.s.PartlyRestored, a.s.Blank = false, false
	case !r.Open():
		return refuse("no restore is in progress")
	case r.Bootstrap || r.Committed():
		return refuse("%s", operation.ExplainRestore(&a.s))
	default:
		a.finishRestore("cancelled by " + req.By)
	}
	return nil
}

// abandonRestoreForPause ends a restore, because an operator is about to take over.
func (a *applier) abandonRestoreForPause() {
	switch r := a.s.Restore; {
	case !r.Open():
	case r.Committed() && a.s.Topology != nil:
		a.s.PartlyRestored = true
		a.finishRestore("Ferryman was paused while the backup was being loaded")
	case r.Committed():
		a.finishRestore("Ferryman was paused; choose the data to keep with `ferryman resume --authoritative NODE`")
	default:
		a.finishRestore("Ferryman was paused")
	}
}

// finishRestore ends the restore, which succeeded if failure is empty.
func (a *applier) finishRestore(failure string) {
	r := a.s.Restore
	a.resetProgress() // rollouts have been waiting
	r.Reason = failure
	if failure != "" {
		a.abandonCopy(failure)
		a.enterPhase(model.RestoreFailed)
		a.event("restore", model.EventRestoreFinished, r.Node, 0, true,
			"restore to %s did not complete: %s", r.Target, failure)
		return
	}
	a.enterPhase(model.RestoreComplete)
	a.event("restore", model.EventRestoreFinished, r.Node, 0, false, "restore to %s completed on %s in %s",
		r.Target, a.name(r.Node), a.at.Sub(r.Began).Round(100*time.Millisecond))
}
