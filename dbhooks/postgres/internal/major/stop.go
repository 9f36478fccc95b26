package major

import (
	"context"
	"errors"
	"fmt"
	"time"

	"ferryman/dbhooks"
	"ferryman/dbhooks/postgres/internal/control"
	"ferryman/dbhooks/postgres/internal/datadir"
	"ferryman/dbhooks/postgres/internal/postmaster"
	"ferryman/dbhooks/postgres/internal/report"
	"ferryman/dbhooks/postgres/internal/serverconf"
	"ferryman/dbhooks/postgres/internal/session"
	"ferryman/dbhooks/postgres/internal/wal"
)

const (
	// exitPatience is how long a server that has shut down may go on archiving and sending WAL.
	exitPatience = 10 * time.Second
	// How long replay may make no progress, before and during the downtime.
	catchUpPatience, haltPatience = time.Minute, 3 * time.Second
)

// fence shuts the primary down, for the upgrade or for its undo. Unlike an ordinary fence, it waits
// for logical replication and for the process to exit.
func (j *job) fence(ctx context.Context) error {
	p, err := postmaster.Find(j.path)
	switch {
	case err != nil:
		return err
	case j.record.ID != j.Args.Major.Upgrade: // the node was cloned after the upgrade
		j.record = datadir.Upgrade{ID: j.Args.Major.Upgrade, Runs: j.record.Runs}
	case j.record.Stage == datadir.UpgradeStopping:
		return errors.New("the agent exited during the shutdown, so the consumers of logical slots may lack changes")
	}
	if j.record.Stage != datadir.UpgradeHalted {
		if p == nil {
			return postmaster.ErrNotRunning
		}
		if err := j.drainLogicalSlots(ctx, p); err != nil {
			return err
		}
		if j.result, err = j.server.Fence(ctx, j.Args); err != nil {
			return err
		}
		if err := errors.Join(awaitExit(ctx, p), j.enter(datadir.UpgradeHalted)); err != nil {
			return err
		}
	}
	if ctl, err := control.Read(j.path); err != nil || ctl.State != control.ShutDown {
		return errors.Join(errors.New("the primary did not shut down cleanly; see the server log"), err)
	}
	at, err := j.data.EndOfWAL()
	j.result.History, j.result.Position = at.History(), uint64(at.LSN)
	return err
}

// awaitExit waits for a postmaster that has written its shutdown checkpoint.
func awaitExit(ctx context.Context, p *postmaster.Process) error {
	began := time.Now()
	var stuck postmaster.Stragglers
	return dbhooks.Poll(ctx, func(context.Context) (bool, string, error) {
		if !p.Alive() {
			return true, "", nil
		}
		if stuck.Dismiss(p); time.Since(began) < exitPatience {
			return false, "the server has not exited yet", nil
		}
		report.Note(ctx, "stopped waiting for the archiver, so the WAL archive may lack the last segments of this version")
		return false, "the server has not exited yet", p.Quit()
	})
}

// halt stops a replica exactly at the primary's shutdown checkpoint, the only proof that its tables
// equal the primary's. A replica that stopped earlier would later run with updates missing.
func (j *job) halt(ctx context.Context) error {
	if err := j.require(datadir.UpgradePrepared, datadir.UpgradeHalted); err != nil {
		return err
	}
	p, err := postmaster.Find(j.path)
	if err != nil {
		return err
	}
	if p != nil && !p.IsStopping() {
		c, err := j.dialer.DialLocal(ctx)
		if err != nil {
			return err
		}
		err = j.awaitReplay(ctx, c, p, wal.LSN(j.Args.Position), haltPatience)
		if c.Close(); err != nil {
			return err
		}
	}
	if err := errors.Join(j.enter(datadir.UpgradeHalted), p.Stop(ctx), j.Stop(ctx)); err != nil {
		return err
	}
	return errors.Join(serverconf.ResumeDelay(nil, j.path), j.checkHaltedAtCheckpoint())
}

// awaitReplay waits until the standby has replayed the record that ends at lsn.
func (j *job) awaitReplay(ctx context.Context, c *session.Client, p *postmaster.Process, lsn wal.LSN, patience time.Duration) error {
	var last wal.LSN
	moved, nudged := time.Now(), time.Now()
	return dbhooks.Poll(ctx, func(ctx context.Context) (bool, string, error) {
		var now wal.LSN
		if err := c.Query(ctx, "select to_json(pg_last_wal_replay_lsn())", &now); err != nil {
			return false, "", err
		}
		if now != last {
			last, moved = now, time.Now()
		}
		why := fmt.Sprintf("the replica has replayed up to LSN %s, but the primary has reached %s", now, lsn)
		switch {
		case now+wal.LongHeaderSize >= lsn: // at a page boundary, the two differ by the page header
			return true, "", nil
		case time.Since(moved) >= patience:
			return false, "", errors.New(why + "; check that it is connected and that replay is not paused")
		case time.Since(nudged) >= haltPatience/10:
			nudged = time.Now()
			err := j.settings.SuspendDelay(ctx, p)
			if j.Args.Position > 0 { // the server is about to stop anyway
				err = errors.Join(err, c.EndReaders(ctx))
			}
			return false, why, err
		}
		return false, why, nil
	})
}

// checkHaltedAtCheckpoint verifies that the data files include everything up to the primary's final
// position: the last checkpoint of a clean shutdown is the record that ends there.
func (j *job) checkHaltedAtCheckpoint() error {
	ctl, err := control.Read(j.path)
	if err != nil {
		return err
	}
	end, err := j.data.EndOfWAL()
	if err != nil {
		return err
	}
	log, err := wal.Open(j.path + "/" + wal.DirName)
	if err != nil {
		return err
	}
	defer log.Close()
	next, err := log.Next(ctl.Timeline, ctl.Checkpoint)
	if err == nil && ctl.State == control.ShutDownInRecovery && ctl.Timeline == end.Timeline && next == end.LSN &&
		uint64(next) == j.Args.Position && wal.SameHistory(end.History(), j.Args.History) {
		return nil
	}
	return errors.Join(fmt.Errorf("the replica stopped with its last checkpoint at LSN %s, which is not the primary's "+
		"shutdown checkpoint before %s", ctl.Checkpoint, j.Args.Place()), err)
}
