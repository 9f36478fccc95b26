package model

import (
	"cmp"
	"maps"
	"slices"
	"time"
)

// BackupStatus summarizes a cluster's backups for operators and monitoring.
type BackupStatus struct {
	// Repository is the repository's location and name.
	Repository string `json:"repository"`
	// Second reports that it is the second repository.
	Second bool `json:"second,omitempty"`
	// Last is the newest backup, or nil.
	Last *Backup `json:"last,omitempty"`
	// Next is when the next backup is due. Overdue reports that it should have finished by now.
	Next    time.Time `json:"next"`
	Overdue bool      `json:"overdue,omitempty"`
	// Failing reports that the last attempt to take a backup failed.
	Failing bool `json:"failing,omitempty"`
	// PointInTime reports that every moment in Ranges can be restored. Otherwise only the backups
	// can, and Ranges has one element, from the oldest sound backup to the newest.
	PointInTime bool           `json:"pointInTime,omitempty"`
	Ranges      []RestoreRange `json:"ranges,omitempty"`
	// EndUnknown reports that the newest range may end later than it says, because the primary is
	// down or has changed since the repository was read.
	EndUnknown bool `json:"endUnknown,omitempty"`
	// Gap is why recent changes cannot be restored until the next backup, or empty.
	Gap string `json:"gap,omitempty"`
	// Verified is the last successful test restore, or nil.
	Verified *Verification `json:"verified,omitempty"`
	// Checked is the last verification if it had no room for a restore, and only checked the
	// backup's files.
	Checked *Verification `json:"checked,omitempty"`
	// Unproven reports that nothing shows yet that this engine's backups can be restored.
	Unproven bool `json:"unproven,omitempty"`
	// Archive is the archiving status of the primary or of a standby cluster, or nil.
	Archive *ArchiveStatus `json:"archive,omitempty"`
	// Problems are messages for the operator.
	Problems []string `json:"problems,omitempty"`
}

// Archive is ArchiveOf the first repository.
func (v View) Archive(s State) *ArchiveStatus { return v.ArchiveOf(s, false) }

// ArchiveOf returns the primary's archiving status for the first or the second repository, or nil
// if it is unknown. In a standby cluster every node archives the same WAL, so the best status
// counts.
func (v View) ArchiveOf(s State, second bool) (best *ArchiveStatus) {
	if second && s.Standby != nil {
		for _, id := range slices.Sorted(maps.Keys(v.Nodes)) {
			for _, svc := range v.Nodes[id].Status.Services {
				if a := svc.Instance.SecondArchive; a != nil && v.Nodes[id].Reachable && a.isBetterThan(best) {
					best = a
				}
			}
		}
		return best
	}
	n := v.Nodes[s.Primary.Node]
	switch svc, ok := n.Status.Service(s.Primary.Slot); {
	case !ok || !n.Reachable:
		return nil
	case second:
		return svc.Instance.SecondArchive
	default:
		return svc.Instance.Archive
	}
}

// isBetterThan reports whether a has archived more WAL than other. In a tie a status with an error
// wins, because a node that receives no WAL reports no error even if archiving is broken.
func (a *ArchiveStatus) isBetterThan(other *ArchiveStatus) bool {
	return other == nil || cmp.Or(cmp.Compare(a.End.Position, other.End.Position),
		cmp.Compare(a.Error, other.Error), a.Through.Compare(other.Through)) > 0
}

// ContinuedBy reports whether the WAL that is archived in an epoch extends the catalog's newest
// range. After a change of the primary, that is unknown until the catalog has been read again.
func (b *BackupState) ContinuedBy(a *ArchiveStatus, epoch uint64) bool {
	return b.Catalog.Gap == "" && b.PreparedEpoch == epoch && !a.Dropped.After(b.Create.Began)
}
