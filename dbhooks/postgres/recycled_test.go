package postgres_test

import (
	"os"
	"strconv"
	"syscall"
	"testing"

	"ferryman/model"
)

func TestPositionOfStandbyOnRecycledSegment(t *testing.T) {
	t.Parallel()
	primary, replica := pair(t, server(t), nil)
	// Equal transactions at the start of two segments put their records at the same offsets.
	fillSegment := func(transactions int) {
		primary.ask("select pg_switch_wal()")
		for range transactions {
			primary.ask("select pg_logical_emit_message(true, 'prefix', 'text')")
		}
		end := primary.ask("select pg_current_wal_flush_lsn() - '0/0'")
		replica.awaitAnswer("t", "select pg_last_wal_replay_lsn() - '0/0' >= "+end)
	}
	fillSegment(20)
	used, err := os.ReadFile(replica.inData("pg_wal/" + primary.ask("select pg_walfile_name(pg_current_wal_lsn())")))
	succeed(t, err)
	next := primary.ask("select pg_walfile_name(pg_current_wal_lsn() + 16 * 1024 * 1024)")
	succeed(t, os.WriteFile(replica.inData("pg_wal/"+next), used, 0o600))
	fillSegment(2)
	primary.stopWith(syscall.SIGQUIT)

	got := replica.until("it is disconnected", func(in model.Instance) bool { return !in.Streaming && in.History != "" })
	received := replica.ask("select pg_last_wal_receive_lsn() - '0/0'")
	if position := strconv.FormatUint(got.Position, 10); position != received {
		t.Errorf("the running standby reports position %s, but has received %s", position, received)
	}
	replica.stopWith(syscall.SIGINT)
	got = replica.until("it is down", func(in model.Instance) bool { return !in.Running && in.History != "" })
	if position := strconv.FormatUint(got.Position, 10); position != received {
		t.Errorf("the stopped standby reports position %s, but has received %s", position, received)
	}
}
