package postgres_test

import (
	"bytes"
	"context"
	"errors"
	"net"
	"os"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"ferryman/dbhooks"
	"ferryman/dbhooks/postgres/internal/session"
	"ferryman/model"
)

// A replica that was down for longer than the primary retains WAL reports that, and is cloned
// again.
func TestReplicaBeyondWALRetentionIsRecloned(t *testing.T) {
	t.Parallel()
	primary, replica := pair(t, server(t), nil)
	primary.must(model.OpConfigure, model.Args{Parameters: map[string]string{"max_slot_wal_keep_size": "1MB", "wal_keep_size": "0"}})
	replica.must(model.OpFence, model.Args{Epoch: 1})
	<-replica.ended
	primary.ask("create table kv (k text)")
	for range 5 {
		primary.ask("insert into kv values ('while it was away')")
		primary.ask("select pg_switch_wal()")
	}
	for range 2 {
		primary.ask("checkpoint")
	}
	replica.start()
	from := model.Args{Epoch: 1, From: primary.cfg.Address}
	if _, err := replica.try(model.OpFollow, from); !errors.Is(err, dbhooks.ErrDiverged) {
		t.Errorf("follow: got %v, want %v", err, dbhooks.ErrDiverged)
	}
	if _, err := replica.try(model.OpRewind, from); err == nil {
		t.Error("rewind: got nil, want an error that a clone is required")
	}
	replica.must(model.OpClone, from)
	<-replica.ended
	replica.start()
	replica.must(model.OpFollow, from)
	if got := replica.ask("select count(*) from kv"); got != "5" {
		t.Errorf("rows: got %s, want 5", got)
	}
}

// A query on a replica can block replay, but not a promotion.
func TestReadersDoNotBlockPromotion(t *testing.T) {
	t.Parallel()
	t.Run("snapshot", func(t *testing.T) {
		promotePastReader(t, "select 1", "begin isolation level repeatable read; select count(*) from kv")
	})
	t.Run("pinned page", func(t *testing.T) {
		promotePastReader(t, "delete from kv where k <= 100", "begin; declare c cursor for select * from kv; fetch c")
	})
}

// promotePastReader runs prepare on the primary and then read on the replica, vacuums the rows that
// the reader needs or has pinned, and switches over.
func promotePastReader(t *testing.T, prepare, read string) {
	t.Parallel()
	primary, replica := pair(t, server(t), nil)
	primary.ask("create table kv with (autovacuum_enabled = off) as select generate_series(1, 1000) k")
	primary.ask(prepare)
	at := primary.until("it is the primary", func(in model.Instance) bool { return in.Writable })
	replica.must(model.OpConfigure, model.Args{Parameters: map[string]string{"max_standby_streaming_delay": "-1"}})
	replica.must(model.OpVerify, model.Args{History: at.History, Position: at.Position})
	reader, err := client(t.Context(), replica.cfg, "postgres")
	if err != nil {
		t.Fatal(err)
	}
	defer reader.Close(t.Context())
	if _, err := reader.Exec(t.Context(), read).ReadAll(); err != nil {
		t.Fatal(err)
	}
	primary.ask("vacuum kv")
	primary.ask("delete from kv where k <= 500")
	primary.ask("vacuum kv")
	primary.ask("insert into kv values (0)")
	final := primary.must(model.OpFence, model.Args{Epoch: 1})
	began := time.Now()
	replica.must(model.OpVerify, model.Args{History: final.History, Position: final.Position})
	replica.must(model.OpPromote, model.Args{Epoch: 2})
	t.Logf("verified and promoted within %s", time.Since(began))
	if got := replica.ask("select count(*) from kv"); got != "501" {
		t.Errorf("rows: got %s, want 501", got)
	}
}

func TestWaitEventsExist(t *testing.T) {
	t.Parallel()
	n := newInstance(t, server(t), nil)
	n.bootstrap()
	program, err := os.ReadFile(n.cfg.Program)
	succeed(t, err)
	exists := func(name string) bool { return bytes.Contains(program, []byte(name+"\x00")) }
	if n.ask("select to_regclass('pg_wait_events') is not null") == "t" { // from 17 on
		exists = func(name string) bool { return n.ask("select 1 from pg_wait_events where name = '"+name+"'") != "" }
	}
	for _, names := range session.WaitEvents() {
		if !slices.ContainsFunc(names, exists) {
			t.Errorf("this version has no wait event %s", strings.Join(names, " or "))
		}
	}
}

// A fence does not wait for a slow archive, and the next primary still has all the WAL.
func TestSlowArchiveDoesNotDelayAFence(t *testing.T) {
	t.Parallel()
	primary, replica := pair(t, server(t), nil)
	slow := model.Args{Parameters: map[string]string{"archive_mode": "on", "archive_command": "sleep 300"}}
	if r := primary.must(model.OpConfigure, slow); !r.RestartNeeded {
		t.Errorf("archive_mode: got %+v, want a restart", r)
	}
	primary.must(model.OpFence, model.Args{Epoch: 1})
	<-primary.ended
	primary.start()
	primary.must(model.OpPromote, model.Args{Epoch: 2})
	from := model.Args{Epoch: 2, From: primary.cfg.Address}
	replica.must(model.OpFollow, from)
	primary.ask("create table kv as select generate_series(1, 1000) k")
	primary.ask("select pg_switch_wal()")
	final := primary.must(model.OpFence, model.Args{Epoch: 2})
	select {
	case <-primary.ended:
		t.Error("the server exited, so its archive was not slow and the test proves nothing")
	default:
	}
	in := primary.until("it is down", func(in model.Instance) bool { return !in.Running })
	if in.Writable || in.History != final.History || in.Position != final.Position {
		t.Errorf("fenced, while it hands files to its archive: got %+v, want it at %d of %s", in, final.Position, final.History)
	}
	replica.must(model.OpVerify, model.Args{History: final.History, Position: final.Position})
	replica.must(model.OpPromote, model.Args{Epoch: 3})
	if got := replica.ask("select count(*) from kv"); got != "1000" {
		t.Errorf("rows: got %s, want 1000", got)
	}
}

// PostgreSQL waits authentication_timeout for a client that connects during a shutdown and dies.
func TestSilentClientDoesNotDelayTheExit(t *testing.T) {
	t.Parallel()
	n := newInstance(t, server(t), nil)
	n.must(model.OpConfigure, model.Args{Parameters: map[string]string{
		"authentication_timeout": "600", "archive_mode": "on",
		"archive_command": "until test -e released; do sleep 0.05; done", // prolongs the shutdown
	}})
	n.bootstrap().must(model.OpFence, model.Args{Epoch: 1})
	conn, err := net.Dial("tcp", n.cfg.Address)
	succeed(t, err)
	defer conn.Close()
	const sslRequest = "\x00\x00\x00\x08\x04\xd2\x16\x2f"
	_, sent := conn.Write([]byte(sslRequest))
	_, answered := conn.Read(make([]byte, 1))
	succeed(t, sent, answered)
	n.plantFiles("", "released")
	n.untilWithUpkeep("it exits", func(model.Instance) bool {
		select {
		case <-n.ended:
			return true
		default:
			return false
		}
	})
}

func TestStoppedReceiverDoesNotHoldUpAFence(t *testing.T) {
	t.Parallel()
	for _, titles := range []string{"on", "off"} {
		t.Run("update_process_title="+titles, func(t *testing.T) {
			primary, replica := newInstance(t, server(t), nil), newInstance(t, server(t), nil)
			primary.must(model.OpConfigure, model.Args{Parameters: map[string]string{
				"update_process_title": titles, "wal_sender_timeout": "0"}})
			replica.rejoins(model.OpClone, primary.bootstrap(), 1)
			receiver, err := strconv.Atoi(replica.ask("select pid from pg_stat_wal_receiver"))
			succeed(t, err)
			succeed(t, syscall.Kill(receiver, syscall.SIGSTOP))
			defer syscall.Kill(receiver, syscall.SIGCONT)
			primary.ask("select pg_logical_emit_message(true, '', repeat('x', 48 << 20))") // fills the socket
			var sent []string
			primary.until("its sender is blocked", func(model.Instance) bool {
				sent = append(sent, primary.ask(`select sent_lsn from pg_stat_replication
					where state = 'streaming' and sent_lsn > flush_lsn and sent_lsn < pg_current_wal_flush_lsn()`))
				last := len(sent) - 1
				return last >= 10 && sent[last] != "" && sent[last] == sent[last-10]
			})
			ctx, cancel := context.WithTimeout(t.Context(), 45*time.Second) // less than tcp_user_timeout
			defer cancel()
			_, err = primary.Do(ctx, model.OpFence, model.Args{Epoch: 1})
			succeed(t, err)
		})
	}
}
