//go:build lab

package lab

import (
	"cmp"
	"fmt"
	"slices"
	"strconv"
	"testing"
	"time"

	"ferryman/internal/testing/schema"
	"ferryman/model"
	"ferryman/test/internal/harness"
)

// postgresScenario begins and ends with a healthy cluster and has its own recorder, so it can run
// alone.
type postgresScenario struct {
	name     string
	run      func(*testing.T, *harness.Recorder)
	database string // keys under database in the desired state; empty means synchronous
	writers  int    // per host; zero means one
	long     bool   // only with FERRYMAN_LONG
}

const asynchronous = ", durability: local"

func (s postgresCluster) scenarios() []postgresScenario {
	return []postgresScenario{
		{name: "repeated switchovers", run: s.repeatSwitchover, writers: 8},
		{name: "a switchover is aborted", run: s.abortSwitchover},
		{name: "a switchover to a stalled standby", run: s.switchOverToStalled},
		// This comes early, because automatic failover stops after three failovers.
		{name: "a backend does not exit", run: s.switchOverWithStuckBackend, long: true},
		{name: "durability is required", run: s.loseStandbysWhenRequired, long: true},
		{name: "the primary's host is partitioned", run: s.partitionFromPeers},
		{name: "the postmaster is suspended", run: s.suspendPostmaster},
		{name: "the postmaster is killed", run: s.killPostmasters},
		{name: "the primary is restarted", run: s.restartPrimary},
		{name: "a backend crashes", run: s.crashBackend},
		{name: "the primary's host is lost while a standby lacks writes", run: s.losePrimaryWithLaggingStandby},
		{name: "an old primary is started by hand", run: s.restartOldPrimaryByHand},
		{name: "a backend is orphaned", run: s.orphanBackend},
		{name: "agent and guard are killed", run: s.killAgentAndGuard, long: true},
		{name: "the agent hangs", run: s.suspendAgent, long: true},
		{name: "hosts are rebooted", run: s.rebootHosts, long: true},
		{name: "a slow recovery", run: s.slowDownRecovery, long: true},
		{name: "the package is reinstalled", run: s.reinstallPackage, long: true},
		{name: "a primary that cannot start again", run: s.killUnstartablePrimary, long: true},
		{name: "all hosts lose power", run: s.loseAllHosts, long: true},
		{name: "all hosts boot with a typo in the agent's configuration", run: s.bootWithTypo, long: true},
		{name: "durability is preferred", run: s.loseStandbysWhenPreferred, database: ", durability: preferred", long: true},
		{name: "durability is local", run: s.partitionAsyncPrimary, database: asynchronous},
		{name: "hosts are powered off in turn", run: s.powerOffInTurn, database: asynchronous},
		{name: "a rewind fails", run: s.failRewind, long: true},
		{name: "queries block replay on the standbys", run: s.losePrimaryWithBlockedReplay, database: withLongQueries, long: true},
		{name: "a standby is down for longer than WAL is retained", run: s.outlastWALRetention, database: withLittleWAL, long: true},
		{name: "WAL receivers that never confirm", run: s.switchOverWithStuckReceiver, database: withStreams, long: true},
		{name: "a stuck standby", run: s.switchOverWithStuckStandby, database: withStreams, long: true},
		{name: "archiving hangs", run: s.switchOverWithBlockedArchive, database: withArchive, long: true},
		{name: "a switchover is aborted while archiving hangs", run: s.abortSwitchoverWithBlockedArchive, database: withArchive, long: true},
		{name: "max_connections is raised and lowered", run: s.changeMaxConnections, long: true},
		// These come last: a volume is not mounted again after a boot.
		{name: "the WAL disk is full", run: s.fillWALDisk, long: true},
		{name: "the disk is frozen", run: s.freezeDisk, long: true},
		{name: "the disk is read-only", run: s.abortDisk, long: true},
	}
}

// TestPostgreSQLOnHosts checks that a cluster of Debian's PostgreSQL loses no acknowledged write
// through faults of hosts, processes and packages.
func TestPostgreSQLOnHosts(t *testing.T) {
	s := newPostgresCluster(t)
	began := time.Now()
	s.bootstrapProduction(t, "")
	t.Logf("bootstrap took %s", time.Since(began).Round(100*time.Millisecond))
	s.runInSrv(t, labHosts[1], setupGuide(t, "New cluster")[3])
	tables := s.loadSchema(t, harness.Rounds(20, schema.DefaultTables))
	t.Run("clone from a backup", func(t *testing.T) {
		defer s.diagnoseOnFailure(t, time.Now())
		s.cloneFromBackup(t)
	})
	// A restore discards committed rows, so it runs without the scenarios' client.
	t.Run("point-in-time restore", func(t *testing.T) {
		defer s.diagnoseOnFailure(t, time.Now())
		s.restoreToPointInTime(t)
	})
	tables.change(t, true)
	for i, sc := range s.scenarios() {
		if sc.long && !harness.Long(t, sc.name) {
			continue
		}
		if !t.Run(sc.name, func(t *testing.T) { s.runScenario(t, strconv.Itoa(i), sc) }) {
			s.awaitHealthy(t) // the next scenario needs a healthy cluster
		}
	}
	tables.compare(t, labHosts...)
}

// runScenario runs a scenario under a recorder with the given name, and verifies its writes.
func (s postgresCluster) runScenario(t *testing.T, client string, sc postgresScenario) {
	began := time.Now()
	t.Cleanup(func() {
		s.lab(t, "heal")
		for _, h := range labHosts {
			if _, err := s.try(h, "true"); err != nil {
				s.lab(t, "start", h)
			}
		}
	})
	defer s.diagnoseOnFailure(t, began)
	s.setDatabase(t, cmp.Or(sc.database, synchronous))
	least, open := harness.Acknowledged, openPostgres
	if sc.database == asynchronous {
		least, open = harness.Accepted, openAsync
	} else {
		s.await(t, "writes wait for a standby", harness.Holds(func(r model.Report) bool { return r.State.Primary.SyncReplicas > 0 }))
	}
	writers := max(1, sc.writers)
	calm := harness.Load{
		Writers:  writers,
		Interval: time.Duration(writers) * 10 * time.Millisecond,
		Reports:  500 * time.Millisecond,
	}
	rec := calm.Start(t, s.report, client, least, open)
	rec.AwaitFirstWrite(t)
	rec.Visitor.AwaitAll(t)
	sc.run(t, rec)
	rec.AwaitWrite(t)
	rec.Verify(t, s.awaitHealthy(t), postgresReader{})
	s.removePreservedData(t)
}

// removePreservedData frees the hosts' disks, which are in memory.
func (s postgresCluster) removePreservedData(t *testing.T) {
	t.Helper()
	s.runOnEach(t, "ferryman set-aside remove --older-than 0s")
}

// diagnoseOnFailure logs the status, recent events, and each server's log and processes.
func (s postgresCluster) diagnoseOnFailure(t *testing.T, since time.Time) {
	if !t.Failed() {
		return
	}
	if r, err := s.report(t.Context()); err == nil {
		r.State.Events = slices.DeleteFunc(r.State.Events, func(e model.Event) bool {
			return e.Time.Before(since)
		})
		status, _ := s.try(harness.NameOf(r, r.View.Self), "ferryman", "status")
		t.Logf("events and status:\n%s%s", harness.EventLog(r), status)
	}
	script := fmt.Sprintf(`
		relevant() {
			grep -av 'read-only trans\|STATEMENT\|FATAL:  the database system is' | tail -n 40
		}
		journalctl -o cat --since=@%d -u %s -u ferryman-guard | relevant
		relevant </var/log/postgresql/postgresql-15-main.log
		ps -u postgres -o pid,stat,args`, since.Unix(), instance)
	for _, host := range labHosts {
		out, _ := s.try(host, "sh", "-c", script)
		t.Logf("server on %s:\n%s", host, out)
	}
}
