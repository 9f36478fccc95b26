package postgres_test

import (
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"ferryman/dbhooks"
	"ferryman/model"
)

func TestApplyDelaySurvivesRestartAndSwitchover(t *testing.T) {
	t.Parallel()
	primary, next := pair(t, server(t), nil)
	delayed := newInstance(t, server(t), nil)
	delayed.rejoins(model.OpClone, primary, 1)
	delayed.setCluster(dbhooks.ClusterInfo{Settings: model.NodeSettings{ApplyDelay: model.Duration(time.Hour)}})
	delayed.awaitAnswer("1h", "show recovery_min_apply_delay")
	primary.ask("create table t ()")
	flushed := primary.ask("select pg_current_wal_flush_lsn()")
	delayed.awaitAnswer("t", "select pg_last_wal_receive_lsn() >= '"+flushed+"'")
	const tables = "select count(*) from pg_class where relname = 't'"
	staysDelayed := func(epoch uint64, source *instance) {
		t.Helper()
		delayed.followAt(epoch, source)
		delayed.until("it is healthy", func(in model.Instance) bool {
			return in.Healthy && in.Following == source.cfg.Address
		})
		delayed.answers(tables, "0")
	}

	delayed.stopWith(syscall.SIGINT)
	delayed.start()
	staysDelayed(1, primary)
	primary.switchOver(next, 1)
	staysDelayed(2, next)

	delayed.setCluster(dbhooks.ClusterInfo{}) // as if the delay had passed
	delayed.untilWithUpkeep("it streams", func(in model.Instance) bool { return in.Streaming })
	delayed.answers(tables, "1")
}

// This is the documented procedure for undoing a mistake with a delayed replica.
func TestDelayedStandbyIsPromotedBeforeAMistake(t *testing.T) {
	t.Parallel()
	primary, delayed := pair(t, server(t), nil)
	const tables = "select count(*) from pg_class where relname = 'precious'"
	settings := model.NodeSettings{ApplyDelay: model.Duration(time.Hour)}
	delayed.setCluster(dbhooks.ClusterInfo{Settings: settings})
	delayed.awaitAnswer("1h", "show recovery_min_apply_delay")
	primary.ask("create table precious ()")
	before := primary.ask("select now()")
	primary.ask("drop table precious")
	delayed.awaitAnswer("t", "select pg_last_wal_receive_lsn() >= '"+primary.ask("select pg_current_wal_flush_lsn()")+"'")
	delayed.until("it holds WAL back", func(in model.Instance) bool { return in.Unapplied })

	delayed.setCluster(dbhooks.ClusterInfo{Settings: settings, Paused: true})
	delayed.ask("alter system set recovery_target_time = '" + before + "'")
	delayed.ask("alter system set recovery_min_apply_delay = 0")
	primary.stopWith(syscall.SIGINT)
	delayed.stopWith(syscall.SIGINT)
	delayed.start()
	in := delayed.until("it is at its target", func(in model.Instance) bool {
		return strings.HasPrefix(in.Reason, "recovery is paused")
	})
	if in.Unapplied {
		t.Error("a promotion at the target is said to apply more WAL")
	}
	delayed.setCluster(dbhooks.ClusterInfo{Settings: settings})
	delayed.promoteAt(2)
	delayed.answers(tables, "1")
}

func TestDelayedStandbyAtTheEndOfATimeline(t *testing.T) {
	t.Parallel()
	primary, next := pair(t, server(t), nil)
	delayed := newInstance(t, server(t), nil)
	delayed.rejoins(model.OpClone, primary, 1)
	delayed.setCluster(dbhooks.ClusterInfo{Settings: model.NodeSettings{ApplyDelay: model.Duration(time.Hour)}})
	delayed.awaitAnswer("1h", "show recovery_min_apply_delay")
	delayed.stopWith(syscall.SIGINT)
	primary.ask("create table t ()")
	primary.switchOver(next, 1)

	delayed.start()
	delayed.followAt(2, next)
	delayed.awaitAnswer("waiting", "select status from pg_stat_wal_receiver")
	delayed.until("it is healthy", func(in model.Instance) bool {
		return in.Healthy && in.Following == next.cfg.Address
	})
	delayed.followAt(2, next)
	delayed.answers("select count(*) from pg_class where relname = 't'", "0")
}

func TestDelaySetByAlterSystemIsReported(t *testing.T) {
	t.Parallel()
	primary, delayed := pair(t, server(t), nil)
	delayed.ask("alter system set recovery_min_apply_delay = '1h'")
	delayed.ask("select pg_reload_conf()")
	delayed.until("it warns", warnsOf("recovery_min_apply_delay"))
	primary.ask("create table t ()")
	flushed := primary.ask("select pg_current_wal_flush_lsn() - '0/0'")
	delayed.awaitAnswer("t", "select pg_last_wal_receive_lsn() - '0/0' >= "+flushed)
	primary.stopImmediately()

	answer := delayed.must(model.OpPreflight, model.Args{Epoch: 2, Alone: true})
	if want, _ := strconv.ParseUint(flushed, 10, 64); answer.Position < want {
		t.Errorf("got position %d, want the received WAL up to %d", answer.Position, want)
	}
	if in, err := delayed.Status(t.Context()); err != nil || !in.Unapplied {
		t.Errorf("got %+v, %v; want unapplied WAL", in, err)
	}
}
