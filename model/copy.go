package model

import (
	"fmt"
	"slices"
	"time"
)

// FormatInPlace is the first state format in which a clone or a restore may overwrite a node's
// data, and in which a backup can be checked without being restored.
const FormatInPlace = 8

// CopyArgs let a clone use the backup repository, and say what it may do with the node's old data.
// They require FormatInPlace and BackupTraits.Delta.
type CopyArgs struct {
	// InPlace lets the clone overwrite the old data if a second copy does not fit. The engine must
	// still prove that they have no writes of their own, unless Consent covers that loss.
	InPlace bool `json:"inPlace,omitempty"`
	// AfterRestore reports that a restore has superseded the old data. They may be rewound, or
	// overwritten, once the repository or another node is known to have their writes.
	AfterRestore bool `json:"afterRestore,omitempty"`
	// Kept is how far the superseded data of another, unchanged node extend.
	Kept Place `json:"kept,omitzero"`
	// Consent is that of the operator's request, if there is one.
	Consent Consent `json:"consent,omitempty"`
	// Damaged is BackupState.Damaged.
	Damaged []string `json:"damaged,omitempty"`
}

// UnloggedRows begins the entry of Instance.Unreplicated for rows that no backup has.
const UnloggedRows = "the rows of unlogged tables"

// CopyRoom is the free space for a second copy of a database, less what its server needs.
type CopyRoom struct {
	// Beside is the space on the file systems of the data, apart from one that holds only WAL.
	Beside Bytes `json:"beside"`
	// InPlace is the space for a copy that replaces the node's data, or zero if that is unknown.
	InPlace Bytes `json:"inPlace,omitempty"`
	// Scratch is the space in a directory that only verifications use.
	Scratch Bytes `json:"scratch,omitempty"`
}

// Overwrites reports whether st may destroy the old data of its node.
func (st Step) Overwrites() bool {
	return st.Args.Copy != nil && st.Args.Copy.InPlace || st.Args.Backup != nil && st.Args.Backup.InPlace
}

// OverwriteConsent returns the costs that an operator has accepted for replacing a node's data.
func (s State) OverwriteConsent(id NodeID) Consent {
	if s.Restore.IsOverwriting(id) {
		return s.Restore.Consent
	}
	if r := s.NodeRequests[id]; r.Kind == RequestReinit {
		return r.Consent
	}
	if s.SupersededByRestore && s.IsSuperseded(id) && s.Restore != nil && s.Restore.Consent.Covers(CostUnreplicatedData) {
		return ConsentTo(CostUnreplicatedData) // a consent to lost writes concerned only the restoring node
	}
	return ""
}

// MayOverwrite reports whether no failover can depend on a write that only this node has confirmed.
func (s State) MayOverwrite(id NodeID) bool {
	return s.Format >= FormatInPlace && id != s.Primary.Node && (s.IsSuperseded(id) || s.Primary.SyncReplicas == 0 ||
		slices.Contains(s.Asynchronous, id) || s.OverwriteConsent(id).Covers(CostLostWrites))
}

// CopyMethod is how an operation gets a copy of the database.
type CopyMethod string

const (
	// CopyBeside makes a second copy, and leaves the node's data as they are.
	CopyBeside CopyMethod = "beside"
	// CopyInPlace overwrites a replica's data.
	CopyInPlace CopyMethod = "in-place"
	// CopyOnTemporaryHost makes a copy on a host that the provisioner creates for a verification.
	CopyOnTemporaryHost CopyMethod = "temporary-host"
	// CopyCheckOnly makes no copy; a verification then checks the files in the repository.
	CopyCheckOnly CopyMethod = "check-only"
	// CopyImpossible means that the operation would be refused for lack of space.
	CopyImpossible CopyMethod = "impossible"
)

// CopyPlan predicts how a clone, a restore or a verification would copy the database.
type CopyPlan struct {
	Method CopyMethod
	// Size is that of a second copy, or zero if it is unknown. Room is the space for one, or nil.
	Size Bytes
	Room *Bytes
	// Takes is a rough estimate, or zero.
	Takes time.Duration
}

// String describes the method, the space and the time.
func (p CopyPlan) String() string {
	s := map[CopyMethod]string{CopyBeside: "makes a second copy", CopyInPlace: "overwrites a replica's data",
		CopyOnTemporaryHost: "runs on a temporary host", CopyCheckOnly: "only checks the backup's files", CopyImpossible: "would fail"}[p.Method]
	switch {
	case p.Size == 0:
	case p.Room == nil:
		s += " of " + p.Size.Human()
	case p.Method == CopyBeside:
		s += fmt.Sprintf(" of %s, with space for %s", p.Size.Human(), p.Room.Human())
	default:
		s += fmt.Sprintf(", because a second copy needs %s and there is space for %s", p.Size.Human(), p.Room.Human())
	}
	if p.Takes > 0 && p.Method != CopyImpossible {
		s += fmt.Sprintf("; takes about %s", Roughly(p.Takes))
	}
	return s
}

// CopyTime estimates how long the restore of a backup of the given size takes, from the last test
// restore or else the last full backup. It returns zero if there is neither.
func (b *BackupState) CopyTime(size Bytes) time.Duration {
	scaled := func(took time.Duration, of Bytes) time.Duration {
		return time.Duration(float64(took) * float64(size) / float64(max(of, 1)))
	}
	if v := b.Verified; v != nil {
		// The time of a much smaller database is mostly that of starting its server.
		if i := b.Catalog.Index(v.Backup); i >= 0 && b.Catalog.Backups[i].Size > size/2 {
			return scaled(v.Took.Std(), b.Catalog.Backups[i].Size)
		}
	}
	for _, backup := range slices.Backward(b.Catalog.Backups) {
		if !backup.Incremental && backup.Size > 0 {
			return scaled(backup.Ended.Sub(backup.Began), backup.Size)
		}
	}
	return 0
}

// MaxInterruptions is how often a copy from a backup can be interrupted before that counts as a
// failure. The next attempt continues the copy, but the copy may also be what kills the agent.
const MaxInterruptions = 20
