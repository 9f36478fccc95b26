package postgres_test

import (
	"slices"
	"strings"
	"testing"
	"time"

	"ferryman/dbhooks"
	"ferryman/model"
)

// addDetail adds the engine's monitoring details to in, and reports whether there are any.
func (n *instance) addDetail(in *model.Instance) bool {
	dbhooks.Show(n.t.Context(), n.Engine, in)
	return in.Detail != nil
}

// The monitoring details match the servers' own statistics.
func TestMonitoringDetailMatchesTheServers(t *testing.T) {
	t.Parallel()
	primary, replica := pair(t, server(t), nil)
	replica.untilWithUpkeep("its clone slot is dropped", func(model.Instance) bool {
		return primary.ask("select count(*) from pg_replication_slots") == "1"
	})
	primary.ask("alter system set max_connections = 123")
	primary.ask("select pg_create_physical_replication_slot('unused', true); create table t (n int); insert into t values (1)")
	primary.ask("select pg_reload_conf()")
	in := primary.until("what waits for a restart", func(in model.Instance) bool { return primary.addDetail(&in) && len(in.Detail.Restart) > 0 })
	d := in.Detail
	if want := []model.Pending{{Name: "max_connections", Old: "100", New: "123"}}; !slices.Equal(d.Restart, want) {
		t.Errorf("parameters that wait for a restart: got %+v, want %+v", d.Restart, want)
	}
	at := slices.IndexFunc(d.Slots, func(s model.Slot) bool { return s.Name == "unused" })
	if at < 0 || d.Slots[at].Active || d.Slots[at].Keeps == 0 || len(d.Slots) != 2 {
		t.Errorf("slots: got %+v, want the replica's and an unused one that retains WAL", d.Slots)
	}
	if system := primary.ask("select system_identifier from pg_control_system()"); d.System != system {
		t.Errorf("system identifier: got %s, want %s", d.System, system)
	}
	if d.Timeline != 2 || d.Release < 130000 || time.Since(d.Started).Abs() > patience || d.Archive != nil || d.Disk == nil || d.Disk.Free == 0 || d.Disk.Free > d.Disk.Size {
		t.Errorf("the primary: got %+v, disk %+v", d, d.Disk)
	}
	if d.Encoding != "UTF8" || d.Locale != "C.UTF-8" || !d.Checksums || d.Slots[0].Left == 0 {
		t.Errorf("how it was made, and what its slots have left: got %+v", d)
	}
	if len(d.Streams) != 1 || d.Streams[0].Name != replica.cfg.Address || d.Streams[0].State != "streaming" || d.Streams[0].Sync != "async" || d.Streams[0].User != "postgres" || d.Streams[0].Host != "127.0.0.1" {
		t.Errorf("streaming replicas: got %+v, want the replica", d.Streams)
	}
	in = replica.until("it has replayed all", func(in model.Instance) bool {
		return in.Detail != nil && in.Detail.Replayed == in.Position && in.Position >= d.Replayed && !in.Detail.Committed.IsZero()
	})
	if r := in.Detail; r.System != d.System || r.Timeline != d.Timeline || r.Received != r.Replayed || r.Paused || len(r.Streams) != 0 || time.Since(r.Committed).Abs() > patience {
		t.Errorf("the replica: got %+v", r)
	}
	replica.ask("select pg_wal_replay_pause()")
	if in := replica.until("it is paused", func(in model.Instance) bool { return !in.Healthy }); !in.Detail.Paused {
		t.Errorf("a replica that does not replay: got %+v", in.Detail)
	}
}

// A failing archiver is reported with the file that it cannot archive.
func TestMonitoringDetailShowsArchiveFailure(t *testing.T) {
	t.Parallel()
	n := newInstance(t, server(t), nil)
	n.start()
	n.must(model.OpInitialise, model.Args{})
	n.must(model.OpConfigure, model.Args{Parameters: map[string]string{"archive_mode": "on", "archive_command": "false"}})
	n.must(model.OpFence, model.Args{Epoch: 1})
	<-n.ended
	n.start()
	n.must(model.OpPromote, model.Args{Epoch: 2})
	file := n.ask("select pg_walfile_name(pg_switch_wal())")
	in := n.until("its archive fails", func(in model.Instance) bool {
		return n.addDetail(&in) && in.Detail.Archive != nil && !in.Detail.Archive.Failed.IsZero() && in.Detail.Archive.Waiting > 0
	})
	if a := in.Detail.Archive; !a.Last.IsZero() || a.File == "" || a.File > file {
		t.Errorf("archive: got %+v, want none archived, and to fail with %s or one before", a, file)
	}
}

// A query that blocks replay is identified. A standby whose replay is blocked after a restart still
// reports all the WAL on its disk, because the primary has acknowledged those commits.
func TestBlockedReplayIsReported(t *testing.T) {
	t.Parallel()
	primary, replica := pair(t, server(t), nil)
	replica.must(model.OpConfigure, model.Args{Parameters: map[string]string{"max_standby_streaming_delay": "-1"}})
	primary.ask("create table kv (k int)")
	replica.awaitAnswer("kv", "select to_regclass('kv')")
	reader, err := client(t.Context(), replica.cfg, "postgres")
	if err == nil {
		_, err = reader.Exec(t.Context(), "set application_name = report; begin; select * from kv").ReadAll()
	}
	if err != nil {
		t.Fatal(err)
	}
	defer reader.Close(t.Context())
	primary.ask("truncate kv")
	replica.until("it names the reader", func(in model.Instance) bool {
		return replica.addDetail(&in) && strings.Contains(in.Detail.HeldBy, "'report'")
	})

	delayed := map[string]string{"recovery_min_apply_delay": "1h"}
	replica.restartWith(nil)
	replica.must(model.OpFollow, model.Args{Epoch: 1, From: primary.cfg.Address})
	replica.must(model.OpConfigure, model.Args{Parameters: delayed})
	primary.ask("insert into kv values (1)")
	primary.ask("insert into kv values (2)")
	final := primary.must(model.OpFence, model.Args{Epoch: 1})
	replica.restartWith(delayed)
	if r := replica.must(model.OpPreflight, model.Args{Epoch: 2, Alone: true}); r.Position != final.Position || len(r.Blockers) > 0 {
		t.Errorf("what it holds: got %+v, want %d", r, final.Position)
	}
	replica.must(model.OpPromote, model.Args{Epoch: 2})
	if got := replica.ask("select count(*) from kv"); got != "2" {
		t.Errorf("rows: got %s, want 2", got)
	}
	replica.must(model.OpFence, model.Args{Epoch: 2})
	<-replica.ended
	replica.start()
	replica.until("the fork position is reported", func(in model.Instance) bool { return in.Running && in.Fork == final.Position })
}
