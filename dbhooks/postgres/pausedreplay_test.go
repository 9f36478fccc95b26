package postgres_test

import (
	"testing"

	"ferryman/model"
)

func TestPausedReplayIsResumedOnlyForCommits(t *testing.T) {
	t.Parallel()
	primary, n := pair(t, server(t), nil)
	n.ask("select pg_wal_replay_pause()")
	primary.ask("create table t ()")
	n.awaitAnswer("paused", "select pg_get_wal_replay_pause_state()")
	primary.ask("select pg_terminate_backend(pid) from pg_stat_replication where state <> 'startup'")
	n.awaitAnswer("0", "select count(*) from pg_stat_wal_receiver")
	from := model.Args{Epoch: 1, From: primary.cfg.Address}
	if result, err := n.Do(t.Context(), model.OpFollow, from); len(result.Blockers) == 0 {
		t.Fatalf("asynchronous standby: got %+v, %v; want it left paused", result, err)
	}
	sync := &model.Sync{Replicas: 1, Of: []string{n.cfg.Address}}
	primary.must(model.OpSync, model.Args{Sync: sync})
	hasNote(t, n.must(model.OpFollow, from), "resumed the paused WAL replay")
	primary.ask("drop table t")
}

func TestRemoteApplyAndStoppedReplayAreReported(t *testing.T) {
	t.Parallel()
	primary, n := pair(t, server(t), nil)
	reports := func(n *instance, what string, test func(*model.Detail) bool) {
		t.Helper()
		n.until(what, func(in model.Instance) bool { return in.Detail != nil && test(in.Detail) })
	}
	reports(primary, "commits await no replay", func(d *model.Detail) bool { return !d.AwaitsReplay })
	primary.ask("alter system set synchronous_commit = remote_apply")
	primary.ask("select pg_reload_conf()")
	reports(primary, "commits await replay", func(d *model.Detail) bool { return d.AwaitsReplay })
	delay := func(value string) {
		n.ask("alter system set recovery_min_apply_delay = '" + value + "'")
		n.ask("select pg_reload_conf()")
		n.awaitAnswer(value, "show recovery_min_apply_delay")
	}
	delay("1h")
	primary.ask("create table t ()")
	reports(n, "replay is blocked", func(d *model.Detail) bool { return d.ReplayBlocked })
	delay("0")
	reports(n, "replay continues", func(d *model.Detail) bool { return !d.ReplayBlocked })
}
