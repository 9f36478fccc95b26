package postgres

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"time"

	"ferryman"
	"ferryman/dbhooks"
	"ferryman/dbhooks/postgres/internal/pgbackrest"
)

// recoveryPlan says which backup to restore and where its recovery ends. It always has a target,
// because only then does PostgreSQL refuse to finish when WAL is missing.
type recoveryPlan struct {
	span
	base   baseBackup
	target setting
	// next is the first backup of the span that began after the target, or "".
	next string
}

const targetTimeFormat = "2006-01-02 15:04:05.999999-07"

// plan chooses the backup for a target. The newest backup before the target can be on a timeline
// that a restore has abandoned, so the caller's choice is not used.
func (c backupCatalog) plan(t ferryman.RestoreTarget, reach ferryman.Place) (recoveryPlan, error) {
	listed := ferryman.Catalog{Backups: c.backups, Ranges: c.ranges()}
	if _, err := listed.Base(t, true); err != nil {
		return recoveryPlan{}, err
	}
	if t.Backup != "" {
		p, err := c.planFrom(t.Backup)
		p.target = setting{"recovery_target", "immediate"}
		p.next = p.firstAfter(func(b baseBackup) bool { return b.start >= p.base.stop })
		return p, err
	}
	if t.Time.IsZero() && t.Position == 0 {
		return c.planLatest(reach)
	}
	for _, s := range slices.Backward(c.spans) {
		from, to, ok := s.period()
		switch at := lsn(t.Position); {
		case !ok:
		case at != 0 && at >= s.start() && at <= s.lastRecord:
			return s.planLSN(at), nil
		case at == 0 && !t.Time.Before(from) && !t.Time.After(to):
			return s.planTime(t.Time), nil
		}
	}
	return recoveryPlan{}, fmt.Errorf("%w: %s is outside the ranges that can be restored; see `ferryman backups list`", ferryman.ErrInvalid, t)
}

// planLatest refuses to stop at a gap, which would lose later changes unnoticed.
func (c backupCatalog) planLatest(reach ferryman.Place) (recoveryPlan, error) {
	if !c.current || c.spans[len(c.spans)-1].gap != "" {
		return recoveryPlan{}, fmt.Errorf("%w: cannot restore to the latest point: %s; choose a time or "+
			"a backup from `ferryman backups list`", ferryman.ErrInvalid, c.gap())
	}
	s := c.spans[len(c.spans)-1]
	return s.planEnd(s.backups[len(s.backups)-1]), s.reaches(reach)
}

// planFrom plans the recovery of one backup for as far as the archive allows.
func (c backupCatalog) planFrom(label string) (recoveryPlan, error) {
	for _, s := range slices.Backward(c.spans) {
		if i := slices.IndexFunc(s.backups, func(b baseBackup) bool { return b.Label == label }); i >= 0 {
			return s.planEnd(s.backups[i]), nil
		}
	}
	return recoveryPlan{}, fmt.Errorf("%w: the WAL archive lacks WAL that backup %s needs", dbhooks.ErrDamagedBackup, label)
}

func (s span) reaches(at ferryman.Place) error {
	if at.Position <= uint64(s.end()) {
		return nil
	}
	return fmt.Errorf("%w: the archived WAL ends at LSN %s, before the recovery target %s", dbhooks.ErrDamagedBackup, s.end(), at)
}

func (s span) planEnd(base baseBackup) recoveryPlan {
	return recoveryPlan{span: s, base: base, target: setting{"recovery_target_lsn", s.lastRecord.String()}}
}

func (s span) planLSN(at lsn) recoveryPlan {
	return recoveryPlan{span: s, target: setting{"recovery_target_lsn", at.String()},
		base: s.lastBefore(func(b baseBackup) bool { return b.stop <= at }),
		next: s.firstAfter(func(b baseBackup) bool { return b.start > at })}
}

func (s span) planTime(t time.Time) recoveryPlan {
	if !s.lastCommit.IsZero() && !t.Before(s.lastCommit) { // no later commit could stop the recovery
		return s.planEnd(s.backups[len(s.backups)-1])
	}
	return recoveryPlan{span: s, target: setting{"recovery_target_time", t.UTC().Format(targetTimeFormat)},
		base: s.lastBefore(func(b baseBackup) bool { return !b.ended.Add(time.Second).After(t) }),
		next: s.firstAfter(func(b baseBackup) bool { return b.Timestamp.Start > t.Unix() })}
}

// lastBefore returns the last backup that matches, or else the first one.
func (s span) lastBefore(matches func(baseBackup) bool) baseBackup {
	for _, b := range slices.Backward(s.backups) {
		if matches(b) {
			return b
		}
	}
	return s.backups[0]
}

// firstAfter returns the label of the first backup that matches, or "".
func (s span) firstAfter(matches func(baseBackup) bool) string {
	if i := slices.IndexFunc(s.backups, matches); i >= 0 {
		return s.backups[i].Label
	}
	return ""
}

// liveTablespaces returns the locations of the cluster's tablespaces by OID, if its database is the
// given system. The primary may have one that this node has not replayed yet.
func (j *backupJob) liveTablespaces(ctx context.Context, system string) map[string]string {
	all := map[string]string{}
	if c, err := readControl(j.data); err != nil || c.system != system {
		return all
	}
	here, _ := volumesOf(j.data) // placeCopy reports an error
	for _, v := range here {
		if v.oid() != "" {
			all[v.oid()] = v.dir
		}
	}
	if j.Primary == "" {
		return all
	}
	ctx, cancel := context.WithTimeout(ctx, slotsTime)
	defer cancel()
	if c, err := j.engine.reach(ctx, j.Primary); err == nil { // a restore must work without it
		defer c.Close()
		_ = c.ask(ctx, `select coalesce(json_object_agg(oid, pg_tablespace_location(oid)), '{}')
			from pg_tablespace where pg_tablespace_location(oid) like '/%'`, &all)
	}
	return all
}

// missingFrom returns the locations of the tablespaces that a backup does not contain.
func missingFrom(b pgbackrest.Backup, tablespaces map[string]string) []string {
	rest := maps.Clone(tablespaces)
	for _, t := range b.Tablespaces {
		delete(rest, t.OID.String())
	}
	return slices.Sorted(maps.Values(rest))
}

// describeNewTablespace returns a gap if a tablespace is newer than the backup, or "".
func (j *backupJob) describeNewTablespace(ctx context.Context, label, system string) (string, error) {
	live := j.liveTablespaces(ctx, system)
	if len(live) == 0 {
		return "", nil
	}
	b, err := j.tool.Describe(ctx, label)
	if added := missingFrom(b, live); err == nil && len(added) > 0 {
		return fmt.Sprintf("the tablespace in %s was created after backup %s", added[0], label), nil
	}
	return "", err
}

// checkTablespaces fails if the recovery might replay the creation of a tablespace that is in use.
// PostgreSQL would link the copy to the original location, and overwrite the live files there.
func (j *backupJob) checkTablespaces(ctx context.Context, p recoveryPlan, base pgbackrest.Backup) error {
	live := j.liveTablespaces(ctx, p.database.System())
	added := missingFrom(base, live)
	if len(added) > 0 && p.next != "" {
		next, err := j.tool.Describe(ctx, p.next)
		if err != nil {
			return err
		}
		later := missingFrom(next, live)
		added = slices.DeleteFunc(added, func(dir string) bool { return slices.Contains(later, dir) })
	}
	if len(added) == 0 {
		return nil
	}
	return fmt.Errorf("%w: the tablespace in %s was created after backup %s, and replaying the "+
		"tablespace's creation on this host would overwrite its live files; choose a target after the "+
		"next backup, or restore into a new cluster on other hosts", ferryman.ErrInvalid, added[0], base.Label)
}
