//go:build e2e

package e2e

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"ferryman/model"
)

// This file chooses what the seeded test restores.

// seededTarget is a value of --to. The restored content must match some moment between from and to.
type seededTarget struct {
	text       string
	from, to   time.Time
	fromBackup string
}

const targetFormat = "2006-01-02 15:04:05.000000 UTC"

func atTime(at time.Time) seededTarget {
	at = at.Truncate(time.Microsecond)
	return seededTarget{text: at.UTC().Format(targetFormat), from: at, to: at}
}

func latestTarget() seededTarget {
	now := time.Now()
	return seededTarget{text: "latest", from: now, to: now}
}

func (t seededTarget) isTime() bool { return strings.HasSuffix(t.text, " UTC") }

func (t seededTarget) arguments() []string {
	if t.fromBackup != "" {
		return []string{"restore", "--to", t.text, "--from-backup", t.fromBackup}
	}
	return []string{"restore", "--to", t.text}
}

func (t seededTarget) String() string { return strings.Join(t.arguments()[2:], " ") }

// listedRanges rounds the ranges inward to the precision of a target.
func listedRanges(status *model.BackupStatus) (all []model.RestoreRange) {
	for _, r := range status.Ranges {
		r.From, r.To = r.From.Add(time.Microsecond-1).Truncate(time.Microsecond), r.To.Truncate(time.Microsecond)
		if !r.From.After(r.To) {
			all = append(all, r)
		}
	}
	return all
}

func isRestorable(status *model.BackupStatus, at time.Time) bool {
	return slices.ContainsFunc(status.Ranges, func(r model.RestoreRange) bool {
		return !at.Before(r.From) && !at.After(r.To)
	})
}

// pickTarget returns a random target that the cluster lists as restorable.
func (s seededStep) pickTarget(r model.Report) seededTarget {
	s.t.Helper()
	switch b := r.State.BackupSet(s.second); s.rng.IntN(8) {
	case 0:
		return latestTarget()
	case 1:
		i := s.rng.IntN(len(b.Catalog.Backups))
		if backup := b.Catalog.Backups[i]; backup.Began.After(s.restorableSince[s.second]) && !b.Suspect(i) &&
			!slices.Contains(s.drillBackups, backup.ID) {
			return seededTarget{text: backup.ID, from: backup.Began, to: backup.Ended.Add(time.Second)}
		}
	}
	return s.pickTime(s.status(r))
}

// pickTime returns a listed time. It prefers the ends of ranges, the moments around a change, and
// the recent past.
func (s seededStep) pickTime(status *model.BackupStatus) seededTarget {
	s.t.Helper()
	ranges := listedRanges(status)
	if len(ranges) == 0 {
		s.t.Fatalf("nothing can be restored: %s", asJSON(status))
	}
	var times []time.Time
	if s.rng.IntN(2) == 0 {
		for _, v := range s.history {
			times = append(times, v.Sent.Add(-time.Microsecond), v.Sent.Add(v.Done.Sub(v.Sent)/2), v.Done)
		}
		times = slices.DeleteFunc(times, func(at time.Time) bool { return !isRestorable(status, at.Truncate(time.Microsecond)) })
	}
	if len(times) == 0 {
		for _, r := range ranges {
			times = append(times, r.From, r.From.Add(time.Duration(s.rng.Float64()*float64(r.To.Sub(r.From)))), r.To)
		}
	}
	if s.rng.IntN(2) == 0 {
		times = times[len(times)*3/4:]
	}
	return atTime(times[s.rng.IntN(len(times))])
}

// restoreNamedTarget restores a restore point or a transaction, often from a chosen backup.
func (s seededStep) restoreNamedTarget() {
	// After a restore, the new timeline reuses transaction IDs of the abandoned one. An ID is
	// unambiguous only from a backup taken after the last restore.
	var restored time.Time
	for _, v := range s.history[1:] {
		if v.Database == "" {
			restored = v.Sent
		}
	}
	var bases []string
	b := s.awaitSettled(s.t).State.BackupSet(s.second)
	for i, backup := range b.Catalog.Backups {
		known := backup.Began.After(s.restorableSince[s.second]) && backup.Began.After(restored)
		if known && !b.Suspect(i) && !slices.Contains(s.drillBackups, backup.ID) || i == len(b.Catalog.Backups)-1 {
			bases = append(bases, backup.ID)
		}
	}
	s.commitSome(5)
	target := s.nameTarget()
	if s.choice%2 == 0 || !restored.IsZero() {
		target.fromBackup = bases[s.rng.IntN(len(bases))]
	}
	if drop, ok := s.generator.DropDatabase(s.history.Current(), s.rng); ok && s.rng.IntN(2) == 0 {
		s.commit(drop)
	}
	if s.commitSome(5); s.rng.IntN(3) == 0 {
		s.run("backups", "create")
	}
	s.mustRestoreInto(target)
}

// nameTarget creates a restore point, or commits a transaction, and returns it as a target.
func (s seededStep) nameTarget() (target seededTarget) {
	if s.choice%3 == 0 {
		name := fmt.Sprint("mark ", len(s.history))
		target = atTime(time.Now())
		s.sql("select pg_create_restore_point('" + name + "')")
		target.text = "point:" + name
		return target
	}
	change := s.generator.Any(s.history.Current(), s.rng)
	for !strings.Contains(change.SQL, "insert into") { // not every statement can be in a transaction
		s.commit(change)
		change = s.generator.Any(s.history.Current(), s.rng)
	}
	change.SQL += "; select pg_current_xact_id()"
	before := atTime(time.Now())
	rows := s.commit(change)
	kind, target := "after-xid:", atTime(time.Now())
	if s.choice%3 == 1 {
		kind, target = "before-xid:", before
	}
	target.text = kind + rows[len(rows)-1][0]
	return target
}
