// Package backups records backups, their verification and their restores.
package backups

import (
	"cmp"
	"fmt"
	"reflect"
	"slices"
	"strings"
	"time"

	"ferryman/agent/state/internal/txn"
	"ferryman/agent/state/operation"
	"ferryman/dbhooks/builtin"
	"ferryman/model"
)

// Accept adapts the state to the backups block of the desired state that has replaced old.
func Accept(tx *txn.Tx, old *model.Accepted) error {
	first, second, before := tx.State.BackupPolicy(), tx.State.SecondBackupPolicy(), tx.State
	before.Accepted = old
	if err := checkRepositoriesDiffer(first, second); err != nil {
		return err
	}
	moved := map[bool]bool{false: hasMoved(tx.State.Backups, first), true: hasMoved(tx.State.SecondBackups, second)}
	switch r := tx.State.Restore; {
	case !r.Open() || r.In(model.RestoreStarting):
	case r.Bootstrap && !r.In(model.RestoreActivating):
		if !sameBootstrap(old.Document.Backups, tx.State.Accepted.Document.Backups) {
			FinishRestore(tx, "the backups block of the desired state has changed")
		}
	case moved[r.Second]:
		return txn.Refuse("%s.repository cannot change: %s", backupsKey(r.Second), operation.ExplainRestore(&tx.State).Reason)
	}
	tx.CancelSteps("the backup repository has changed", func(st model.Step) bool {
		return st.Op.InBackupLane() && moved[st.OnSecond()]
	})
	leftovers := cmp.Or(tx.State.Backups, tx.State.SecondBackups, &model.BackupState{}).Leftovers
	tx.State.Backups, tx.State.SecondBackups = adaptBackups(tx, before, first, false), adaptBackups(tx, before, second, true)
	if b := cmp.Or(tx.State.Backups, tx.State.SecondBackups); b != nil {
		b.Leftovers = leftovers
	}
	tx.State.Blank = tx.State.Blank && first != nil
	return nil
}

func backupsKey(second bool) string {
	if second {
		return "backups.second"
	}
	return "backups"
}

func hasMoved(b *model.BackupState, policy *model.BackupPolicy) bool {
	return b != nil && (policy == nil || policy.Repository.String() != b.Repository)
}

// checkRepositoriesDiffer refuses a second repository that is also the first or the bootstrap
// source. The parser cannot check this, because a repository's name defaults to the cluster's name.
func checkRepositoriesDiffer(first, second *model.BackupPolicy) error {
	if first == nil || second == nil {
		return nil
	}
	isSecond := func(r model.Repository) bool { return strings.EqualFold(r.String(), second.Repository.String()) }
	switch from := first.Bootstrap; {
	case isSecond(first.Repository):
		return txn.Refuse("backups.repository and backups.second.repository are both %s; give the second "+
			"another location or name", second.Repository)
	case from != nil && from.Repository != nil && isSecond(*from.Repository):
		return txn.Refuse("backups.bootstrap.repository, which is only read, and backups.second.repository are both "+
			"%s; for a test copy, set backups.second to false; to recover from that repository, make it "+
			"backups.repository", second.Repository)
	}
	return nil
}

// adaptBackups returns the record of the first or second repository under a new policy, with
// Leftovers cleared. A repository keeps its record, including Damaged, if first and second swap.
func adaptBackups(tx *txn.Tx, before model.State, policy *model.BackupPolicy, second bool) *model.BackupState {
	if policy == nil {
		return nil
	}
	b := model.BackupState{Repository: policy.Repository.String(), Since: tx.At}
	for _, known := range before.BackupSets() {
		switch {
		case known.Repository != b.Repository:
		case known.Second != second:
			b = *known.BackupState
			b.TakeOver, b.PreparedEpoch, b.Prepare.Requested = false, 0, tx.State.LastStep+1
		default:
			b = *known.BackupState
		}
	}
	old, wanted := writtenRepository(before.Accepted, second), writtenRepository(tx.State.Accepted, second)
	if old != nil && !reflect.DeepEqual(old, wanted) {
		b.Prepare.Requested = tx.State.LastStep + 1 // other secrets, for example, are checked at once
	}
	engine := builtin.Resolve(tx.State.Accepted.Document.Database.Engine)
	b.Archiving, b.Leftovers = engine.ArchivesLog, nil
	b.NeedsProof = engine.BackupsNeedProof && tx.State.Format < model.FormatRonDB
	// The new settings may have removed the cause of a failure.
	b.Prepare.Failures, b.Create.Failures, b.Verify.Failures, b.Expire.Failures = 0, 0, 0, 0
	return &b
}

// writtenRepository returns the first or second repository as a desired state has it, or nil.
func writtenRepository(d *model.Accepted, second bool) *model.Repository {
	switch {
	case d == nil || d.Document.Backups == nil:
	case !second:
		return &d.Document.Backups.Repository
	case d.Document.Backups.Second != nil:
		return &d.Document.Backups.Second.Repository
	}
	return nil
}

func requestedBackups(tx *txn.Tx, r model.Request) (*model.BackupSet, error) {
	switch b := tx.State.BackupSet(r.Second); {
	case b != nil:
		return b, nil
	case r.Second:
		return nil, txn.Refuse("there is no second repository; add backups.second to the desired state")
	case tx.State.SecondBackups != nil:
		return nil, txn.Refuse("this cluster has only a second repository; add --second")
	}
	return nil, txn.Refuse("backups are not configured; add a backups block to the desired state")
}

// Request schedules the backup operation that an operator has requested.
func Request(tx *txn.Tx, r model.Request) error {
	b, err := requestedBackups(tx, r)
	switch {
	case err != nil:
		return err
	case !b.Writable && tx.State.SecondBackups != nil:
		return txn.Refuse("a standby cluster only reads backups.repository; add --second for its own backups")
	case !b.Writable:
		return txn.Refuse("this cluster has read-only access to its backup repository")
	case tx.State.PartlyRestored && r.Kind != model.RequestListBackups:
		return txn.Refuse("%s", model.PartlyRestoredText)
	case tx.State.AwaitsBootstrap():
		return txn.Refuse("the cluster has yet to restore the backup that backups.bootstrap names; see `ferryman status`")
	}
	attempts := &b.Create
	switch r.Kind {
	case model.RequestFullBackup:
		b.FullFrom = tx.State.LastStep + 1
	case model.RequestListBackups:
		attempts = &b.Prepare
	case model.RequestReclaimBackups: // the newest backup may be the other cluster's
		attempts, b.ReclaimFrom, b.FullFrom = &b.Prepare, r.Owner, tx.State.LastStep+1
	case model.RequestVerifyBackup:
		if b.Catalog.Newest() == nil {
			return model.AdviseFor(r.Second, txn.Refuse("there is no backup yet; run `ferryman backups create` first"))
		}
		attempts = &b.Verify
	}
	attempts.Requested, attempts.Failures, b.Prepare.Failures = tx.State.LastStep+1, 0, 0
	return nil
}

// CheckStep enforces the rules for backup and restore steps, and those that a restore imposes
// on other steps.
func CheckStep(tx *txn.Tx, m model.Member, st model.Step) error {
	args, b, policy := st.Args.Backup, tx.State.BackupSet(st.OnSecond()), tx.State.BackupPolicy()
	switch ordinary := !st.Op.InBackupLane() && st.Op != model.OpRestoreActivate; {
	case ordinary && args != nil:
		return txn.Refuse("internal error: backup arguments were passed to an operation that is " +
			"not a backup or restore")
	case st.Op == model.OpInitialise && policy != nil && policy.Bootstrap != nil:
		return txn.Refuse("an empty database cannot be created, because backups.bootstrap asks for " +
			"a restore from a backup")
	case (st.Op == model.OpPromote || st.Op == model.OpUnfence) && tx.State.Restore != nil && tx.State.IsSuperseded(st.Node):
		return txn.Refuse("a restore is replacing the node's data")
	case ordinary:
		return nil
	case b == nil || args == nil || args.Repository != b.Repository:
		return txn.Refuse("the backup operation was planned for a repository that the cluster no longer uses")
	case st.Op.InBackupLane() != (st.Service == ""),
		!txn.HasService(m, args.Service):
		return txn.Refuse("internal error: the backup operation does not name a database service of node %s", m.Name)
	case b.Attempts(st.Op) == nil:
		return checkRestoreStep(tx, st)
	case !b.Writable:
		return txn.Refuse("this cluster has read-only access to its backup repository")
	case tx.State.IsSuperseded(st.Node):
		return txn.Refuse("the node's data are obsolete and will be re-cloned")
	case st.Op != model.OpBackupExpire:
		return nil
	}
	if allowed, ok := b.ExpiryArgs(tx.At); !ok || args.Keep != allowed.Keep || args.Restored != allowed.Restored {
		return txn.Refuse("old backups were not removed, because that might remove the last verified backup")
	}
	return nil
}

// RecordOutcome records the outcome of st, if it is a backup or restore step.
func RecordOutcome(tx *txn.Tx, st model.Step) {
	if st.Args.Backup == nil {
		return
	}
	copies := st.Op == model.OpBackupVerify || st.Op == model.OpBackupCreate && st.OnSecond() && tx.State.Standby != nil
	if copies && !st.Outcome.Done() {
		addLeftover(tx, st.Node) // a killed agent leaves its copy, and the retry runs elsewhere
	}
	b := tx.State.BackupSet(st.OnSecond())
	if b == nil {
		return
	}
	var result model.BackupResult
	if kept := txn.Cloned(st.Outcome.Result.Backup); kept != nil {
		result, kept.Catalog = *kept, nil
		st.Outcome.Result.Backup = kept // the outcome is this command's own copy
	}
	switch attempts := b.Attempts(st.Op); {
	case attempts == nil:
		recordRestoreDamage(tx, b, st, result)
		restoreOutcome(tx, st, result)
	case st.Outcome.Done():
		backupSucceeded(tx, b, st, result)
		*attempts = model.BackupAttempts{Step: st.ID, Began: st.Since, Requested: attempts.Requested}
	case st.Outcome.Status != model.StatusCancelled:
		attempts.Failures++
		attempts.Failed, attempts.Node, attempts.Error = tx.At, st.Node, st.Outcome.Reason
		backupFailed(tx, b, st, result)
	}
}

func backupSucceeded(tx *txn.Tx, b *model.BackupSet, st model.Step, result model.BackupResult) {
	node, where := tx.Name(st.Node), model.InRepository(b.Second)
	took := tx.At.Sub(st.Since).Round(100 * time.Millisecond)
	before := len(b.Catalog.Backups) + b.Catalog.Omitted
	if st.Op == model.OpBackupPrepare && b.Listed.After(st.Since) {
		b.Prepare.Requested = tx.State.LastStep + 1 // its catalog may be older than the recorded one
	} else if c := result.Catalog; c != nil {
		if c.Gap != "" && b.Catalog.Gap == "" && b.Create.Step > 0 && b.FullFrom == 0 {
			tx.Event("archive", model.EventArchiveGap, st.Node, st.ID, true,
				"a new backup is due%s, because point-in-time recovery cannot restore "+
					"recent changes without one: %s", where, c.Gap)
			if st.Op == model.OpBackupExpire && tx.State.Format >= model.FormatOperations {
				b.Prepare.Requested = tx.State.LastStep + 1 // only a gap that a check has seen causes a backup
			}
		}
		b.Catalog, b.Listed = c.Trimmed(), tx.At
	}
	switch st.Op {
	case model.OpBackupPrepare:
		tx.State.Blank, b.ReclaimFrom, b.CheckOwnerFrom = tx.State.Blank && b.Second, "", time.Time{}
		if b.TakeOver = false; result.Catalog != nil { // a restore's step does not read the catalog
			b.PreparedEpoch = st.Args.Epoch
		}
		if b.Prepare.Error != "" { // the repository is back
			b.Create.Failures, b.Verify.Failures, b.Expire.Failures = 0, 0, 0
		}
	case model.OpBackupCreate:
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
		tx.Event("backup", model.EventBackupCompleted, st.Node, st.ID, false,
			"%s backup %s%s was taken on %s in %s%s", kind, result.Backup, where, node, took, size)
	case model.OpBackupVerify:
		if result.Checked { // which does not clear damage that a restore has found
			b.Checked = &model.Verification{Backup: result.Backup, Node: node, At: tx.At, Took: model.Duration(took)}
			tx.Event("backup", model.EventBackupChecked, st.Node, st.ID, false,
				"backup %s%s was checked, not restored, on %s in %s: no node has room for a copy", result.Backup, where, node, took)
			return
		}
		forgetDamage(b, result.Backup)
		if b.Checked = nil; result.Restored != nil {
			b.Verified = &model.Verification{
				RestorePoint: *result.Restored, Node: node, At: tx.At, Took: model.Duration(took),
			}
		}
		tx.Event("backup", model.EventBackupVerified, st.Node, st.ID, false,
			"backup %s%s was verified by a test restore on %s in %s", result.Backup, where, node, took)
	case model.OpBackupExpire:
		if removed := before - len(b.Catalog.Backups) - b.Catalog.Omitted; removed > 0 {
			tx.Event("backup", model.EventBackupsExpired, st.Node, st.ID, false,
				"the retention policy removed %d of %d backups%s", removed, before, where)
		}
	}
}

func backupFailed(tx *txn.Tx, b *model.BackupSet, st model.Step, result model.BackupResult) {
	if st.Op == model.OpBackupPrepare {
		// Record that another cluster has taken over the repository, unless an operator has asked
		// to reclaim it or to demote, or this cluster has not owned it since its promotion.
		if result.ReplacedBy != "" && !b.Second && b.HasOwned() && b.ReclaimFrom == "" && !tx.State.WantsDemotion() {
			tx.State.ReplacedBy = result.ReplacedBy
		}
		return
	}
	// Request a repository check, a cheap way to see if the repository is down and when it is back.
	b.Prepare.Requested = tx.State.LastStep + 1
	if st.Op == model.OpBackupVerify && result.Damaged {
		b.FullFrom = tx.State.LastStep + 1
		if forgetDamage(b, result.Backup); result.Backup != "" {
			b.Damaged = append(b.Damaged, result.Backup)
		}
		if tx.State.Format >= model.FormatOperations {
			b.DamagedOn = tx.State.BackupNode(b.Second, result.Backup)
		}
		if b.Verified != nil && b.Verified.Backup == result.Backup {
			b.Verified = nil
		}
		if b.Checked != nil && b.Checked.Backup == result.Backup {
			b.Checked = nil
		}
	}
}

// recordRestoreDamage stops listing a target that a restore has failed to reach because of damage.
// Only the newest backup is verified, so this is how damage to an older one becomes known.
func recordRestoreDamage(tx *txn.Tx, b *model.BackupSet, st model.Step, result model.BackupResult) {
	target := st.Args.Backup.Target
	if st.Op != model.OpRestoreCopy || !result.Damaged || st.Args.Backup.Bootstrap || target.IsExtended() ||
		tx.State.Format < model.FormatOperations {
		return
	}
	base, err := b.Catalog.Base(target, len(b.Catalog.Ranges) > 0)
	if err != nil {
		return
	}
	forgetDamage(b, base.ID)
	b.Damaged = append(b.Damaged, base.ID)
	if b.Suspect(len(b.Catalog.Backups) - 1) {
		b.FullFrom = tx.State.LastStep + 1
	}
	if b.Verified != nil && b.Suspect(b.Catalog.Index(b.Verified.Backup)) {
		b.Verified = nil
	}
	if b.Checked != nil && b.Suspect(b.Catalog.Index(b.Checked.Backup)) {
		b.Checked = nil
	}
}

// forgetDamage removes a backup, and those that have expired, from BackupState.Damaged.
func forgetDamage(b *model.BackupSet, backup string) {
	b.Damaged = slices.DeleteFunc(slices.Clone(b.Damaged), func(id string) bool {
		return id == backup || b.Catalog.Index(id) < 0
	})
}

// CancelSteps cancels the open steps of the backup lane.
func CancelSteps(tx *txn.Tx, reason string) {
	tx.CancelSteps(reason, func(st model.Step) bool { return st.Op.InBackupLane() })
}
