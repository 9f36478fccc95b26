package repair

import (
	"context"
	"fmt"
	"path/filepath"
	"sync"
	"time"

	"ferryman/dbhooks/internal/files"
	"ferryman/dbhooks/postgres/internal/conf"
	"ferryman/dbhooks/postgres/internal/datadir"
	"ferryman/dbhooks/postgres/internal/fsutil"
	"ferryman/dbhooks/postgres/internal/replslot"
	"ferryman/dbhooks/postgres/internal/session"
	"ferryman/dbhooks/postgres/internal/wal"
)

const cloneRecordName = "ferryman-clone.json"

// cloneRecord describes how the last clone went.
type cloneRecord struct {
	// Fallback is why database.clone_command did not make the copy.
	Fallback string `json:"fallback,omitempty"`
	// CatchingUp is set from the end of the clone until the standby streams.
	CatchingUp bool `json:"catchingUp,omitempty"`
	// Outrun counts consecutive clones for which the primary removed WAL before they had caught up,
	// and Limits are the primary's retention settings at that time.
	Outrun int    `json:"outrun,omitempty"`
	Limits string `json:"limits,omitempty"`
}

func (m *Manager) lastClone() cloneRecord {
	return fsutil.LoadRecord[cloneRecord](m.cfg.Dir, cloneRecordName)
}

func (m *Manager) saveClone(r cloneRecord) error {
	return fsutil.SaveRecord(m.cfg.Dir, cloneRecordName, r)
}

// checkOutrun is called when the primary has removed WAL that the local data need. It fails if that
// has happened to two fresh clones under the same settings: more would only fill the local disk.
func (m *Manager) checkOutrun(ctx context.Context, primary *session.Source) error {
	var limits string
	err := primary.Query(ctx, `select to_json(concat_ws(' ', current_setting('max_slot_wal_keep_size'),
		current_setting('wal_keep_size'), current_setting('archive_mode')))`, &limits)
	if err != nil {
		return err
	}
	last := m.lastClone()
	if last.Limits != limits {
		last.Outrun, last.Limits = 0, limits
	}
	if last.CatchingUp {
		last.Outrun, last.CatchingUp = last.Outrun+1, false
	}
	if err := m.saveClone(last); err != nil || last.Outrun < 2 {
		return err
	}
	return fmt.Errorf("primary %s removed required WAL before the new standby had caught up, in each of "+
		"the last %d attempts to clone it; raise max_slot_wal_keep_size, or set restore_command and run "+
		"`ferryman reinit`",
		primary.Addr, last.Outrun)
}

// Warnings returns a warning if the last clone did not use database.clone_command.
func (m *Manager) Warnings() []string {
	if m.cfg.Extra[conf.OptionCloneCommand] == "" {
		return nil
	}
	why := m.lastClone().Fallback
	if why == "" {
		return nil
	}
	return []string{fmt.Sprintf("the last clone fell back to pg_basebackup (%s); fix "+
		"database.clone_command, then delete %s to clear this warning",
		why, filepath.Join(m.cfg.Dir, cloneRecordName))}
}

func (m *Manager) cloneSlot() string { return replslot.Name(m.cfg.Address) + replslot.CloneSuffix }

// createCloneSlot has the primary retain the WAL that a copy will need. With direct, it returns the
// slot for pg_basebackup to stream through, which then reserves the WAL and advances the slot. A
// copy is still worth trying without a slot.
func (c *Clone) createCloneSlot(ctx context.Context, direct bool) string {
	primary, err := c.dialer.Dial(ctx, c.Primary.Addr) // an earlier attempt may have taken hours
	if err != nil {
		return ""
	}
	defer primary.Close()
	if _, err = primary.DropSlot(ctx, c.cloneSlot()); err == nil {
		err = primary.Query(ctx, fmt.Sprintf("select pg_create_physical_replication_slot(%s, %t)",
			session.Literal(c.cloneSlot()), !direct), nil)
	}
	if err != nil || !direct {
		return ""
	}
	return c.cloneSlot()
}

// advanceCloneSlot lets the primary remove the WAL that a base backup of a standby has received,
// until stop is called. The newest segment in the copy may be incomplete.
func (c *Clone) advanceCloneSlot(ctx context.Context, to datadir.Volumes) (stop func()) {
	ctx, cancel := context.WithCancel(ctx)
	var advancing sync.WaitGroup
	advancing.Go(func() {
		for ticks := time.Tick(advanceEvery); ; {
			select {
			case <-ctx.Done():
				return
			case <-ticks:
			}
			segments := wal.Segments(to.Data())
			if len(segments) < 2 {
				continue
			}
			name := segments[len(segments)-2]
			_, received := wal.ParseSegment(name, uint64(max(1<<20, files.SizeOf(filepath.Join(to.Data(), wal.DirName, name)))))
			if primary, err := c.dialer.Dial(ctx, c.Primary.Addr); err == nil {
				_ = primary.AdvanceSlot(ctx, c.cloneSlot(), received) // the next round tries again
				primary.Close()
			}
		}
	})
	return func() {
		cancel()
		advancing.Wait()
	}
}

const advanceEvery = 10 * time.Second

// dropCloneSlot cleans up after a failed clone. If that fails too, the primary expires the slot.
func (c *Clone) dropCloneSlot(ctx context.Context) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), session.UpkeepTimeout)
	defer cancel()
	if primary, err := c.dialer.Dial(ctx, c.Primary.Addr); err == nil {
		defer primary.Close()
		_, _ = primary.DropSlot(ctx, c.cloneSlot())
	}
}

// FinishClone drops this standby's clone slot on the primary once it has caught up, and advances
// the slot until then. there lists the primary's slots, and at is the standby's received LSN.
func (m *Manager) FinishClone(ctx context.Context, primary *session.Client, there []replslot.Slot, at wal.LSN) error {
	if replslot.Find(there, m.cloneSlot()).IsClone() {
		var end wal.LSN
		if err := primary.Query(ctx, "select to_json(pg_current_wal_lsn())", &end); err != nil {
			return err
		}
		if end > at+wal.LSN(replslot.CaughtUpWithin) {
			return primary.AdvanceSlot(ctx, m.cloneSlot(), at)
		}
		if _, err := primary.DropSlot(ctx, m.cloneSlot()); err != nil {
			return err
		}
	}
	if last := m.lastClone(); last.CatchingUp || last.Outrun > 0 {
		return m.saveClone(cloneRecord{Fallback: last.Fallback})
	}
	return nil
}
