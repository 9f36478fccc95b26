package assess

import (
	"fmt"
	"slices"
	"time"

	"ferryman/model"
)

// Backups is BackupStatusOf the first repository.
func Backups(r model.Report) *model.BackupStatus { return BackupsOf(r, false) }

// BackupsOf returns the summary of the first or the second repository, or nil if the cluster
// does not write to it.
func BackupsOf(r model.Report, second bool) *model.BackupStatus {
	set := r.State.BackupSet(second)
	if set == nil || !set.Writable {
		return nil
	}
	policy, b := set.Policy, set.BackupState
	out := &model.BackupStatus{
		Repository: b.Repository, Last: b.Catalog.Newest(), Next: b.Since, Failing: b.Create.Error != "",
		PointInTime: len(b.Catalog.Ranges) > 0, Ranges: slices.Clone(b.Catalog.Ranges), Verified: b.Verified,
		Archive: r.View.ArchiveOf(r.State, second), Second: second, Unproven: b.Unproven(), Checked: b.Checked,
	}
	if !b.Create.Began.IsZero() {
		out.Next = policy.NextAfter(b.Create.Began, policy.Every)
	}
	grace := max(minBackupGrace, policy.Every.Std()/4)
	if out.Last != nil {
		grace = max(grace, 2*out.Last.Ended.Sub(out.Last.Began))
	}
	out.Overdue = r.Time.Sub(out.Next) > grace
	switch a := out.Archive; {
	case !out.PointInTime && out.Last != nil:
		if sound := b.SoundBackups(); len(sound) > 0 {
			out.Ranges = []model.RestoreRange{{From: sound[0].Ended, To: sound[len(sound)-1].Ended}}
		}
	case out.PointInTime && a != nil && b.ContinuedBy(a, r.State.BackupEpoch()):
		if newest := &out.Ranges[len(out.Ranges)-1]; a.Through.After(newest.To) {
			newest.Extend(a.Through, a.End)
		}
	case out.PointInTime && b.Catalog.Gap == "":
		out.EndUnknown = a == nil || b.PreparedEpoch != r.State.BackupEpoch()
	}
	if out.PointInTime && len(b.Damaged) > 0 {
		out.Ranges = withoutSuspectTimes(b, out.Ranges)
	}
	if out.Last != nil {
		out.Gap = b.Catalog.Gap
	}
	// Report dropped WAL directly: the catalog is not updated while the repository is unreachable.
	if a := out.Archive; a != nil && out.Last != nil && a.Dropped.After(b.Create.Began) {
		out.Gap = "WAL was discarded without reaching the repository, most recently at " +
			model.FormatRestoreTime(a.Dropped.Truncate(time.Second))
	}
	out.Problems = describeProblems(out, set, r.Time)
	return out
}

// withoutSuspectTimes removes the times that would be restored from a suspect backup.
func withoutSuspectTimes(b *model.BackupState, ranges []model.RestoreRange) (kept []model.RestoreRange) {
	for _, r := range ranges {
		sound := true
		for i, backup := range b.Catalog.Backups {
			if backup.Ended.After(r.To) || b.Suspect(i) != sound {
				continue
			}
			// This backup switches between sound and suspect times. Before r, that needs no split.
			if sound = !sound; !backup.Ended.After(r.From) {
				continue
			}
			if sound {
				// Ended is rounded down to a second, so start up to a second later.
				r.From, r.Start = backup.Ended.Add(min(time.Second, r.To.Sub(backup.Ended))), backup.End
			} else {
				kept = append(kept, model.RestoreRange{From: r.From, To: backup.Ended, Start: r.Start, End: backup.End})
			}
		}
		if sound {
			kept = append(kept, r)
		}
	}
	return kept
}

// keepsExpired reports whether only the lack of a proof keeps backups beyond the retention period.
func keepsExpired(b *model.BackupSet, now time.Time) bool {
	newest, cutoff := b.Catalog.Newest(), now.Add(-b.Policy.Retention.Std())
	if _, ok := b.ToKeep(); ok || !b.Unproven() && b.Checked == nil || newest == nil {
		return false
	}
	// The ages of the omitted backups are unknown.
	return b.Catalog.Expired(cutoff, newest.ID) > 0 || b.Catalog.Omitted > 0 && b.Since.Before(cutoff)
}

func describeProblems(s *model.BackupStatus, b *model.BackupSet, now time.Time) (problems []string) {
	add := func(format string, args ...any) {
		if s.Second {
			format = "second repository: " + format
		}
		problems = append(problems, fmt.Sprintf(format, args...))
	}
	if s.Overdue {
		add("a backup has been due since %s", model.FormatRestoreTime(s.Next.Truncate(time.Second)))
	}
	for _, op := range []struct{ what, err string }{
		{"the backup repository cannot be used", b.Prepare.Error},
		{"the last backup failed", b.Create.Error},
		{"the last backup verification failed", b.Verify.Error},
		{"old backups could not be removed", b.Expire.Error},
	} {
		if op.err != "" {
			add("%s: %s", op.what, model.Brief(op.err))
		}
	}
	if keepsExpired(b, now) && b.Checked != nil {
		add("the repository keeps growing (%d backups), because no backup has ever been restored; make room for a "+
			"verification, or set backups.expireUnproven", len(b.Catalog.Backups)+b.Catalog.Omitted)
	} else if keepsExpired(b, now) {
		add("the repository keeps growing (%d backups), because unproven backups do not expire; run `%s`",
			len(b.Catalog.Backups)+b.Catalog.Omitted, b.VerifyCommand())
	}
	if s.Gap != "" {
		add("recent changes cannot be restored until the next backup: %s", s.Gap)
	}
	switch a := s.Archive; {
	case a == nil || a.Error == "":
	case a.Pending == 0:
		add("archiving is failing: %s", model.Brief(a.Error))
	case a.FullIn > 0 && !s.Second: // the second repository's WAL is dropped before the disk fills
		add("WAL archiving is failing (%s of WAL waiting, disk space for about %s more): %s",
			a.Pending.Human(), model.Period(max(time.Minute, a.FullIn.Std().Round(time.Minute))), model.Brief(a.Error))
	default:
		add("archiving is failing (%s waiting): %s", a.Pending.Human(), model.Brief(a.Error))
	}
	return problems
}

const minBackupGrace = 10 * time.Minute
