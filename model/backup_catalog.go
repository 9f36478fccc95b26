package model

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"
	"unicode/utf8"
)

// BackupTraits describe what an engine's backups can do.
type BackupTraits struct {
	// Incremental reports that a backup can build on the previous one.
	Incremental bool `json:"incremental,omitempty"`
	// PointInTime reports that the WAL is archived, so that a restore can end between backups.
	PointInTime bool `json:"pointInTime,omitempty"`
	// PrimaryOnly reports that a replica cannot create a backup.
	PrimaryOnly bool `json:"primaryOnly,omitempty"`
	// NotDuringUpgrade reports that no backup may run while the nodes have different versions.
	NotDuringUpgrade bool `json:"notDuringUpgrade,omitempty"`
	// NeedsEmpty reports that a restore never replaces data, and so needs a cluster without any.
	NeedsEmpty bool `json:"needsEmpty,omitempty"`
	// Delta reports that clones and restores can overwrite a node's data, and that a backup can be
	// checked without being restored.
	Delta bool `json:"delta,omitempty"`
	// WALDirectory is the last element of the Disk.Path of a file system that holds only WAL, and
	// so does not limit the size of restored data.
	WALDirectory string `json:"walDirectory,omitempty"`
}

// Backup is a complete backup in a repository.
type Backup struct {
	// ID is the name by which the engine's own tools know the backup.
	ID string `json:"id"`
	// Incremental reports that a restore also needs the earlier backups, back to the last full one.
	Incremental bool      `json:"incremental,omitempty"`
	Began       time.Time `json:"began"`
	Ended       time.Time `json:"ended"`
	// End is the position that a restore of this backup alone reaches.
	End Place `json:"end,omitzero"`
	// Version is the database's version.
	Version string `json:"version,omitempty"`
	// Size is the size of the restored data, and Stored what the backup adds to the repository.
	Size   Bytes `json:"size,omitempty"`
	Stored Bytes `json:"stored,omitempty"`
}

// RestoreRange is a period in which every moment can be restored.
type RestoreRange struct {
	From time.Time `json:"from"`
	To   time.Time `json:"to"`
	// Start and End are the positions at From and To.
	Start Place `json:"start,omitzero"`
	End   Place `json:"end,omitzero"`
}

// Extend makes the range end at a later time. A range of a single moment is a backup's end, rounded
// down to a second. Extend moves its start to the next second, by which the backup had surely
// ended.
func (r *RestoreRange) Extend(to time.Time, end Place) {
	if next := r.From.Truncate(time.Second).Add(time.Second); r.From.Equal(r.To) {
		r.From = slices.MinFunc([]time.Time{next, to}, time.Time.Compare)
	}
	r.To, r.End = to, end
}

// Catalog is the content of a repository.
type Catalog struct {
	// Backups are ordered by Ended, oldest first.
	Backups []Backup `json:"backups,omitempty"`
	// Ranges are ordered by time and do not overlap. Only engines with PointInTime have any.
	Ranges []RestoreRange `json:"ranges,omitempty"`
	// Gap is why the newest backup cannot be rolled forward to the running database, such as
	// missing WAL. A gap triggers a new backup. Without one, the newest range grows as WAL is
	// archived.
	Gap string `json:"gap,omitempty"`
	// Omitted counts the older backups that Trimmed has left out.
	Omitted int `json:"omitted,omitempty"`
}

// Limits on the Catalog in the replicated state.
const (
	MaxCatalogBackups = 100
	MaxCatalogRanges  = 32
)

// Trimmed returns the newest part of c, which is small enough for the replicated state.
func (c Catalog) Trimmed() Catalog {
	omit := max(0, len(c.Backups)-MaxCatalogBackups)
	c.Backups, c.Omitted = c.Backups[omit:], c.Omitted+omit
	c.Ranges = c.Ranges[max(0, len(c.Ranges)-MaxCatalogRanges):]
	return c
}

// Newest returns the newest backup, or nil.
func (c Catalog) Newest() *Backup {
	if len(c.Backups) == 0 {
		return nil
	}
	return &c.Backups[len(c.Backups)-1]
}

// Index returns the position in Backups of the backup with that ID, or -1.
func (c Catalog) Index(id string) int {
	return slices.IndexFunc(c.Backups, func(b Backup) bool { return b.ID == id })
}

// From returns c without the backups that began before the second of t.
func (c Catalog) From(t time.Time) Catalog {
	began := func(b Backup) bool { return b.Began.Before(t.Truncate(time.Second)) }
	if all := c.Backups; slices.ContainsFunc(all, began) {
		c.Backups, c.Omitted = slices.DeleteFunc(slices.Clone(all), began), 0
	}
	return c
}

// Expired returns the number of oldest backups that are not needed to restore any moment since
// cutoff. It keeps the backup named keep and all later ones; if keep is not listed, it keeps all.
func (c Catalog) Expired(cutoff time.Time, keep string) int {
	for i := c.Index(keep); i > 0; i-- {
		if b := c.Backups[i]; !b.Incremental && !b.Ended.After(cutoff) {
			return i
		}
	}
	return 0
}

// Pinned returns the IDs of the backups that stay although they have expired: last, and the first
// sound full backup of each of the newest months and years that have one.
func (b *BackupState) Pinned(last string, months, years int) (ids []string) {
	first := func(periods int, layout string) {
		var found []Backup
		for i, backup := range b.Catalog.Backups {
			begins := len(found) == 0 || found[len(found)-1].Ended.UTC().Format(layout) != backup.Ended.UTC().Format(layout)
			if begins && !backup.Incremental && !b.Suspect(i) {
				found = append(found, backup)
			}
		}
		for _, backup := range found[max(0, len(found)-periods):] {
			ids = append(ids, backup.ID)
		}
	}
	first(months, "2006-01")
	first(years, "2006")
	for i := b.Catalog.Index(last); i >= 0; i-- { // with the backups that it builds on
		if ids = append(ids, b.Catalog.Backups[i].ID); !b.Catalog.Backups[i].Incremental {
			break
		}
	}
	return ids
}

// Expiry returns the backups that an OpBackupExpire with args removes, and the index of the backup
// from which all are kept.
func (b *BackupState) Expiry(args BackupArgs) (expired []Backup, kept int) {
	all := b.Catalog.Backups
	if len(all) == 0 {
		return nil, 0
	}
	kept = b.Catalog.Expired(args.Cutoff, cmp.Or(args.Keep, all[len(all)-1].ID))
	// A restore to a time after a damaged backup needs the preceding backup.
	for kept > 0 && (b.Suspect(kept) || all[kept].Incremental) {
		kept--
	}
	pinned := b.Pinned(args.Restored, args.Months, args.Years)
	return slices.DeleteFunc(slices.Clone(all[:kept]), func(backup Backup) bool { return slices.Contains(pinned, backup.ID) }), kept
}

// RestoreTarget is the point to restore. Apart from FromBackup, at most one field is set; none
// means the latest point.
type RestoreTarget struct {
	Time     time.Time `json:"time,omitzero"`
	Position uint64    `json:"position,omitempty"`
	// Backup means the end of the backup with this ID.
	Backup string `json:"backup,omitempty"`

	// The remaining fields require FormatOperations and an engine with PointInTime.

	// RestorePoint is a name that was given to pg_create_restore_point.
	RestorePoint string `json:"restorePoint,omitempty"`
	// BeforeXID and AfterXID mean the moment just before or after that transaction's commit.
	BeforeXID uint64 `json:"beforeXid,omitempty"`
	AfterXID  uint64 `json:"afterXid,omitempty"`
	// FromBackup is the ID of the backup to start from, instead of the last one before the target.
	FromBackup string `json:"fromBackup,omitempty"`
}

// NeedsSearch reports whether locating t requires a search of the archived WAL.
func (t RestoreTarget) NeedsSearch() bool {
	return t.RestorePoint != "" || t.BeforeXID != 0 || t.AfterXID != 0
}

// IsExtended reports whether t has a field that an older agent would ignore.
func (t RestoreTarget) IsExtended() bool { return t.NeedsSearch() || t.FromBackup != "" }

// IsLatest reports whether t means the latest point.
func (t RestoreTarget) IsLatest() bool { return t == RestoreTarget{FromBackup: t.FromBackup} }

// Check returns why t cannot be a target for an engine with or without pointInTime, or nil. The
// error wraps ErrInvalid.
func (t RestoreTarget) Check(pointInTime bool) error {
	const maxName = 63
	set := []bool{!t.Time.IsZero(), t.Position != 0, t.Backup != "", t.RestorePoint != "", t.BeforeXID != 0, t.AfterXID != 0}
	var why string
	switch name := t.RestorePoint; {
	case slices.Contains(set[slices.Index(set, true)+1:], true):
		why = "a restore has a single target; keep only one"
	case t.IsExtended() && !pointInTime:
		why = "this engine has no WAL archive, so it cannot restore to a restore point or a transaction, " +
			"or replay changes onto a chosen backup; specify a time or a backup as the target"
	case t.Backup != "" && t.FromBackup != "":
		why = "a restore to the end of a backup cannot start from a chosen backup; keep only one"
	case len(name) > maxName || !utf8.ValidString(name) || strings.ContainsRune(name, 0):
		why = fmt.Sprintf("the name of a restore point is text of at most %d bytes", maxName)
	default:
		return nil
	}
	return fmt.Errorf("%w: %s", ErrInvalid, why)
}

// String describes the target, to follow "restore to".
func (t RestoreTarget) String() string {
	switch from := t.FromBackup; {
	case from != "":
		t.FromBackup = ""
		return t.String() + " from backup " + from
	case !t.Time.IsZero():
		return FormatRestoreTime(t.Time)
	case t.Position != 0:
		return fmt.Sprintf("LSN %X/%X", t.Position>>32, uint32(t.Position))
	case t.Backup != "":
		return "the end of backup " + t.Backup
	case t.RestorePoint != "":
		return fmt.Sprintf("restore point %q", t.RestorePoint)
	case t.BeforeXID != 0:
		return fmt.Sprintf("just before the commit of transaction %d", t.BeforeXID)
	case t.AfterXID != 0:
		return fmt.Sprintf("just after the commit of transaction %d", t.AfterXID)
	}
	return "the latest restorable point"
}

func FormatRestoreTime(t time.Time) string { return t.UTC().Format("2006-01-02 15:04:05.999999 UTC") }

// Base returns the backup from which a restore to t starts. Without pointInTime, a time selects the
// last backup that ended by then. The result is zero if only a search of the WAL can determine it.
// The error wraps ErrInvalid and says what can be restored instead.
func (c Catalog) Base(t RestoreTarget, pointInTime bool) (Backup, error) {
	usable := func(b Backup) bool { return t.Time.IsZero() || !b.Ended.After(t.Time) }
	switch err := t.Check(pointInTime); {
	case err != nil:
		return Backup{}, err
	case len(c.Backups) == 0:
		return Backup{}, fmt.Errorf("%w: the repository has no backup", ErrInvalid)
	case t.FromBackup != "":
		return c.chosenBase(t)
	case t.NeedsSearch():
		return Backup{}, nil
	case t.Backup != "":
		usable = func(b Backup) bool { return b.ID == t.Backup }
	case t.Position != 0 && !pointInTime:
		return Backup{}, fmt.Errorf("%w: this engine cannot restore to a position (such as an LSN); specify "+
			"a time or a backup", ErrInvalid)
	case pointInTime && (t.Position != 0 || !t.Time.IsZero()):
		r, err := c.rangeOf(t)
		if err != nil {
			return Backup{}, err
		}
		if t.Position != 0 {
			usable = func(b Backup) bool { return !b.Ended.After(r.To) && b.End.Position <= t.Position }
		}
	}
	for _, b := range slices.Backward(c.Backups) {
		if usable(b) {
			return b, nil
		}
	}
	if t.Backup != "" {
		return Backup{}, fmt.Errorf("%w: the repository has no backup %q; see `ferryman backups list`", ErrInvalid, t.Backup)
	}
	return Backup{}, fmt.Errorf("%w: cannot restore to %s: the oldest backup ended at %s",
		ErrInvalid, t, FormatRestoreTime(c.Backups[0].Ended))
}

// chosenBase returns t.FromBackup, unless that backup ended after the target.
func (c Catalog) chosenBase(t RestoreTarget) (Backup, error) {
	chosen, err := c.Base(RestoreTarget{Backup: t.FromBackup}, true)
	if t.FromBackup = ""; err != nil || t.NeedsSearch() {
		return chosen, err
	}
	last, err := c.Base(t, true)
	if err == nil && c.Index(chosen.ID) > c.Index(last.ID) {
		err = fmt.Errorf("%w: cannot restore to %s from backup %s, which ended later; the last backup before "+
			"the target is %s", ErrInvalid, t, chosen.ID, last.ID)
	}
	if err != nil {
		return Backup{}, err
	}
	return chosen, nil
}

// CheckSound fails if the backup with that ID is damaged, and suggests an earlier one. Without a
// WAL archive an earlier backup restores older data, so only the operator may choose it.
func (c Catalog) CheckSound(id string, damaged []string) error {
	if !slices.Contains(damaged, id) {
		return nil
	}
	remedy := "there is no earlier sound one; name it as the target to try it anyway"
	for _, b := range c.Backups[:max(c.Index(id), 0)] {
		if !slices.Contains(damaged, b.ID) {
			remedy = "name the earlier backup " + b.ID + " as the target, or this one to try it anyway"
		}
	}
	return fmt.Errorf("%w: backup %s was found damaged; %s", ErrInvalid, id, remedy)
}

// EndsBefore reports whether the time or position of t lies after the end of the newest range.
func (c Catalog) EndsBefore(t RestoreTarget) bool {
	n := len(c.Ranges)
	return n > 0 && (t.Time.After(c.Ranges[n-1].To) || t.Position > c.Ranges[n-1].End.Position)
}

// rangeOf returns the one range that contains the time or position of t.
func (c Catalog) rangeOf(t RestoreTarget) (RestoreRange, error) {
	found := slices.DeleteFunc(slices.Clone(c.Ranges), func(r RestoreRange) bool {
		if t.Position != 0 {
			return t.Position < r.Start.Position || t.Position > r.End.Position
		}
		return t.Time.Before(r.From) || t.Time.After(r.To)
	})
	next := slices.IndexFunc(c.Ranges, func(r RestoreRange) bool { return r.From.After(t.Time) })
	var why string
	switch {
	case len(found) == 1 || len(found) > 1 && t.Position == 0:
		return found[len(found)-1], nil
	case t.Position == 0 && next >= 0 && c.mayHaveEnded(t.Time, c.Ranges[next]):
		return c.Ranges[next], nil
	case len(found) > 1:
		why = "the database has reached this LSN more than once, on different timelines; specify a time instead"
	case t.Position != 0 || len(c.Ranges) == 0:
		why = "the restore target is outside the ranges that can be restored; see `ferryman backups list`"
	case next == 0:
		why = "the earliest restorable time is " + FormatRestoreTime(c.Ranges[0].From)
	case next < 0:
		why = "the latest restorable time is " + FormatRestoreTime(c.Ranges[len(c.Ranges)-1].To)
	default:
		why = fmt.Sprintf("the WAL archive has a gap from %s to %s, when WAL was lost, the cluster "+
			"was being restored, or a new tablespace had no backup",
			FormatRestoreTime(c.Ranges[next-1].To), FormatRestoreTime(c.Ranges[next].From))
	}
	return RestoreRange{}, fmt.Errorf("%w: cannot restore to %s: %s", ErrInvalid, t, why)
}

// mayHaveEnded reports whether the backup that starts r may have ended by t, a time just before r.
// Its end is known only to a second, and t was listed as restorable until Extend moved r's start.
func (c Catalog) mayHaveEnded(t time.Time, r RestoreRange) bool {
	return slices.ContainsFunc(c.Backups, func(b Backup) bool {
		return !b.Ended.After(t) && r.From.Sub(b.Ended) <= time.Second
	})
}

// ArchiveStatus says how far a primary has archived its WAL.
type ArchiveStatus struct {
	// Through is a time before which every commit is in the repository, and End is the position up
	// to which the WAL is there. Both are zero if unknown, and count dropped WAL as archived.
	Through time.Time `json:"through,omitzero"`
	End     Place     `json:"end,omitzero"`
	// Pending is the amount of WAL that is waiting to be archived.
	Pending Bytes `json:"pending,omitempty"`
	// Error is why archiving is failing. FullIn is the estimated time until the WAL fills the disk
	// or is dropped; zero if that is unknown.
	Error  string   `json:"error,omitempty"`
	FullIn Duration `json:"fullIn,omitempty"`
	// Dropped is when WAL was last discarded without being archived, which triggers a backup.
	Dropped time.Time `json:"dropped,omitzero"`
	// Altered is when the database last changed in a way that may need a new backup, as by CREATE
	// TABLESPACE. Such a change triggers a check of the repository.
	Altered time.Time `json:"altered,omitzero"`
}

// RestorePoint is what a restored copy contains.
type RestorePoint struct {
	// Backup is the ID of the backup from which the restore started.
	Backup string `json:"backup"`
	// End is the position that the restore reached, and Time the time of its last commit, if known.
	End  Place     `json:"end,omitzero"`
	Time time.Time `json:"time,omitzero"`
	// Needs is what a host must provide to clone the restored data, in the engine's own format: for
	// PostgreSQL, the tablespaces. It requires FormatHosts. See Instance.CheckedNeeds.
	Needs string `json:"needs,omitempty"`
	// Size is the size of the data once the WAL has been replayed, or 0 if the engine has not
	// measured it. It requires FormatConsents.
	Size Bytes `json:"size,omitempty"`
}

// String describes the restore point, to follow "restored from".
func (p RestorePoint) String() string {
	text := "backup " + p.Backup
	if p.End != (Place{}) {
		text += " to " + p.End.String()
	}
	if !p.Time.IsZero() {
		text += " (" + FormatRestoreTime(p.Time) + ")"
	}
	return text
}
