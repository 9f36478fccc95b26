package session

import (
	"context"
	"fmt"

	"ferryman/dbhooks/postgres/internal/conf"
	"ferryman/dbhooks/postgres/internal/replslot"
	"ferryman/dbhooks/postgres/internal/wal"
)

// Slots returns the server's replication slots, ordered by name.
func (c *Client) Slots(ctx context.Context) (all []replslot.Slot, err error) {
	err = c.Query(ctx, `select coalesce(json_agg(s order by slot_name), '[]') from (
		select *, wal_status = 'lost' as lost, xmin is not null or catalog_xmin is not null as feedback,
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
