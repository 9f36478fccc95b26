package session

import (
	"context"
	"errors"
	"fmt"
	"time"

	"ferryman/dbhooks"
	"ferryman/dbhooks/postgres/internal/conf"
	"ferryman/dbhooks/postgres/internal/replslot"
	"ferryman/dbhooks/postgres/internal/wal"
)

// Slots returns the server's replication slots, ordered by name.
func (c *Client) Slots(ctx context.Context) (all []replslot.Slot, err error) {
	err = c.Query(ctx, `select coalesce(json_agg(s order by slot_name), '[]') from (
		select *, wal_status = 'lost' as lost, xmin is not null or catalog_xmin is not null as feedback,
			case when slot_type = 'logical' and active then
				(select left(query, 300) from pg_stat_get_activity(active_pid)) end as command,
			(select coalesce(sourcefile like '%/`+conf.SlotSettingsName+`', setting = '-1')
				from pg_settings where name = 'max_slot_wal_keep_size') as unbounded
		from pg_replication_slots) s`, &all)
	return all, err
}

// IdleMemberSlots returns the names of the engine's own slots that no standby is using.
func (c *Client) IdleMemberSlots(ctx context.Context) (names []string, err error) {
	all, err := c.Slots(ctx)
	for _, slot := range all {
		if !slot.Active && replslot.OwnName.MatchString(slot.Name) {
			names = append(names, slot.Name)
		}
	}
	return names, err
}

// DropSlot drops a slot, unless it is gone or has become active.
func (c *Client) DropSlot(ctx context.Context, name string) (dropped bool, err error) {
	err = c.Query(ctx, "select pg_drop_replication_slot("+Literal(name)+")", nil)
	if err != nil && !HasCode(err, objectInUse, undefinedObject) {
		return false, fmt.Errorf("cannot drop replication slot %s on %s: %w", name, c.Addr, err)
	}
	return err == nil, nil
}

// DropBusySlot is like DropSlot, but first disconnects the slot's consumer.
func (c *Client) DropBusySlot(ctx context.Context, name string) (dropped bool, err error) {
	// The WAL sender releases the slot as it exits.
	err = c.Query(ctx, "select pg_terminate_backend(active_pid), pg_sleep(0.1) from pg_replication_slots "+
		"where active and slot_name = "+Literal(name), nil)
	if err != nil {
		return false, err
	}
	return c.DropSlot(ctx, name)
}

// releaseTime is how long a disconnected consumer's process may take to release its slot.
const releaseTime = 2 * time.Second

// EnableFailover sets the failover option of a slot on the local primary. That waits until the slot
// is released. With disconnect, it terminates the process in slot.PID meanwhile, so that the
// consumer cannot take the slot back first. It reports false if the slot has stayed in use.
func (d *Dialer) EnableFailover(ctx context.Context, slot replslot.Slot, disconnect bool) (done bool, err error) {
	c, err := d.DialLocal(ctx)
	if err != nil {
		return false, err
	}
	defer c.Close()
	waiting, cancel := context.WithTimeout(ctx, releaseTime)
	defer cancel()
	result := c.Conn.Exec(waiting, "ALTER_REPLICATION_SLOT "+Identifier(slot.Name)+" (FAILOVER true)")
	if disconnect {
		err = d.disconnectFor(waiting, c, slot)
	}
	switch failed := result.Close(); {
	case failed == nil:
		return true, nil
	case timedOut(failed): // the command ignores statement_timeout and a closed connection
		return false, errors.Join(err, c.Conn.CancelRequest(ctx))
	case HasCode(failed, undefinedObject):
		return false, nil
	default:
		return false, fmt.Errorf("cannot set the failover option of logical replication slot %s: %w", slot.Name, failed)
	}
}

// disconnectFor terminates the consumer of slot as soon as waiter is waiting for that slot.
func (d *Dialer) disconnectFor(ctx context.Context, waiter *Client, slot replslot.Slot) error {
	c, err := d.DialLocal(ctx)
	if err != nil {
		return err
	}
	defer c.Close()
	return dbhooks.Poll(ctx, func(ctx context.Context) (done bool, why string, err error) {
		err = c.Query(ctx, fmt.Sprintf(`select to_json(coalesce((select case
				when exists (select from pg_stat_get_activity(%d) where wait_event = '`+EventSlotDrop+`')
				then pg_terminate_backend(active_pid) else false end
			from pg_replication_slots where slot_name = %s and active_pid = %d), true))`,
			waiter.Conn.PID(), Literal(slot.Name), slot.PID), &done)
		return done, "the command is not waiting for the slot yet", err
	})
}

// CreateSlot creates a physical slot that reserves WAL at once, unless it exists.
func (c *Client) CreateSlot(ctx context.Context, name string) error {
	err := c.Query(ctx, "select pg_create_physical_replication_slot("+Literal(name)+", true)", nil)
	if err != nil && !HasCode(err, DuplicateObject) {
		return fmt.Errorf("create replication slot %s on %s (max_replication_slots must "+
			"allow one per member): %w", name, c.Addr, err)
	}
	return nil
}

// AdvanceSlot moves a slot forward, unless it is active or missing.
func (c *Client) AdvanceSlot(ctx context.Context, name string, to wal.LSN) error {
	return c.Query(ctx, fmt.Sprintf(`select pg_replication_slot_advance(slot_name, '%[2]s') from pg_replication_slots
		where slot_name = %[1]s and not active and restart_lsn < '%[2]s'`, Literal(name), to), nil)
}

// EnsureSlot ensures that the source has a valid slot of that name.
func (s *Source) EnsureSlot(ctx context.Context, name string) error {
	all, err := s.Slots(ctx)
	for _, one := range all {
		if one.Name == name && !one.Lost {
			return nil
		} else if one.Name == name {
			_, err = s.DropSlot(ctx, name)
		}
	}
	if err != nil {
		return err
	}
	return s.CreateSlot(ctx, name)
}
