//go:build lab

package lab

import (
	"errors"
	"testing"
	"time"

	"ferryman/test/internal/harness"
	"ferryman/test/internal/random"
)

// repairs returns actions that damage one replica. They must not affect writes on the primary.
func (s postgresCluster) repairs() []random.Action {
	online := func(script string) actionFunc {
		return func(t *testing.T, on random.Target) { s.disturbReplica(t, on, script) }
	}
	offline := func(script string) actionFunc {
		return online("systemctl stop ferryman; systemctl stop " + instance + "\n" +
			"cd " + pgData + "\n" + script + "\nsystemctl start ferryman")
	}
	return []random.Action{
		{Name: "kill-replica", Do: online(killPostmaster)},
		{Name: "restart-replica-unit", Do: online("systemctl restart " + instance)},
		// The archive still has the first WAL segment when this node starts empty.
		{Name: "wipe-replica", Do: offline("find . -mindepth 1 -delete")},
		{Name: "truncate-wal", Do: offline("truncate -s 4096 pg_wal/????????????????????????")},
		{Name: "remove-control-file", Do: offline("rm global/pg_control")},
		{Name: "remove-standby-signal", Do: offline("rm standby.signal")},
		{Name: "lose-replica", Do: s.loseReplica},
		{Name: "drop-member-slots", Do: s.sqlOnAll("select pg_drop_replication_slot(slot_name) " +
			"from pg_replication_slots where not active and slot_name ~ '^ferryman_'")},
	}
}

// disturbReplica runs a script on the replica and waits until a new postmaster runs there.
func (s postgresCluster) disturbReplica(t *testing.T, on random.Target, script string) {
	t.Helper()
	started := s.mustSQL(t, on.Replica, "select "+startTime)
	s.run(t, on.Replica, script)
	// Ferryman tries three starts before it clones a replica. After many recent restarts, it delays
	// each start by up to a minute.
	harness.Wait{Timeout: 5 * time.Minute, Interval: harness.Slow.Interval}.Until(t, on.Replica+" runs a new standby", func() error {
		if out := s.sql(on.Replica, "select pg_is_in_recovery() and "+startTime+" > "+started); out != "t" {
			return errors.New(out)
		}
		return nil
	})
}

const startTime = "extract(epoch from pg_postmaster_start_time())"
