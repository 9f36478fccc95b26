package backups

import (
	"cmp"
	"reflect"
	"slices"
	"time"

	"ferryman/agent/state/internal/primary"
	"ferryman/agent/state/internal/txn"
	"ferryman/agent/state/operation"
	"ferryman/agent/state/proof"
	"ferryman/model"
)

// This file has the state machine of a restore. docs/decisions/0020-backups.md has the diagram.

// maxRestoreFailures is the number of failed attempts to make the copy after which a restore fails.
const maxRestoreFailures = 5

// RequestRestore handles `ferryman restore`.
func RequestRestore(tx *txn.Tx, req model.Request) error {
	old := tx.State.Restore // if it is open, it has stalled after its commit
	if _, err := requestedBackups(tx, req); err != nil {
		return err
	}
	pinned, err := restoreNode(tx, req.Node)
	switch {
	case old.Open() && tx.State.Primary.Epoch == 0 && old.Bootstrap:
		return txn.Refuse("a restore is in progress; see `ferryman status`")
	case tx.State.Primary.Epoch == 0 && tx.State.Complete[model.PartDatabase].Generation == 0:
		return txn.Refuse("the cluster has no database yet; to create it from a backup, " +
			"set backups.bootstrap in the desired state")
	case req.Node != "" && err != nil:
		return err
	case old.Open():
		tx.State.PartlyRestored = tx.State.Topology != nil
		FinishRestore(tx, "the restore had stalled, and "+req.By+" requested a new one")
	}
	r := model.Restore{Target: req.Restore, Second: req.Second, By: req.By, Pinned: pinned.ID}
	if tx.State.Format >= model.FormatInPlace {
		r.Consent = req.Consent
	}
	beginRestore(tx, r)
	return nil
}

func beginBootstrap(tx *txn.Tx) error {
	policy := tx.State.BackupPolicy()
	if policy == nil || policy.Bootstrap == nil || tx.State.Initialised && !tx.State.Blank {
		return txn.Refuse("backups.bootstrap does not apply: the cluster is not waiting for its first database")
	}
	beginRestore(tx, model.Restore{Target: policy.BootstrapTarget(), By: "backups.bootstrap", Bootstrap: true})
	return nil
}

func sameBootstrap(a, b *model.BackupPolicy) bool {
	return a != nil && b != nil && reflect.DeepEqual(a.Repository, b.Repository) &&
		reflect.DeepEqual(a.Bootstrap, b.Bootstrap)
}

func beginRestore(tx *txn.Tx, r model.Restore) {
	CancelSteps(tx, "a restore started") // above all, an expiry must not remove its backup
	tx.Event("restore", model.EventRestoreStarted, "", 0, false, "restore to %s%s started (%s)",
		r.Target, model.InRepository(r.Second), r.By)
	r.ID, r.Began = tx.State.LastEvent, tx.At
	tx.State.Restore = &r
	tx.EnterRestorePhase(model.RestorePreparing)
}

// restoreNode returns the named member if it may run a restore.
func restoreNode(tx *txn.Tx, name string) (model.Member, error) {
	m, err := tx.Member(name)
	switch {
	case err != nil:
		return m, err
	case m.Witness || m.Lost || len(m.Services) == 0 || m.Want == model.WantLeaving:
		return m, txn.Refuse("%s is not an active database node", m.Name)
	case !tx.State.Settings(m.ID).Promotable():
		return m, txn.Refuse("%s cannot run the restore: the node that restores becomes the primary, and this "+
			"node has %s set", m.Name, txn.PromotionBar(tx.State.Settings(m.ID)))
	}
	return m, tx.CheckNode(m.ID, operation.Database|operation.Service)
}

// AdvanceRestore applies a transition of the restore.
func AdvanceRestore(tx *txn.Tx, t model.Transition) error {
	switch r := tx.State.Restore; {
	case t.Kind == model.TransitionBeginBootstrap:
		return beginBootstrap(tx)
	case !r.Open():
		return txn.Refuse("no restore is in progress")
	case t.Kind == model.TransitionPlaceRestore && r.In(model.RestorePreparing):
		return placeRestore(tx, t)
	case t.Kind == model.TransitionFenceRestore && r.In(model.RestoreReady):
		if tx.State.Primary.Epoch == 0 {
			return txn.Refuse("there is no primary to fence")
		}
		// The downtime begins. From now on no step may make the old primary writable.
		tx.CancelSteps("a restore is fencing the primary", tx.TargetsPrimary)
		tx.EnterRestorePhase(model.RestoreFencing)
	case t.Kind == model.TransitionCommitRestore && (r.In(model.RestoreReady) || r.In(model.RestoreFencing)):
		return commitRestore(tx)
	case t.Kind == model.TransitionAbortRestore && r.In(model.RestoreFencing):
		tx.EnterRestorePhase(model.RestoreReady)
	case t.Kind == model.TransitionAbortRestore && r.In(model.RestoreStarting) && r.Bootstrap && tx.State.Primary.Epoch == 0:
		tx.State.Initialised, tx.State.Founder = false, ""
		retryRestore(tx, t.Reason)
	case t.Kind == model.TransitionAbortRestore && r.Node != "" && (!r.Committed() || r.Bootstrap && !tx.State.Initialised):
		retryRestore(tx, t.Reason)
	case t.Kind == model.TransitionEndRestore && (!r.Committed() && t.Reason != "" || r.In(model.RestoreStarting) && t.Reason == ""):
		FinishRestore(tx, t.Reason)
	default:
		return txn.Refuse("the restore is in phase %s", r.Phase)
	}
	return nil
}

func placeRestore(tx *txn.Tx, t model.Transition) error {
	m, err := restoreNode(tx, string(t.Node))
	if err != nil {
		return err
	}
	r := tx.State.Restore
	if t.InPlace && (tx.State.Format < model.FormatInPlace || m.ID == tx.State.Primary.Node) {
		return txn.Refuse("the data on %s cannot be overwritten by a restore", m.Name)
	}
	if r.Node, r.Slot, r.Overwritten = m.ID, t.Slot, ""; t.InPlace {
		r.Overwritten = m.ID
	}
	forgetLeftover(tx, m.ID) // the new copy replaces it
	tx.EnterRestorePhase(model.RestoreCopying)
	return nil
}

// commitRestore makes the restored copy the cluster's data. The restoring node counts as superseded
// like all others until the copy is activated, so that its old data cannot be promoted.
func commitRestore(tx *txn.Tx) error {
	r, p := tx.State.Restore, tx.State.Primary
	m, err := restoreNode(tx, string(r.Node))
	switch {
	case err != nil:
		return err
	case r.Bootstrap && tx.State.Initialised && !tx.State.Blank:
		return txn.Refuse("the cluster already has a database")
	case p.Epoch > 0 && !proof.FencedForRestore(tx.State):
		return txn.Refuse("the primary %s may still accept writes", tx.Name(p.Node))
	}
	CancelSteps(tx, "a restore was committed")
	if p.Epoch > 0 {
		primary.Replace(tx, m, "restore", "a restore was committed")
		tx.State.SupersededByRestore = tx.State.Format >= model.FormatInPlace
	}
	if tx.State.Topology != nil {
		tx.Event("restore", model.EventRestoreCommitted, m.ID, 0, false,
			"%s is loading the backup into the cluster", m.Name)
	} else {
		tx.Event("restore", model.EventRestoreCommitted, m.ID, 0, !r.Bootstrap,
			"the backup restored on %s is becoming the cluster's database; later "+
				"writes remain in the repository or in preserved directories", m.Name)
	}
	tx.EnterRestorePhase(model.RestoreActivating)
	return nil
}

// checkRestoreStep allows a step to make, activate or remove a copy only in the right phase.
func checkRestoreStep(tx *txn.Tx, st model.Step) error {
	r := tx.State.Restore
	own := r.Open() && r.Node == st.Node
	switch {
	case st.Op == model.OpRestoreDiscard && own:
		return txn.Refuse("the restored data cannot be discarded, because the restore in progress needs them")
	case st.Op == model.OpRestoreDiscard:
	case !own || st.Args.Backup.Restore != r.ID,
		st.Op == model.OpRestoreCopy && !r.In(model.RestoreCopying),
		st.Op == model.OpRestoreActivate && !r.In(model.RestoreActivating):
		return txn.Refuse("the operation belongs to a restore that has ended or moved on to another phase")
	case st.Overwrites() && !r.IsOverwriting(st.Node):
		return txn.Refuse("the restore is not to overwrite the node's data")
	}
	return nil
}

// restoreOutcome advances the restore after one of its steps.
func restoreOutcome(tx *txn.Tx, st model.Step, result model.BackupResult) {
	r, o := tx.State.Restore, st.Outcome
	switch {
	case st.Op == model.OpRestoreDiscard && o.Done():
		forgetLeftover(tx, st.Node)
	case !r.Open() || st.Args.Backup.Restore != r.ID || st.ID < r.FirstStep:
	case st.Op == model.OpRestoreActivate && o.Done():
		activated(tx, st)
	case st.Op == model.OpRestoreActivate && result.Invalid && tx.State.Primary.Epoch == 0 && restoreMayFail(tx):
		tx.State.PartlyRestored = tx.State.PartlyRestored || result.Partial
		FinishRestore(tx, o.Reason) // an engine without a primary has given up, and is still running
	case st.Op != model.OpRestoreCopy:
	case o.Done() && result.Restored != nil:
		r.Restored, r.Reason = result.Restored, ""
		tx.Event("restore", model.EventRestoreCopied, st.Node, st.ID, false,
			"node %s has restored a copy of the database from %s", tx.Name(st.Node), r.Restored)
		if r.Bootstrap && !tx.State.Initialised && tx.State.Format >= model.FormatDefaultTLS {
			tx.SetDefaultTLS(result.HadTLS && (tx.State.HasDefaultTLS() || tx.State.MayGetDefaultTLS()),
				"a restored database keeps the setting of the cluster that took the backups")
		}
		tx.EnterRestorePhase(model.RestoreReady)
	case (result.Invalid || result.Damaged) && restoreMayFail(tx):
		FinishRestore(tx, o.Reason)
	case o.Result.Interrupted && r.Interruptions < model.MaxInterruptions:
		r.Interruptions++
		restartCopy(tx, o.Reason)
	default:
		retryRestore(tx, cmp.Or(o.Reason, "the node finished the restore without reporting which backup "+
			"it restored and up to which position"))
	}
}

func activated(tx *txn.Tx, st model.Step) {
	tx.State.Superseded = slices.DeleteFunc(slices.Clone(tx.State.Superseded), func(id model.NodeID) bool { return id == st.Node })
	for _, b := range tx.State.BackupSets() {
		b.FullFrom, b.Create.Failures = tx.State.LastStep+1, 0
	}
	// A disaster recovery takes over the second repository too; a test restore takes over neither.
	if b := tx.State.SecondBackups; b != nil && tx.State.Restore.Bootstrap && tx.State.BackupPolicy().TakesOver() {
		b.TakeOver = true
	}
	tx.State.Blank, tx.State.PartlyRestored = false, false
	tx.EnterRestorePhase(model.RestoreStarting)
	if tx.State.Restore.Bootstrap && !tx.State.Initialised {
		tx.State.Initialised, tx.State.Founder = true, st.Node
	} else if tx.State.Primary.Epoch == 0 { // the engine has no primary to promote
		FinishRestore(tx, "")
	}
}

// restoreMayFail reports whether a failure ends the restore. A cluster without a database has
// nothing else to do, and so keeps trying.
func restoreMayFail(tx *txn.Tx) bool { return !tx.State.Restore.Bootstrap || tx.State.Initialised }

// retryRestore gives up the current copy, and the restore too if it has failed too often.
func retryRestore(tx *txn.Tx, reason string) {
	r := tx.State.Restore
	if r.Failures++; r.Failures >= maxRestoreFailures && restoreMayFail(tx) {
		FinishRestore(tx, reason)
		return
	}
	restartCopy(tx, reason)
}

// restartCopy has the leader choose a node for the copy again.
func restartCopy(tx *txn.Tx, reason string) {
	r := tx.State.Restore
	abandonCopy(tx, reason)
	r.Failed, r.Node, r.Restored, r.Reason = r.Node, "", nil, reason
	tx.EnterRestorePhase(model.RestorePreparing)
}

// abandonCopy cancels the work on the restore's copy, and has the copy removed.
func abandonCopy(tx *txn.Tx, reason string) {
	r := tx.State.Restore
	tx.CancelSteps(reason, func(st model.Step) bool {
		return st.Args.Backup != nil && st.Args.Backup.Restore == r.ID
	})
	if r.Node != "" {
		addLeftover(tx, r.Node)
	}
}

func addLeftover(tx *txn.Tx, node model.NodeID) {
	forgetLeftover(tx, node)
	if b := cmp.Or(tx.State.Backups, tx.State.SecondBackups); b != nil {
		b.Leftovers = append(b.Leftovers, node)
	}
}

func forgetLeftover(tx *txn.Tx, node model.NodeID) {
	if b := cmp.Or(tx.State.Backups, tx.State.SecondBackups); b != nil {
		b.Leftovers = tx.OtherMembers(b.Leftovers, node)
	}
}

// CancelRestore handles `ferryman restore --cancel`.
func CancelRestore(tx *txn.Tx, req model.Request) error {
	switch r := tx.State.Restore; {
	case !r.Open() && tx.State.PartlyRestored:
		tx.State.PartlyRestored, tx.State.Blank = false, false
	case !r.Open():
		return txn.Refuse("no restore is in progress")
	case r.Bootstrap || r.Committed():
		return txn.Refuse("%s", operation.ExplainRestore(&tx.State).Reason)
	default:
		FinishRestore(tx, "cancelled by "+req.By)
	}
	return nil
}

// AbandonRestoreForPause ends a restore, because an operator is about to take over.
func AbandonRestoreForPause(tx *txn.Tx) {
	switch r := tx.State.Restore; {
	case !r.Open():
	case r.Committed() && tx.State.Topology != nil:
		tx.State.PartlyRestored = true
		FinishRestore(tx, "Ferryman was paused while the backup was being loaded")
	case r.Committed():
		FinishRestore(tx, "Ferryman was paused; choose the data to keep with `ferryman resume --authoritative NODE`")
	default:
		FinishRestore(tx, "Ferryman was paused")
	}
}

// FinishRestore ends the restore, which succeeded if failure is empty.
func FinishRestore(tx *txn.Tx, failure string) {
	r := tx.State.Restore
	tx.ResetProgress() // rollouts have been waiting
	r.Reason = failure
	if failure != "" {
		abandonCopy(tx, failure)
		tx.EnterRestorePhase(model.RestoreFailed)
		tx.Event("restore", model.EventRestoreFinished, r.Node, 0, true,
			"restore to %s did not complete: %s", r.Target, failure)
		return
	}
	tx.EnterRestorePhase(model.RestoreComplete)
	tx.Event("restore", model.EventRestoreFinished, r.Node, 0, false, "restore to %s completed on %s in %s",
		r.Target, tx.Name(r.Node), tx.At.Sub(r.Began).Round(100*time.Millisecond))
}
