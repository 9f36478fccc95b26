package postgres_test

import (
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"ferryman/dbhooks"
	"ferryman/model"
)

const namedTarget = "recovery_target_name = 'before'\n"

func (n *instance) refusesToStart(target string) {
	n.t.Helper()
	_, err := n.Command(n.t.Context(), "")
	failsWith(n.t, err, "point-in-time recovery ("+target)
}

func TestRestoredStandbyKeepsItsRecoveryTarget(t *testing.T) {
	t.Parallel()
	n, replica, _ := archiving(t)
	replica.stopWith(syscall.SIGINT)
	file := n.includeFile()
	backup := n.backUp()
	n.ask("select pg_create_restore_point('before')")
	n.ask("drop table t")
	n.archived()
	n.plantFiles(namedTarget, file) // a leftover for the primary, but not for the backup
	n.promoteAt(2)
	n.stopWith(syscall.SIGINT)
	succeed(t, os.RemoveAll(n.inData("")), os.Rename(backup, n.inData("")))
	n.plantFiles(namedTarget, file)
	n.plantFiles("", "standby.signal")
	n.refusesToStart("recovery_target_name")
	n.setCluster(dbhooks.ClusterInfo{Paused: true})
	n.start()
	n.until("it is at its target", func(in model.Instance) bool {
		return in.Detail != nil && in.Detail.Paused
	})
	n.answers("select count(*) from t", "0")
}

func TestNewRecoveryTargetPreventsAStandbysStart(t *testing.T) {
	t.Parallel()
	primary, n := pair(t, server(t), nil)
	file := n.includeFile()
	n.plantFiles(namedTarget, file)
	n.untilWithUpkeep("it warns", warnsOf("next start will be refused"))
	n.stopWith(syscall.SIGINT)
	n.refusesToStart("recovery_target_name")
	n.plantFiles("", file)
	n.start()

	// A cold copy of a primary has no backup_label, and its interlock overrides recovery_target.
	file = primary.includeFile()
	primary.stopWith(syscall.SIGINT)
	primary.plantFiles("recovery_target = immediate\n", file)
	primary.plantFiles("", "standby.signal")
	primary.refusesToStart("recovery_target = 'immediate'")
}

func TestLeftoverRecoveryTargetDoesNotPreventAStart(t *testing.T) {
	t.Parallel()
	a, b := newInstance(t, server(t), nil).bootstrap(), newInstance(t, server(t), nil)
	a.plantFiles(namedTarget, a.includeFile())
	restart := func(n *instance) {
		t.Helper()
		n.stopWith(syscall.SIGINT)
		n.start()
	}
	restart(a)
	a.promoteAt(1)
	b.start()
	b.rejoins(model.OpClone, a, 1) // which copies the target
	a.switchOver(b, 1)
	restart(a)
	a.followAt(2, b)

	// An earlier release has recorded no leftovers, on a standby or on a primary.
	forget := func(n *instance) {
		succeed(t, os.Remove(n.inData(filepath.Join("pgsql_tmp", "ferryman-leftover-targets"))))
	}
	forget(a)
	a.tendTwice()
	restart(a)
	a.followAt(2, b)
	forget(b)
	b.plantFiles("", "standby.signal")
	restart(b)
	b.promoteAt(2)
}

func TestParameterPauseIsNotMistakenForTheRecoveryTarget(t *testing.T) {
	t.Parallel()
	n, replica, _ := archiving(t)
	replica.stopWith(syscall.SIGINT)
	backup := n.backUp()
	n.ask("alter system set max_connections = 120")
	n.stopWith(syscall.SIGINT)
	n.start()
	n.promoteAt(2)
	n.ask("insert into t values (1)")
	n.ask("select pg_create_restore_point('before')")
	n.ask("drop table t")
	n.archived()
	n.stopWith(syscall.SIGINT)
	n.setCluster(dbhooks.ClusterInfo{Paused: true})
	succeed(t, os.RemoveAll(n.inData("")), os.Rename(backup, n.inData("")))
	n.plantFiles(namedTarget, "postgresql.auto.conf")
	n.plantFiles("", "recovery.signal")
	pauses := func(reason string) model.Instance {
		t.Helper()
		n.launch()
		return n.until(reason, func(in model.Instance) bool { return strings.Contains(in.Reason, reason) })
	}
	if in := pauses("has not reached its target"); in.History != "" {
		t.Errorf("got history %q, with which the data could be declared authoritative", in.History)
	}
	n.setCluster(dbhooks.ClusterInfo{})
	_, err := n.try(model.OpPromote, model.Args{Epoch: 3})
	failsWith(t, err, "PostgreSQL exited")
	<-n.ended
	n.refusesToStart("recovery_target_name")

	n.setCluster(dbhooks.ClusterInfo{Paused: true})
	if in := pauses("check the data"); !strings.Contains(in.RecoveryTarget, "recovery_target_name") {
		t.Errorf("got recovery target %q, without which a plain resume would undo the recovery", in.RecoveryTarget)
	}
	n.setCluster(dbhooks.ClusterInfo{})
	n.promoteAt(4)
	n.answers("select count(*) from t", "1")
}
