package postgres_test

import (
	"syscall"
	"testing"
	"time"

	"ferryman"
	"ferryman/dbhooks"
)

func TestApplyDelaySurvivesRestartAndSwitchover(t *testing.T) {
	t.Parallel()
	primary, next := pair(t, server(t), nil)
	delayed := newInstance(t, server(t), nil)
	delayed.rejoins(ferryman.OpClone, primary, 1)
	delayed.setCluster(dbhooks.ClusterInfo{Settings: ferryman.NodeSettings{ApplyDelay: ferryman.Duration(time.Hour)}})
	delayed.comesTo("1h", "show recovery_min_apply_delay")
	primary.ask("create table t ()")
	flushed := primary.ask("select pg_current_wal_flush_lsn()")
	delayed.comesTo("t", "select pg_last_wal_receive_lsn() >= '"+flushed+"'")
	const tables = "select count(*) from pg_class where relname = 't'"
	staysDelayed := func(epoch uint64, source *instance) {
		t.Helper()
		delayed.followAt(epoch, source)
		delayed.until("it is healthy", func(in ferryman.Instance) bool {
			return in.Healthy && in.Following == source.cfg.Address
		})
		delayed.answers(tables, "0")
	}

	delayed.stopWith(syscall.SIGINT)
	delayed.start()
	staysDelayed(1, primary)
	primary.handsOver(next, 1)
	staysDelayed(2, next)

	delayed.setCluster(dbhooks.ClusterInfo{}) // as if the delay had passed
	delayed.tended("it streams", func(in ferryman.Instance) bool { return in.Streaming })
	delayed.answers(tables, "1")
}

func TestDelayedStandbyAtTheEndOfATimeline(t *testing.T) {
	t.Parallel()
	primary, next := pair(t, server(t), nil)
	delayed := newInstance(t, server(t), nil)
	delayed.rejoins(ferryman.OpClone, primary, 1)
	delayed.setCluster(dbhooks.ClusterInfo{Settings: ferryman.NodeSettings{ApplyDelay: ferryman.Duration(time.Hour)}})
	delayed.comesTo("1h", "show recovery_min_apply_delay")
	delayed.stopWith(syscall.SIGINT)
	primary.ask("create table t ()")
	primary.handsOver(next, 1)

	delayed.start()
	delayed.followAt(2, next)
	delayed.comesTo("waiting", "select status from pg_stat_wal_receiver")
	delayed.until("it is healthy", func(in ferryman.Instance) bool {
		return in.Healthy && in.Following == next.cfg.Address
	})
	delayed.followAt(2, next)
	delayed.answers("select count(*) from pg_class where relname = 't'", "0")
}
