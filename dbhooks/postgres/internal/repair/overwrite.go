package repair

import (
	"context"
	"errors"
	"fmt"
	"os"

	"ferryman/dbhooks"
	"ferryman/dbhooks/postgres/internal/control"
	"ferryman/dbhooks/postgres/internal/datadir"
	"ferryman/dbhooks/postgres/internal/report"
	"ferryman/dbhooks/postgres/internal/wal"
	"ferryman/model"
)

// MakeRoom prepares the directories with datadir.DeltaSuffix for a copy of b. If that does not fit
// beside the old data, and c.Args allow it, they become the base of the copy.
func (c *Clone) MakeRoom(ctx context.Context, b Backup) error {
	size := b.Size
	data, to := c.Volumes.Data(), c.Volumes.Spare(datadir.DeltaSuffix)
	if err := c.data.RemoveDelta(ctx, data, to); err != nil {
		return err
	}
	fitsWith := func(present datadir.Volumes, reserve bool) (room model.Bytes, fits bool) {
		return c.data.Fits(c.Volumes, present, size, reserve)
	}
	fitsBeside := func() bool {
		_, fits := fitsWith(to, true)
		return fits && c.data.FitsEach(data, to, size)
	}
	if !fitsBeside() {
		if err := c.reuseExpendable(ctx); err != nil {
			return err
		}
	}
	var refusal error
	if !fitsBeside() && c.Args.InPlace && !c.State.HasNothingToPreserve(data) {
		old, err := datadir.VolumesOf(data)
		if err != nil {
			return err
		}
		if _, fits := fitsWith(append(old.Database(), to...), false); fits {
			refusal = c.overwrite(ctx, b)
		}
	}
	if errors.Is(refusal, dbhooks.ErrDamagedBackup) {
		return refusal
	}
	if room, fits := fitsWith(to, false); !fits || !c.data.FitsEach(data, to, size) {
		if refusal != nil {
			return fmt.Errorf("there is no room for a second copy, and the old data were not overwritten: %w", refusal)
		}
		return fmt.Errorf("%w: the copy needs %s in %s, but only %s can be used; free some space (`ferryman set-aside` "+
			"lists preserved data)", dbhooks.ErrNoRoom, size.Human(), data, room.Human())
	}
	var err error
	for _, v := range to {
		err = errors.Join(err, os.MkdirAll(v.Dir, 0o700))
	}
	return errors.Join(err, c.data.RemoveDelta(ctx, data, to))
}

// overwrite gives up the old data, unless that could lose a write.
func (c *Clone) overwrite(ctx context.Context, b Backup) error {
	data := c.Volumes.Data()
	// Bad WAL may precede the backup. If not, a base backup of the primary remains.
	if err := b.Check(ctx, c.Primary == nil); err != nil {
		return err
	}
	if _, err := c.proveExpendable(ctx, data); err != nil {
		return err
	}
	if err := c.data.GiveUp(ctx, &c.State, data); err != nil {
		return err
	}
	report.Note(ctx, "overwrote the old data in %s, because there was no room for a second copy", data)
	return nil
}

// notExpendable is why data must not be overwritten without an operator's action.
type notExpendable struct{ why, remedy string }

func (e *notExpendable) Error() string {
	return e.why + "; free disk space or, to lose them, " + e.remedy
}

func (e *notExpendable) Unwrap() error { return model.ErrInvalid }

// proveExpendable stops the server, and fails unless all of its writes exist elsewhere, or an
// operator has accepted their loss. It returns where the data end, if that can be read.
func (c *Clone) proveExpendable(ctx context.Context, data string) (wal.Lineage, error) {
	if err := errors.Join(c.server.StopGate(ctx), c.stopServer(ctx, data)); err != nil {
		return wal.Lineage{}, err
	}
	own, why := c.data.Inspect(data)
	needsConsent := func(cost model.CostKind, format string, args ...any) error {
		remedy := fmt.Sprintf("run `ferryman reinit NODE --accept %s`, or repeat the restore with that option", c.Args.Consent.With(cost))
		if c.State.FollowsRemote() { // a standby cluster has neither
			remedy = "stop the database and empty " + data
		}
		return &notExpendable{fmt.Sprintf(format, args...), remedy}
	}
	// A standby has no such rows, and the start after a crash would remove them anyway.
	if held, _ := control.Read(data); held.State == control.ShutDown && !c.Args.Consent.Covers(model.CostUnreplicatedData) &&
		datadir.HasUnloggedRows(data) {
		return own, needsConsent(model.CostUnreplicatedData, "they have rows in unlogged tables, which no backup contains")
	}
	if why == nil {
		why = c.findWrites(ctx, own)
	}
	if why == nil || c.Args.Consent.Covers(model.CostLostWrites) {
		return own, nil
	}
	return own, needsConsent(model.CostLostWrites, "they may have writes that exist nowhere else (%v)", why)
}

// findWrites fails unless the WAL up to own is on the primary, on another node or in the archive.
func (c *Clone) findWrites(ctx context.Context, own wal.Lineage) error {
	if c.Primary != nil && c.Primary.Client != nil { // the server has kept streaming since c.Primary was read
		now, err := c.dialer.OpenSource(ctx, c.Primary.Addr)
		if err != nil {
			return err
		}
		now.Close()
		c.Primary.Lineage = now.Lineage
	}
	switch {
	case c.Primary != nil && c.Primary.Lineage.Contains(own.History(), own.LSN), own.IsWithin(c.Args.Kept.History, c.Args.Kept.Position):
		return nil
	case c.Args.AfterRestore:
		return c.Repository.KeepWAL(ctx, own, c.Args.Damaged)
	}
	return fmt.Errorf("their WAL ends at %s, which is not known to be on the primary", own.Position)
}

// RewindAfterRestore rewinds data that a restore has superseded, if that loses nothing and costs
// less than a clone. Otherwise it leaves them to the clone.
func (c *Clone) RewindAfterRestore(ctx context.Context, data string) (rewound bool, _ error) {
	own, err := c.data.Inspect(data)
	if err != nil {
		return false, nil
	}
	// They end before the restore's target, or the outcome of an earlier rewind was lost.
	if c.Primary.Lineage.Contains(own.History(), own.LSN) {
		sends, err := c.Primary.HasWALFrom(ctx, own.LSN)
		if err != nil || !sends || c.State.FollowsRemote() {
			return false, err
		}
		return true, c.stopServer(ctx, data)
	}
	fork, unrelated := divergencePoint(c.Primary, own)
	if unrelated != nil || own.LSN <= fork {
		return false, nil
	}
	copied, err := walToCopy(ctx, c.Primary, data)
	if err != nil || copied+model.Bytes(own.LSN-fork) >= c.Needs.size() {
		return false, err
	}
	// A dropped table comes back, and a rewind that fills the disk leaves unusable data.
	if here, err := datadir.VolumesOf(data); err != nil {
		return false, nil
	} else if _, fits := c.data.Fits(here, here.Database(), c.Needs.size(), false); !fits {
		return false, nil
	}
	if own, err = c.proveExpendable(ctx, data); err != nil {
		if refusal, ok := errors.AsType[*notExpendable](err); ok {
			report.Note(ctx, "did not rewind the data, because %s", refusal.why)
		}
		return false, context.Cause(ctx) // the clone preserves the data, or reports why it cannot
	}
	// Before version 16, pg_rewind takes the timeline of a standby from its last restartpoint.
	if held, err := control.Read(data); err != nil || held.Timeline != own.Timeline {
		return false, nil
	}
	if _, err = c.rewindFrom(ctx, c.State, own, c.Primary, false); err == nil {
		report.Note(ctx, "rewound the data to the restored database")
		c.State, err = c.data.LoadState()
		return true, err
	} else if ctx.Err() != nil {
		return false, err
	}
	report.Note(ctx, "could not rewind the data, so they are cloned: %v", err)
	if c.State, err = c.data.LoadState(); err == nil && c.State.Torn {
		err = c.data.ClearTorn(ctx, &c.State, data)
	}
	return false, err
}
