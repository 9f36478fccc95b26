package repair

import (
	"context"
	"fmt"

	"ferryman/dbhooks/postgres/internal/replslot"
	"ferryman/dbhooks/postgres/internal/session"
	"ferryman/dbhooks/postgres/internal/wal"
)

func (m *Manager) cloneSlot() string { return replslot.Name(m.cfg.Address) + replslot.CloneSuffix }

// createCloneSlot prepares the primary for a base backup of donor. It returns the slot that
// pg_basebackup should stream through, if any. A clone is still worth trying without a slot.
func (c *Clone) createCloneSlot(ctx context.Context, donor string) string {
	primary, err := c.dialer.Dial(ctx, c.Primary.Addr) // an earlier attempt may have taken hours
	if err != nil {
		return ""
	}
	defer primary.Close()
	direct := donor == primary.Addr // then pg_basebackup reserves the WAL and advances the slot
	if _, err = primary.DropSlot(ctx, c.cloneSlot()); err == nil {
		err = primary.Query(ctx, fmt.Sprintf("select pg_create_physical_replication_slot(%s, %t)",
			session.Literal(c.cloneSlot()), !direct), nil)
	}
	if err != nil || !direct {
		return ""
	}
	return c.cloneSlot()
}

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
