package postgres

import (
	"context"
	"fmt"
	"strings"

	"ferryman"
)

// A new base backup replays its own WAL before it starts streaming, which can take hours. Its clone
// slot on the primary retains the WAL written meanwhile, with a higher limit than a member's slot.
const cloneSlotSuffix = "_clone"

// caughtUpWithin is the lag below which a member's ordinary slot is enough.
const caughtUpWithin = keptWAL / 4

func (e *Engine) cloneSlot() string { return slot(e.cfg.Address) + cloneSlotSuffix }

func (s slotInfo) isClone() bool { return s.ours() && strings.HasSuffix(s.Name, cloneSlotSuffix) }

// retained returns how much WAL the slot retains on a server whose WAL ends at end.
func (s slotInfo) retained(end lsn) ferryman.Bytes {
	if s.Restart == 0 || end < s.Restart {
		return 0
	}
	return ferryman.Bytes(end - s.Restart)
}

// cloneRetention raises our default max_slot_wal_keep_size to half of the available disk space
// while a clone is far behind. The limit stays finite in case the agent stops.
func cloneRetention(all []slotInfo, end lsn, space *ferryman.Disk) []setting {
	var retained ferryman.Bytes
	for _, s := range all {
		if s.isClone() {
			retained = max(retained, s.retained(end))
		}
	}
	if retained < caughtUpWithin || space == nil {
		return nil
	}
	half := (space.Free + retained) / 2
	limit := max(keptWAL, half-half%keptWAL) // rounded, because each change costs a reload
	return []setting{{"max_slot_wal_keep_size", fmt.Sprintf("%dMB", limit>>20)}}
}

// createCloneSlot prepares the primary for a base backup of donor. It returns the slot that
// pg_basebackup should stream through, if any. A clone is still worth trying without a slot.
func (c *cloning) createCloneSlot(ctx context.Context, donor string) string {
	primary, err := c.reach(ctx, c.primary.addr) // an earlier attempt may have taken hours
	if err != nil {
		return ""
	}
	defer primary.Close()
	direct := donor == primary.addr // then pg_basebackup reserves the WAL and advances the slot
	if _, err = primary.dropSlot(ctx, c.cloneSlot()); err == nil {
		err = primary.ask(ctx, fmt.Sprintf("select pg_create_physical_replication_slot(%s, %t)",
			quote(c.cloneSlot()), !direct), nil)
	}
	if err != nil || !direct {
		return ""
	}
	return c.cloneSlot()
}

// dropCloneSlot cleans up after a failed clone. If that fails too, the primary expires the slot.
func (c *cloning) dropCloneSlot(ctx context.Context) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), slotsTime)
	defer cancel()
	if primary, err := c.reach(ctx, c.primary.addr); err == nil {
		defer primary.Close()
		_, _ = primary.dropSlot(ctx, c.cloneSlot())
	}
}

// finishClone runs on a streaming standby that has received WAL up to at. It drops the clone slot,
// one of the primary's slots in there, once the standby has caught up.
func (e *Engine) finishClone(ctx context.Context, primary *client, there []slotInfo, at lsn) error {
	if named(there, e.cloneSlot()).isClone() {
		var end lsn
		if err := primary.ask(ctx, "select to_json(pg_current_wal_lsn())", &end); err != nil {
			return err
		}
		if end > at+lsn(caughtUpWithin) {
			return primary.advanceSlot(ctx, e.cloneSlot(), at)
		}
		if _, err := primary.dropSlot(ctx, e.cloneSlot()); err != nil {
			return err
		}
	}
	if last := e.lastClone(); last.CatchingUp || last.Outrun > 0 {
		return e.saveClone(cloneRecord{Fallback: last.Fallback})
	}
	return nil
}
