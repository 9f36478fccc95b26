package postgres_test

import (
	"errors"
	"strings"
	"testing"

	"ferryman/dbhooks"
	"ferryman/dbhooks/postgres"
	"ferryman/model"
)

const slotNames = "select string_agg(slot_name, ' ' order by slot_name) from pg_replication_slots"

// recycles makes a primary write several WAL segments, and remove those that no slot retains.
func (n *instance) recycles() {
	n.t.Helper()
	for range 3 {
		n.ask("create table if not exists filler (n int); insert into filler values (1); select pg_switch_wal()")
		n.ask("checkpoint")
	}
}

// The new primary retains WAL for a member that is down, and for the former primary.
func TestSlotsOutliveTheirPrimary(t *testing.T) {
	t.Parallel()
	primary, replica := pair(t, server(t), nil)
	replica.must(model.OpConfigure, model.Args{Parameters: map[string]string{"wal_keep_size": "0"}})
	primary.ask("select pg_create_physical_replication_slot(n, true) from unnest('{ferryman_away_1_abcdef,ferryman_left_1_abcdef,barman}'::text[]) n")
	replica.ask("select pg_create_physical_replication_slot('theirs')")
	ours := postgres.Slot(primary.cfg.Address) + " ferryman_away_1_abcdef "
	replica.awaitAnswer(ours+"ferryman_left_1_abcdef theirs", slotNames)
	primary.awaitAnswer("-1", "show max_slot_wal_keep_size") // Ferryman's limit does not apply to the user's slots
	primary.ask("select pg_drop_replication_slot('ferryman_left_1_abcdef')")
	replica.awaitAnswer(ours+"theirs", slotNames)
	primary.recycles()
	at := primary.ask("select end_lsn from pg_replication_slot_advance('ferryman_away_1_abcdef', pg_current_wal_flush_lsn())")
	replica.awaitAnswer(at, "select restart_lsn from pg_replication_slots where slot_name = 'ferryman_away_1_abcdef'")

	final := primary.must(model.OpFence, model.Args{Epoch: 1})
	replica.must(model.OpVerify, model.Args{History: final.History, Position: final.Position})
	replica.must(model.OpPromote, model.Args{Epoch: 2})
	replica.ask("select pg_drop_replication_slot('ferryman_away_1_abcdef')")
	replica.recycles()
	<-primary.ended
	primary.start()
	primary.must(model.OpFollow, model.Args{Epoch: 2, From: replica.cfg.Address})
	primary.awaitAnswer("barman "+postgres.Slot(replica.cfg.Address), slotNames)
}

// An invalidated slot is dropped. Its standby then reports that it has no primary, and the
// resulting follow operation finds that the standby needs a clone.
func TestLostSlotIsDroppedAndItsStandbyNeedsAClone(t *testing.T) {
	t.Parallel()
	primary, replica := pair(t, server(t), nil)
	primary.must(model.OpConfigure, model.Args{Parameters: map[string]string{"max_slot_wal_keep_size": "1MB", "wal_keep_size": "0"}})
	primary.ask("select pg_create_physical_replication_slot('barman', true)")
	replica.must(model.OpFence, model.Args{Epoch: 1})
	replica.must(model.OpUnfence, model.Args{Epoch: 1})
	<-replica.ended
	primary.recycles()
	primary.awaitAnswer("barman", slotNames)
	replica.start()
	replica.until("it reports no source", func(in model.Instance) bool {
		return in.Following == "" && strings.Contains(in.Reason, "is not connected")
	})
	// An older segment stays behind if it had not been archived at the checkpoint.
	primary.ask("copy (select 1) to '" + primary.ask("show data_directory") + "/pg_wal/000000010000000000000000'")
	if _, err := replica.try(model.OpFollow, model.Args{Epoch: 1, From: primary.cfg.Address}); !errors.Is(err, dbhooks.ErrDiverged) {
		t.Errorf("follow: got %v, want %v", err, dbhooks.ErrDiverged)
	}
}

// A logical consumer sees every change across switchovers if the PostgreSQL version can copy its
// slot. Otherwise the loss is reported beforehand, and no slot is left that would skip changes.
func TestLogicalSlots(t *testing.T) {
	t.Parallel()
	a, b := pair(t, server(t), nil)
	for _, n := range []*instance{b, a} {
		n.restartWith(map[string]string{"wal_level": "logical"})
	}
	a.must(model.OpPromote, model.Args{Epoch: 1})
	b.must(model.OpFollow, model.Args{Epoch: 1, From: a.cfg.Address})
	a.ask("create table kv (k text)")
	warns := func(in model.Instance) bool { return strings.Contains(strings.Join(in.Differs, ""), "(cdc)") }
	if a.ask("select current_setting('server_version_num')::int < 170000") == "t" {
		a.ask("select pg_create_logical_replication_slot('cdc', 'test_decoding')")
		a.untilWithUpkeep("it warns", warns)
		a.switchOver(b, 1)
		if got := b.ask(slotNames); strings.Contains(got, "cdc") {
			t.Errorf("slots of the next primary: got %s", got)
		}
		return
	}
	a.ask("select pg_create_logical_replication_slot('cdc', 'test_decoding', failover => true)")
	b.untilWithUpkeep("it warns while it has no copy", warns)
	const consume = "select string_agg(data, ' ') from pg_logical_slot_get_changes('cdc', null, null)"
	for i, word := range []string{"there", "back", "again"} {
		a.awaitAnswer(postgres.Slot(b.cfg.Address), "show synchronized_standby_slots")
		b.untilWithUpkeep("it has a copy", func(in model.Instance) bool {
			a.ask("select pg_log_standby_snapshot(), pg_current_xact_id()")
			a.ask(consume)
			return !warns(in) && b.ask("select synced and not temporary from pg_replication_slots where slot_name = 'cdc'") == "t"
		})
		a.ask("insert into kv values ('before " + word + "')")
		a.switchOver(b, uint64(i+1))
		a, b = b, a
		a.ask("insert into kv values ('after " + word + "')")
		if got := a.ask(consume); !strings.Contains(got, "before "+word) || !strings.Contains(got, "after "+word) {
			t.Fatalf("%s: the consumer got %q", word, got)
		}
	}
}

func TestOnlyAnUpkeepStepDropsASlot(t *testing.T) {
	t.Parallel()
	primary, replica := pair(t, server(t), nil)
	const create = "select pg_create_physical_replication_slot('ferryman_left_1_abcdef', true)"
	const count = "select count(*) from pg_replication_slots where slot_name = 'ferryman_left_1_abcdef'"
	reported := func() model.Args {
		in := replica.until("it reports the slot", func(in model.Instance) bool {
			replica.Due()
			succeed(t, replica.Tend(t.Context()))
			return len(in.Upkeep) == 1
		})
		replica.answers(count, "1")
		return model.Args{Upkeep: &in.Upkeep[0]}
	}
	replica.ask(create)
	args := reported()
	primary.ask(create) // the slot is needed after all
	if r := replica.must(model.OpUpkeep, args); len(r.Notes) > 0 {
		t.Errorf("got notes %q, want nothing done", r.Notes)
	}
	primary.ask("select pg_drop_replication_slot('ferryman_left_1_abcdef')")
	hasNote(t, replica.must(model.OpUpkeep, reported()), "dropped replication slot ferryman_left_1_abcdef")
	replica.answers(count, "0")
	if in, err := replica.Status(t.Context()); err != nil || len(in.Upkeep) > 0 {
		t.Errorf("got %+v, %v; want no task left", in.Upkeep, err)
	}
}
