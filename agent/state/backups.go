package state

import (
	"cmp"
	"fmt"
	"reflect"
	"slices"
	"time"

	"ferryman"
	"ferryman/internal/engine/builtin"
	"ferryman/internal/operation"
)

// keepBackupSteps limits the closed steps of the backup lane. A frequent schedule would otherwise
// push the promotions out of the step history.
const keepBackupSteps = 32

// acceptBackups adapts the state to the backups block of the desired state that has replaced old.
func (a *applier) acceptBackups(old *ferryman.Accepted) error {
	policy, b := a.s.BackupPolicy(), a.s.Backups
	moved := b != nil && (policy == nil || policy.Repository.String() != b.Repository)
	switch r := a.s.Restore; {
	case !r.Open() || r.In(ferryman.RestoreStarting):
	case r.Bootstrap && !r.In(ferryman.RestoreActivating):
		if !sameBootstrap(old.Document.Backups, a.s.Accepted.Document.Backups) {
			a.finishRestore("the backups block of the desired state has changed")
		}
	case moved:
		return refuse("backups.repository cannot change: %s", operation.ExplainRestore(&a.s))
	}
	if moved {
		a.cancelBackupSteps("the backup repository has changed")
	}
	if policy == nil {
		a.s.Backups, a.s.Blank = nil, false
		return nil
	}
	if b == nil || moved {
		leftovers := cmp.Or(b, &ferryman.BackupState{}).Leftovers
		b = &ferryman.BackupState{Repository: policy.Repository.String(), Since: a.at, Leftovers: leftovers}
		a.s.Backups = b
	}
	b.Archiving = builtin.Resolve(a.s.Accepted.Document.Database.Engine).ArchivesLog
	if old != nil && old.Document.Backups != nil &&
		!reflect.DeepEqual(old.Document.Backups.Repository, a.s.Accepted.Document.Backups.Repository) {
		b.Prepare.Requested = a.s.LastStep + 1 // other secrets, for example, are checked at once
	}
	// The new settings may have removed the cause of a failure.
	b.Prepare.Failures, b.Create.Failures, b.Verify.Failures, b.Expire.Failures = 0, 0, 0, 0
	return nil
}

// backupRequest makes an operation due.
func (a *applier) backupRequest(r ferryman.Request) error {
	b := a.s.Backups
	switch {
	case b == nil:
		return refuse("backups are not configured; add a backups block to the desired state")
	case !a.s.WritesBackups():
		return refuse("this cluster has read-only access to its backup repository")
	case a.s.PartlyRestored && r.Kind != ferryman.RequestListBackups:
		return refuse("%s", ferryman.PartlyRestoredText)
	case a.s.AwaitsBootstrap():
		return refuse("the cluster has yet to restore the backup that backups.bootstrap names; see `ferryman status`")
	}
	attempts := &b.Create
	switch r.Kind {
	case ferryman.RequestFullBackup:
		b.FullFrom = a.s.LastStep + 1
	case ferryman.RequestListBackups:
		attempts = &b.Prepare
	case ferryman.RequestReclaimBackups: // the newest backup may be the other cluster's
		attempts, b.ReclaimFrom, b.FullFrom = &b.Prepare, r.Owner, a.s.LastStep+1
	case ferryman.RequestVerifyBackup:
		if b.Catalog.Newest() == nil {
			return refuse("there is no backup yet; run `ferryman backups create` first")
		}
		attempts = &b.Verify
	}
	attempts.Requested, attempts.Failures, b.Prepare.Failures = a.s.LastStep+1, 0, 0
	return nil
}

// checkBackupStep enforces the rules for backup and restore steps, and those that a restore imposes
// on other steps.
func (a *applier) checkBackupStep(m ferryman.Member, st ferryman.Step) error {
	args, b, policy := st.Args.Backup, a.s.Backups, a.s.BackupPolicy()
	switch ordinary := !st.Op.InBackupLane() && st.Op != ferryman.OpRestoreActivate; {
	case ordinary && args != nil:
		return refuse("internal error: backup arguments were passed to an operation that is " +
			"not a backup or restore")
	case st.Op == ferryman.OpInitialise && policy != nil && policy.Bootstrap != nil:
		return refuse("an empty database cannot be created, because backups.bootstrap asks for " +
			"a restore from a backup")
	case (st.Op == ferryman.OpPromote || st.Op == ferryman.OpUnfence) && a.s.Restore != nil && a.s.IsSuperseded(st.Node):
		return refuse("a restore is replacing the node's data")
	case ordinary:
		return nil
	case b == nil || args == nil || args.Repository != b.Repository:
		return refuse("the backup operation was planned for a repository that the cluster no longer uses")
	case st.Op.InBackupLane() != (st.Service == ""),
		!hasService(m, args.Service):
		return refuse("internal error: the backup operation does not name a database service of node %s", m.Name)
	case b.Attempts(st.Op) == nil:
		return a.checkRestoreStep(st)
	case !a.s.WritesBackups():
		return refuse("this cluster has read-only access to its backup repository")
	case a.s.IsSuperseded(st.Node):
		return refuse("the node's data are obsolete and will be re-cloned")
	case st.Op != ferryman.OpBackupExpire:
		return nil
	}
	if keep, ok := a.s.BackupToKeep(); !ok || args.Keep != keep {
		return refuse("old backups were not removed, because that might remove the last verified backup")
	}
	return nil
}

// backupOutcome records the outcome of st, if it is a backup or restore step.
func (a *applier) backupOutcome(st ferryman.Step) {
	if st.Args.Backup == nil || a.s.Backups == nil {
		return
	}
	var result ferryman.BackupResult
	if kept := cloned(st.Outcome.Result.Backup); kept != nil {
		result, kept.Catalog = *kept, nil
		st.Outcome.Result.Backup = kept // the outcome is this command's own copy
	}
	if st.Op == ferryman.OpBackupVerify && !st.Outcome.Done() {
		a.addLeftover(st.Node) // a killed agent leaves its copy, and the retry runs elsewhere
	}
	switch attempts := a.s.Backups.Attempts(st.Op); {
	case attempts == nil:
		a.restoreOutcome(st, result)
	case st.Outcome.Done():
		a.backupSucceeded(st, result)
		*attempts = ferryman.BackupAttempts{Step: st.ID, Began: st.Since, Requested: attempts.Requested}
	case st.Outcome.Status != ferryman.StatusCancelled:
		attempts.Failures++
		attempts.Failed, attempts.Node, attempts.Error = a.at, st.Node, st.Outcome.Reason
		a.backupFailed(st, result)
	}
}

func (a *applier) backupSucceeded(st ferryman.Step, result ferryman.BackupResult) {
	b, node := a.s.Backups, a.name(st.Node)
	took := a.at.Sub(st.Since).Round(100 * time.Millisecond)
	before := len(b.Catalog.Backups) + b.Catalog.Omitted
	if st.Op == ferryman.OpBackupPrepare && b.Listed.After(st.Since) {
		b.Prepare.Requested = a.s.LastStep + 1 // its catalog may be older than the recorded one
	} else if c := result.Catalog; c != nil {
		if c.Gap != "" && b.Catalog.Gap == "" && b.Create.Step > 0 && b.FullFrom == 0 {
			a.event("archive", ferryman.EventArchiveGap, st.Node, st.ID, true,
				"a new backup is due, because point-in-time recovery cannot restore "+
					"recent changes without one: %s", c.Gap)
		}
		b.Catalog, b.Listed = c.Trimmed(), a.at
	}
	switch st.Op {
	case ferryman.OpBackupPrepare:
		a.s.Blank, b.ReclaimFrom = false, ""
		if b.TakeOver = false; result.Catalog != nil { // a restore's step does not read the catalog
			b.PreparedEpoch = st.Args.Epoch
		}
		if b.Prepare.Error != "" { // the repository is back
			b.Create.Failures, b.Verify.Failures, b.Expire.Failures = 0, 0, 0
		}
	case ferryman.OpBackupCreate:
		kind, size := "full", ""
		if i := b.Catalog.Index(result.Backup); i >= 0 {
			size = fmt.Sprintf(" (%s stored)", b.Catalog.Backups[i].Stored.Human())
			if b.Catalog.Backups[i].Incremental {
				kind = "incremental"
			}
		}
		if kind == "full" {
			b.Full = st.Since
			if st.ID >= b.FullFrom {
				b.FullFrom = 0
			}
		}
		a.event("backup", ferryman.EventBackupCompleted, st.Node, st.ID, false,
			"%s backup %s was taken on %s in %s%s", kind, result.Backup, node, took, size)
	case ferryman.OpBackupVerify:
		a.forgetDamage(result.Backup)
		if result.Restored != nil {
			b.Verified = &ferryman.Verification{
				RestorePoint: *result.Restored, Node: node, At: a.at, Took: ferryman.Duration(took),
			}
		}
		a.event("backup", ferryman.EventBackupVerified, st.Node, st.ID, false,
			"backup %s was verified by a test restore on %s in %s", result.Backup, node, took)
	case ferryman.OpBackupExpire:
		if removed := before - len(b.Catalog.Backups) - b.Catalog.Omitted; removed > 0 {
			a.event("backup", ferryman.EventBackupsExpired, st.Node, st.ID, false,
				"the retention policy removed %d of %d backups", removed, before)
		}
	}
}

func (a *applier) backupFailed(st ferryman.Step, result ferryman.BackupResult) {
	b := a.s.Backups
	if st.Op == ferryman.OpBackupPrepare {
		// An operator's decision, or a promotion since the record was written, takes precedence.
		if result.ReplacedBy != "" && b.HasOwned() && b.ReclaimFrom == "" && !a.s.WantsDemotion() {
			a.s.ReplacedBy = result.ReplacedBy
		}
		return
	}
	// Find out cheaply whether the repository is the cause, and when it is back.
	b.Prepare.Requested = a.s.LastStep + 1
	if st.Op == ferryman.OpBackupVerify && result.Damaged {
		b.FullFrom = a.s.LastStep + 1
		if a.forgetDamage(result.Backup); result.Backup != "" {
			b.Damaged = append(b.Damaged, result.Backup)
		}
		if a.s.Format >= ferryman.FormatOperations {
			b.DamagedOn = a.s.BackupNode(result.Backup)
		}
		if b.Verified != nil && b.Verified.Backup == result.Backup {
			b.Verified = nil
		}
	}
}

// forgetDamage removes a backup, and those that have expired, from BackupState.Damaged.
func (a *applier) forgetDamage(backup string) {
	b := a.s.Backups
	b.Damaged = slices.DeleteFunc(slices.Clone(b.Damaged), func(id string) bool {
		return id == backup || b.Catalog.Index(id) < 0
	})
}

// cancelBackupSteps cancels the open steps of the backup lane.
func (a *applier) cancelBackupSteps(reason string) {
	a.cancelSteps(reason, func(st ferryman.Step) bool { return st.Op.InBackupLane() })
}

func (a *applier) trimBackupSteps() {
	kept := 0
	for i := len(a.s.Ledger) - 1; i >= 0 && a.s.Backups != nil; i-- {
		if st := &a.s.Ledger[i]; st.Op.InBackupLane() && !st.Open() {
			if kept++; kept > keepBackupSteps {
				a.s.Ledger = slices.Delete(a.s.Ledger, i, i+1)
			}
		}
	}
}
