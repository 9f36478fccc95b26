package backup

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"strings"

	"ferryman/dbhooks/postgres/internal/conf"
	"ferryman/dbhooks/postgres/internal/session"
	"ferryman/dbhooks/postgres/internal/wal"
	"ferryman/model"
)

// A recovery to a time, or to just before a transaction, ends just before a commit. DROP DATABASE
// and DROP TABLESPACE take effect before their commit, so they are replayed although it is not.

// overshoot is the error of a recovery that must be repeated with an earlier target.
type overshoot struct {
	target  conf.Setting
	reached model.RestorePoint
}

func (*overshoot) Error() string { return "recovery replayed a DROP that had not committed" }

const halfDroppedQuery = `select coalesce(json_agg(name order by name), '[]') from (
	select 'database ' || datname as name from pg_database
		where datconnlimit = -2 or pg_database_size(oid) is null
	union all select 'tablespace ' || spcname from pg_tablespace
		where spcname not in ('pg_default', 'pg_global') and pg_tablespace_size(oid) is null) dropped`

// checkUnfinishedDrops returns an *overshoot if the copy has an object that is half dropped, and
// recovery could have ended earlier with the same commits.
func (c *RestoredCopy) checkUnfinishedDrops(ctx context.Context, client *session.Client, point model.RestorePoint) error {
	if first := c.Plan.repeats; first != nil && !first.Time.Equal(point.Time) {
		return fmt.Errorf("%w: the recovery that was to stop before a DROP DATABASE or DROP TABLESPACE "+
			"reached %s instead of %s; choose an earlier time or an LSN", model.ErrInvalid, point, first)
	}
	var dropped []string
	if err := client.Query(ctx, halfDroppedQuery, &dropped); err != nil || len(dropped) == 0 {
		return err
	}
	names, end := strings.Join(dropped, ", "), wal.LSN(point.End.Position)
	if c.Plan.repeats == nil {
		commit, err := c.lastCommitBefore(ctx, end)
		if err != nil {
			return err
		}
		target := conf.Set("recovery_target_lsn", commit.String())
		if commit <= c.Plan.Base.stop {
			target = conf.Set("recovery_target", "immediate")
		}
		if commit < end {
			c.Notef("the backup is restored a second time, to stop before the DROP of %s", names)
			return &overshoot{target, point}
		}
	}
	c.Notef("%s cannot be used, because its DROP had begun before the target; to get it back, restore "+
		"to an earlier time", names)
	return nil
}

// lastCommitBefore returns the LSN that follows the last commit before end. It may return 0 if that
// commit is part of the backup.
func (c *RestoredCopy) lastCommitBefore(ctx context.Context, end wal.LSN) (commit wal.LSN, err error) {
	dir, err := c.newSegmentDir()
	if err != nil {
		return 0, err
	}
	defer os.RemoveAll(dir)
	// A record can continue in the next segment, so all are named as if they were on one timeline.
	const timeline = 1
	p := c.Plan
	path := func(n uint64) string {
		return filepath.Join(dir, wal.SegmentName(timeline, wal.LSN(n*p.segmentSize), p.segmentSize))
	}
	for n := p.number(end - 1); commit == 0 && n >= p.number(p.Base.stop); n-- {
		c.begin("is searching WAL segment "+p.name(n)+" for the last commit", 0)
		if err := c.Tool.Archive(p.Database).Fetch(ctx, p.name(n), path(n)); err != nil {
			return 0, err
		}
		if commit, err = wal.LastCommitBefore(dir, timeline, wal.LSN(n*p.segmentSize), end); err != nil {
			return 0, err
		}
		_ = os.Remove(path(n + 1)) // absent in the first round
	}
	return commit, nil
}
