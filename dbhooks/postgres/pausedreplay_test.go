package postgres_test

import (
	"testing"

	"ferryman"
)

func TestPausedReplayIsResumedOnlyForCommits(t *testing.T) {
	t.Parallel()
	primary, n := pair(t, server(t), nil)
	n.ask("select pg_wal_replay_pause()")
	primary.ask("create table t ()")
	n.comesTo("paused", "select pg_get_wal_replay_pause_state()")
	primary.ask("select pg_terminate_backend(pid) from pg_stat_replication where state <> 'startup'")
	n.comesTo("0", "select count(*) from pg_stat_wal_receiver")
	from := ferryman.Args{Epoch: 1, From: primary.cfg.Address}
	if result, err := n.Do(t.Context(), ferryman.OpFollow, from); len(result.Blockers) == 0 {
		t.Fatalf("asynchronous standby: got %+v, %v; want it left paused", result, err)
	}
	sync := &ferryman.Sync{Replicas: 1, Of: []string{n.cfg.Address}}
	primary.must(ferryman.OpSync, ferryman.Args{Sync: sync})
	hasNote(t, n.must(ferryman.OpFollow, from), "resumed the paused WAL replay")
	primary.ask("drop table t")
}
