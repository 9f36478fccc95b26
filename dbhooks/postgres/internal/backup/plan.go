package backup

import (
	"context"
	"fmt"
	"slices"
	"time"

	"ferryman/dbhooks"
	"ferryman/dbhooks/postgres/internal/conf"
	"ferryman/dbhooks/postgres/internal/wal"
	"ferryman/model"
)

// RecoveryPlan says which backup to restore and where its recovery ends. It always has a target,
// because only then does PostgreSQL refuse to finish when WAL is missing.
type RecoveryPlan struct {
	Span
	Base   BaseBackup
	target conf.Setting
	// exclusive reports that the target is the first record to leave out.
	exclusive bool
	// found is the position of the target's WAL record, if a search was needed.
	found model.Place
	// limit is an LSN after which no record is replayed, or 0 if that is unknown before the
	// recovery.
	limit wal.LSN
	// next is the first backup of the span that began after the target, or "".
	next string
	// repeats is the end point of an earlier recovery, if this one must stop at the same commit.
	repeats *model.RestorePoint
}

const targetTimeFormat = "2006-01-02 15:04:05.999999-07"

// planTarget plans the recovery to the job's target.
func (j *Job) planTarget(ctx context.Context, c Catalog) (p RecoveryPlan, err error) {
	t := j.Target
	if _, err := (model.Catalog{Backups: c.backups, Ranges: c.ranges()}).Base(t, true); err != nil {
		return p, err
	}
	if t.NeedsSearch() {
		p, err = j.planSearch(ctx, c)
	} else {
		p, err = c.plan(t, j.Reach)
	}
	if err != nil || t.FromBackup == "" {
		return p, err
	}
	usable := p.usableBases()
	i := slices.IndexFunc(usable, func(b BaseBackup) bool { return b.Label == t.FromBackup })
	if i < 0 {
		return p, fmt.Errorf("%w: cannot restore to %s: that backup ended after the target, is on another "+
			"timeline, or is followed by a gap in the WAL archive; backup %s leads there", model.ErrInvalid, t, p.Base.Label)
	}
	p.Base = usable[i]
	return p, nil
}

// plan chooses the backup for a target. The newest backup before the target can be on a timeline
// that a restore has abandoned, so the caller's choice is not used.
func (c Catalog) plan(t model.RestoreTarget, reach model.Place) (RecoveryPlan, error) {
	if t.Backup != "" {
		p, err := c.planFrom(t.Backup)
		p.target, p.limit = conf.Set("recovery_target", "immediate"), p.Base.stop
		p.next = p.firstAfter(func(b BaseBackup) bool { return b.Start >= p.Base.stop })
		return p, err
	}
	if t.Time.IsZero() && t.Position == 0 {
		return c.planLatest(reach)
	}
	for _, s := range slices.Backward(c.Spans) {
		from, to, ok := s.period()
		switch at := wal.LSN(t.Position); {
		case !ok:
		case at != 0 && at >= s.start() && at <= s.LastRecord:
			return s.planLSN(at), nil
		case at == 0 && !t.Time.Before(from) && !t.Time.After(to):
			return s.planTime(t.Time), nil
		}
	}
	// A backup's end is known only to the second. Accept a time within that second for the first
	// backup: the recovery will show whether it is reachable.
	for _, s := range slices.Backward(c.Spans) {
		from, _, ok := s.period()
		if ok && !s.Alone && t.Time.Before(from) && !t.Time.Before(s.Backups[0].ended) && !t.Time.Before(s.since) {
			return s.planTime(t.Time), nil
		}
	}
	return RecoveryPlan{}, fmt.Errorf("%w: %s is outside the ranges that can be restored; see `ferryman backups list`",
		model.ErrInvalid, t)
}

// planLatest refuses to stop at a gap, which would lose later changes unnoticed.
func (c Catalog) planLatest(reach model.Place) (RecoveryPlan, error) {
	if !c.Current || c.Spans[len(c.Spans)-1].Gap != "" {
		return RecoveryPlan{}, fmt.Errorf("%w: cannot restore to the latest point: %s; choose a time or "+
			"a backup from `ferryman backups list`", model.ErrInvalid, c.gap())
	}
	s := c.Spans[len(c.Spans)-1]
	return s.PlanEnd(s.Backups[len(s.Backups)-1]), s.reaches(reach)
}

// planFrom plans the recovery of one backup for as far as the archive allows.
func (c Catalog) planFrom(label string) (RecoveryPlan, error) {
	if slices.Contains(c.strays, label) {
		return RecoveryPlan{}, fmt.Errorf("%w: %s; choose another backup, or restore this one with pgBackRest",
			model.ErrInvalid, describeStray(label))
	}
	for _, s := range slices.Backward(c.Spans) {
		if i := slices.IndexFunc(s.Backups, func(b BaseBackup) bool { return b.Label == label }); i >= 0 {
			return s.PlanEnd(s.Backups[i]), nil
		}
	}
	return RecoveryPlan{}, fmt.Errorf("%w: the WAL archive lacks WAL that backup %s needs", dbhooks.ErrDamagedBackup, label)
}

func (s Span) reaches(at model.Place) error {
	if at.Position <= uint64(s.End()) {
		return nil
	}
	return fmt.Errorf("%w: the archived WAL ends at LSN %s, before the recovery target %s",
		dbhooks.ErrDamagedBackup, s.End(), at)
}

// PlanEnd plans the recovery of base up to the span's last record.
func (s Span) PlanEnd(base BaseBackup) RecoveryPlan {
	return RecoveryPlan{Span: s, Base: base, target: conf.Set("recovery_target_lsn", s.LastRecord.String())}
}

func (s Span) planLSN(at wal.LSN) RecoveryPlan {
	return RecoveryPlan{Span: s, target: conf.Set("recovery_target_lsn", at.String()),
		Base: s.lastBefore(func(b BaseBackup) bool { return b.stop <= at }),
		next: s.firstAfter(func(b BaseBackup) bool { return b.Start > at })}
}

func (s Span) planTime(t time.Time) RecoveryPlan {
	if s.idle || !s.LastCommit.IsZero() && !t.Before(s.LastCommit) { // no later commit could stop the recovery
		return s.PlanEnd(s.Backups[len(s.Backups)-1])
	}
	return RecoveryPlan{Span: s, target: conf.Set("recovery_target_time", t.UTC().Format(targetTimeFormat)),
		Base: s.lastBefore(func(b BaseBackup) bool { return !b.ended.Add(time.Second).After(t) }),
		next: s.firstAfter(func(b BaseBackup) bool { return b.Timestamp.Start > t.Unix() })}
}

// lastBefore returns the last backup that matches, or else the first one.
func (s Span) lastBefore(matches func(BaseBackup) bool) BaseBackup {
	for _, b := range slices.Backward(s.Backups) {
		if matches(b) {
			return b
		}
	}
	return s.Backups[0]
}

// firstAfter returns the label of the first backup that matches, or "".
func (s Span) firstAfter(matches func(BaseBackup) bool) string {
	if i := slices.IndexFunc(s.Backups, matches); i >= 0 {
		return s.Backups[i].Label
	}
	return ""
}
