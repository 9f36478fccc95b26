package model

import (
	"slices"
	"time"
)

// Operations on backups. They require FormatControls. All but OpRestoreActivate run concurrently
// with the node's other steps, so they name the service in Args.Backup and leave Step.Service
// empty.
const (
	OpBackupPrepare   Op = "backup-prepare"   // create the repository and archive all WAL so far
	OpBackupCreate    Op = "backup-create"    // take a backup
	OpBackupVerify    Op = "backup-verify"    // restore the newest backup to a scratch directory
	OpBackupExpire    Op = "backup-expire"    // remove the backups that retention no longer needs
	OpRestoreCopy     Op = "restore-copy"     // restore a copy beside the node's data
	OpRestoreActivate Op = "restore-activate" // preserve the node's data and replace them with the copy
	OpRestoreDiscard  Op = "restore-discard"  // remove the copy
)

// InBackupLane reports whether the operation may run concurrently with its node's non-backup steps.
func (o Op) InBackupLane() bool {
	switch o {
	case OpBackupPrepare, OpBackupCreate, OpBackupVerify, OpBackupExpire, OpRestoreCopy, OpRestoreDiscard:
		return true
	}
	return false
}

// The planner's rules for backups and restores.
const (
	RuleBackup  Rule = "backup"
	RuleRestore Rule = "restore"
)

// The requests behind `ferryman backups` and `ferryman restore`. They require FormatControls.
const (
	RequestBackup        RequestKind = "backup"         // take a backup now
	RequestFullBackup    RequestKind = "full-backup"    // take a full backup now
	RequestVerifyBackup  RequestKind = "verify-backup"  // verify the newest backup now
	RequestListBackups   RequestKind = "list-backups"   // archive all WAL so far and reread the catalog
	RequestRestore       RequestKind = "restore"        // restore to Restore, on Node if it is set
	RequestCancelRestore RequestKind = "cancel-restore" // withdraw a restore before its commit
)

// RequestReclaimBackups takes the backup repository back from cluster Owner. It requires
// FormatOperations.
const RequestReclaimBackups RequestKind = "reclaim-backups"

// The transitions of a restore.
const (
	TransitionBeginBootstrap TransitionKind = "begin-bootstrap" // restore the first database
	TransitionPlaceRestore   TransitionKind = "place-restore"   // Node restores the copy of service Slot
	TransitionFenceRestore   TransitionKind = "fence-restore"   // the copy is ready; stop the primary's writes
	TransitionCommitRestore  TransitionKind = "commit-restore"  // the copy's node is the primary: the commit point
	TransitionAbortRestore   TransitionKind = "back-restore"    // stop fencing, or give up the copy for Reason
	TransitionEndRestore     TransitionKind = "end-restore"     // the restore has failed for Reason
)

// BackupArgs are the arguments of a backup or restore step.
type BackupArgs struct {
	// Service is the name of the service whose engine runs the step.
	Service string `json:"service"`
	// Repository identifies, by Repository.String, the repository that the step was planned for.
	// The node reads its settings from the desired state, which the node has verified itself.
	Repository string `json:"repository"`
	// Second reports that the step uses the second repository. It requires FormatOperations.
	Second bool `json:"second,omitempty"`
	// Full makes a backup a full one.
	Full bool `json:"full,omitempty"`
	// Cutoff and Keep are the arguments of Catalog.Expired. An empty Keep means the newest backup.
	Cutoff time.Time `json:"cutoff,omitzero"`
	Keep   string    `json:"keep,omitempty"`
	// Restored, Months and Years are the arguments of BackupState.Pinned. They require
	// FormatInPlace, as do the next three fields.
	Restored string `json:"restored,omitempty"`
	Months   int    `json:"months,omitempty"`
	Years    int    `json:"years,omitempty"`
	// MayOnlyCheck lets a verification that has no room check the repository's files instead.
	MayOnlyCheck bool `json:"mayOnlyCheck,omitempty"`
	// InPlace and Consent are those of CopyArgs, for the copy of a restore.
	InPlace bool    `json:"inPlace,omitempty"`
	Consent Consent `json:"consent,omitempty"`
	// Restore is the Restore.ID to which the step belongs, and Target its target.
	Restore uint64        `json:"restore,omitempty"`
	Target  RestoreTarget `json:"target,omitzero"`
	// Bootstrap reports that the restore creates the cluster's first database.
	Bootstrap bool `json:"bootstrap,omitempty"`
}

// BackupResult is the result of a backup or restore step.
type BackupResult struct {
	// Catalog is the repository's content afterwards. It is moved to BackupState when the outcome
	// is committed.
	Catalog *Catalog `json:"catalog,omitempty"`
	// Backup is the ID of the backup that was created, or that was to be verified or restored.
	Backup string `json:"backup,omitempty"`
	// Restored is what a verification or restore reached.
	Restored *RestorePoint `json:"restored,omitempty"`
	// Checked reports that a verification has checked the backup's files without restoring them.
	Checked bool `json:"checked,omitempty"`
	// Damaged reports that the step failed because the backup is unusable. Invalid reports that its
	// arguments were wrong or, for OpBackupPrepare, that another cluster owns the repository. A
	// retry helps in neither case.
	Damaged bool `json:"damaged,omitempty"`
	Invalid bool `json:"invalid,omitempty"`
	// Partial reports that the failed step has left incomplete data in the running database.
	Partial bool `json:"partial,omitempty"`
	// HadTLS reports that the cluster whose backup a bootstrap has restored had
	// database.tls.managed. It requires FormatDefaultTLS.
	HadTLS bool `json:"hadTLS,omitempty"`
	// ReplacedBy is the ID of the standby cluster that took the repository from this cluster when
	// it was promoted. It requires FormatOperations.
	ReplacedBy string `json:"replacedBy,omitempty"`
}

// BackupProgress is the progress of a running backup or restore step.
type BackupProgress struct {
	Step uint64 `json:"step"`
	Work Work   `json:"work"`
}

// FormatProofs is the first state format that has BackupState.NeedsProof.
const FormatProofs = 5

// FormatRonDB is the first state format that treats RonDB like NDB: its backups need no proof, and
// a new cluster gets Topology.TLS.
const FormatRonDB = 8

// BackupState is what the cluster remembers of one repository. It outlasts the step history, and
// starts afresh when the repository changes. Its times are those of the leader.
type BackupState struct {
	// Repository is the result of Repository.String, and Since when the cluster began to use it.
	Repository string    `json:"repository"`
	Since      time.Time `json:"since"`
	// Archiving reports that the database's Target has ParameterArchive.
	Archiving bool `json:"archiving,omitempty"`
	// NeedsProof reports that the engine's backups have never been tested with the real database,
	// so that only a verification in this cluster shows that they can be restored. From FormatRonDB
	// on, the next desired state clears it.
	NeedsProof bool `json:"needsProof,omitempty"`
	// Catalog is the newest part of the repository's content, as read at Listed.
	Catalog Catalog   `json:"catalog,omitzero"`
	Listed  time.Time `json:"listed,omitzero"`
	// Prepare, Create, Verify and Expire record the attempts of the four recurring operations.
	Prepare BackupAttempts `json:"prepare,omitzero"`
	Create  BackupAttempts `json:"create,omitzero"`
	Verify  BackupAttempts `json:"verify,omitzero"`
	Expire  BackupAttempts `json:"expire,omitzero"`
	// PreparedEpoch is the epoch in which the last successful OpBackupPrepare began.
	PreparedEpoch uint64 `json:"preparedEpoch,omitempty"`
	// Full is when the last successful full backup began.
	Full time.Time `json:"full,omitzero"`
	// FullFrom is nonzero while a full backup is required. Only a step from this ID on satisfies
	// it.
	FullFrom uint64 `json:"fullFrom,omitempty"`
	// Verified is the last successful verification.
	Verified *Verification `json:"verified,omitempty"`
	// Checked is the last verification if it had no room for a restore, and only checked the
	// backup's files. It requires FormatInPlace.
	Checked *Verification `json:"checked,omitempty"`
	// Damaged are the IDs of the listed backups in whose data or WAL a verification found damage.
	Damaged []string `json:"damaged,omitempty"`
	// DamagedOn is the node that took the last of those backups, if that is known. It requires
	// FormatOperations.
	DamagedOn NodeID `json:"damagedOn,omitempty"`
	// ReclaimFrom is the Owner of a RequestReclaimBackups that has yet to succeed.
	ReclaimFrom string `json:"reclaimFrom,omitempty"`
	// TakeOver is set from a standby cluster's promotion until it owns the repository. For the
	// second repository it is set after a disaster recovery instead, and the owner must be down.
	TakeOver bool `json:"takeOver,omitempty"`
	// CheckOwnerFrom applies after a forced promotion. From this time on, a TakeOver requires that
	// the previous owner's heartbeat has stopped. It requires FormatOperations.
	CheckOwnerFrom time.Time `json:"checkOwnerFrom,omitzero"`
	// Leftovers are the nodes that may still have the files of an abandoned restore or
	// verification. The first entry of State.BackupSets records them for both repositories.
	Leftovers []NodeID `json:"leftovers,omitempty"`
}

// Unproven reports whether the backups need a verification that has yet to succeed.
func (b *BackupState) Unproven() bool { return b.NeedsProof && b.Verified == nil }

// Suspect reports whether a restore from the backup at index i of the catalog may fail, because it
// shares a full backup with a damaged one.
func (b *BackupState) Suspect(i int) bool {
	all := b.Catalog.Backups
	for i > 0 && all[i].Incremental {
		i--
	}
	for first := i; i >= 0 && i < len(all) && (i == first || all[i].Incremental); i++ {
		if slices.Contains(b.Damaged, all[i].ID) {
			return true
		}
	}
	return false
}

// SoundBackups returns the backups of the catalog that are not Suspect.
func (b *BackupState) SoundBackups() (sound []Backup) {
	for i, backup := range b.Catalog.Backups {
		if !b.Suspect(i) {
			sound = append(sound, backup)
		}
	}
	return sound
}

// HasOwned reports whether the cluster has claimed the repository, by a successful OpBackupPrepare,
// since it began to use the repository or was last promoted.
func (b *BackupState) HasOwned() bool { return b.Prepare.Step > 0 && !b.Prepare.Began.Before(b.Since) }

// Attempts returns the record of a recurring operation, or nil for any other.
func (b *BackupState) Attempts(op Op) *BackupAttempts {
	switch op {
	case OpBackupPrepare:
		return &b.Prepare
	case OpBackupCreate:
		return &b.Create
	case OpBackupVerify:
		return &b.Verify
	case OpBackupExpire:
		return &b.Expire
	}
	return nil
}

// BackupAttempts records the attempts of one recurring operation.
type BackupAttempts struct {
	// Step is the ID of the last successful step, and Began when that step was committed.
	Step  uint64    `json:"step,omitempty"`
	Began time.Time `json:"began,omitzero"`
	// Requested is the lowest step ID that satisfies the latest request, or zero.
	Requested uint64 `json:"requested,omitempty"`
	// Failures counts the failures since the last success or request. The last one ended at Failed,
	// on Node, with Error.
	Failures int       `json:"failures,omitempty"`
	Failed   time.Time `json:"failed,omitzero"`
	Node     NodeID    `json:"node,omitempty"`
	Error    string    `json:"error,omitempty"`
}

// Verification is a successful test restore.
type Verification struct {
	RestorePoint
	// Node is the name of the node on which it ran.
	Node string    `json:"node"`
	At   time.Time `json:"at"`
	Took Duration  `json:"took"`
}

// RestorePhase is the current phase of a restore.
type RestorePhase string

// The phases of a restore, in order. It can be cancelled before RestoreActivating.
const (
	RestorePreparing  RestorePhase = "preparing"  // the WAL is being archived and a node chosen
	RestoreCopying    RestorePhase = "copying"    // the node restores beside its data
	RestoreReady      RestorePhase = "ready"      // the copy has reached the target
	RestoreFencing    RestorePhase = "fencing"    // the primary's writes are being stopped
	RestoreActivating RestorePhase = "activating" // committed; the copy replaces the node's data
	RestoreStarting   RestorePhase = "starting"   // the restored database is being started and promoted
	RestoreComplete   RestorePhase = "complete"
	RestoreFailed     RestorePhase = "failed" // also if it was cancelled
)

// Restore is a restore of the whole cluster from its repository.
type Restore struct {
	// ID is unique in the cluster.
	ID     uint64        `json:"id"`
	Target RestoreTarget `json:"target,omitzero"`
	By     string        `json:"by"`
	Began  time.Time     `json:"began"`
	// Second reports that the restore reads the second repository. It requires FormatOperations.
	Second bool `json:"second,omitempty"`
	// Bootstrap reports that the restore creates the cluster's first database.
	Bootstrap bool         `json:"bootstrap,omitempty"`
	Phase     RestorePhase `json:"phase"`
	// Since is when the phase began, and FirstStep the lowest step ID that can belong to it.
	Since     time.Time `json:"since"`
	FirstStep uint64    `json:"firstStep"`
	// Node restores the copy of service Slot. Pinned is the node that the operator chose, if any.
	Node   NodeID `json:"node,omitempty"`
	Slot   string `json:"slot,omitempty"`
	Pinned NodeID `json:"pinned,omitempty"`
	// Overwritten is the replica that gives up its data for the copy, because no node has room for
	// a second one. It stays set between attempts. Consent is that of the request. Both require
	// FormatInPlace.
	Overwritten NodeID  `json:"overwritten,omitempty"`
	Consent     Consent `json:"consent,omitempty"`
	// Failures counts the failed attempts to make the copy. Failed is the node of the last one.
	Failures int    `json:"failures,omitempty"`
	Failed   NodeID `json:"failed,omitempty"`
	// Restored is what the copy contains, once it is ready.
	Restored *RestorePoint `json:"restored,omitempty"`
	// Reason is why the restore, or its last attempt to make the copy, failed.
	Reason string `json:"reason,omitempty"`
	// Interruptions counts the interrupted copies that Failures omits. It requires FormatInPlace.
	Interruptions int `json:"interruptions,omitempty"`
}

// Open reports whether r is in progress. r may be nil.
func (r *Restore) Open() bool {
	return r != nil && r.Phase != RestoreComplete && r.Phase != RestoreFailed
}

// In reports whether r is in the given phase. r may be nil.
func (r *Restore) In(phase RestorePhase) bool { return r != nil && r.Phase == phase }

// Committed reports whether r is in progress and can no longer be cancelled. r may be nil.
func (r *Restore) Committed() bool { return r.In(RestoreActivating) || r.In(RestoreStarting) }

// IsOverwriting reports whether r is making its copy in place of a node's data. r may be nil.
func (r *Restore) IsOverwriting(id NodeID) bool {
	return r.Open() && !r.Committed() && id != "" && r.Overwritten == id
}

// BlocksWrites reports whether r is replacing the primary. r may be nil.
func (r *Restore) BlocksWrites() bool { return r.In(RestoreFencing) || r.Committed() }

// AwaitsBootstrap reports whether a new cluster with roles has yet to restore the backup named in
// backups.bootstrap. That restore needs running servers, so State.Initialised is already true.
func (s State) AwaitsBootstrap() bool {
	return s.Blank && s.Accepted != nil && s.Accepted.Document.Backups != nil &&
		s.Accepted.Document.Backups.Bootstrap != nil
}

// PartlyRestoredText explains State.PartlyRestored to an operator.
const PartlyRestoredText = "an interrupted restore may have left incomplete tables, so backups are suspended " +
	"and health checks fail; end any single user mode, drop the tables and restore again, or keep them " +
	"with `ferryman restore --cancel`"

// AwaitsReclone reports whether a committed restore has made a node's data obsolete. Stopping its
// database then costs no availability.
func (s State) AwaitsReclone(id NodeID) bool {
	return s.Restore.Committed() && id != s.Restore.Node && s.IsSuperseded(id)
}

// BackupNode returns the node that took a backup, or "" if the step history no longer shows that.
func (s State) BackupNode(second bool, id string) NodeID {
	for _, st := range s.Steps {
		if st.Op == OpBackupCreate && st.OnSecond() == second && st.Outcome.Done() &&
			st.Outcome.Result.Backup != nil && st.Outcome.Result.Backup.Backup == id {
			return st.Node
		}
	}
	return ""
}
