package archiving

import (
	"cmp"
	"context"
	"errors"
	"syscall"
	"time"

	"ferryman/dbhooks/postgres/internal/pgbackrest"
	"ferryman/dbhooks/postgres/internal/postmaster"
	"ferryman/dbhooks/postgres/internal/session"
	"ferryman/dbhooks/postgres/internal/wal"
	"ferryman/internal/wait"
	"ferryman/model"
)

// markPresent commits an empty transaction. Recovery to a time needs a later commit to stop at,
// which an idle database would lack.
const markPresent = `set synchronous_commit = local; select pg_current_xact_id()`

// Flush waits until all commits so far are in the repository that second selects. A standby cannot
// switch segments, so it waits only for its complete ones. Flush returns the last Progress that it
// measured, with Insert set to the end of the flushed WAL.
func (m *Manager) Flush(
	ctx context.Context, c *session.Client, second bool, report func(done model.Bytes),
) (Progress, error) {
	dir := m.settings.RepositoryDir(second)
	dropped := pgbackrest.LastDrop(dir)
	first, err := m.Measure(ctx, c, second)
	if err = cmp.Or(err, pgbackrest.ForgetFailure(dir)); err != nil {
		return first, err
	}
	end := first.Insert - first.Insert%wal.LSN(first.Segment)
	if !first.Standby {
		if err := cmp.Or(c.Query(ctx, markPresent, nil), c.Query(ctx, "select to_json(pg_switch_wal())", &end)); err != nil {
			return first, err
		}
	}
	last := first
	var firstFailure time.Time // since the last progress
	for pause := 10 * time.Millisecond; ; pause = min(pause+pause/4, time.Second) {
		if p, _ := postmaster.Find(first.Data); p != nil { // after a failure, the archiver sleeps for a minute
			p.SignalChildren("archiver", syscall.SIGUSR1)
		}
		now, err := m.Measure(ctx, c, second)
		if err != nil {
			return now, err
		}
		failed := pgbackrest.FailedAt(dir)
		if now.Boundary() > last.Boundary() {
			last, firstFailure = now, time.Time{}
		}
		if firstFailure.IsZero() || failed.IsZero() {
			firstFailure = failed
		}
		// The first failure may be that of an attempt from before the repository was prepared.
		failing := failed.Sub(firstFailure) > 100*time.Millisecond || now.Failing != "" && now.Failures > last.Failures+1
		switch lost := pgbackrest.LastDrop(dir).After(dropped); {
		case now.Boundary() >= end && (!lost || failed.IsZero()):
			now.Insert = end
			return now, nil
		case failing, now.Boundary() >= end:
			return now, errors.New("WAL cannot be archived: " + cmp.Or(m.DescribeFailure(now), "see the server log"))
		}
		report(model.Bytes(max(now.Boundary(), first.Boundary()) - first.Boundary()))
		if wait.Sleep(ctx, pause); ctx.Err() != nil {
			return now, context.Cause(ctx)
		}
	}
}
