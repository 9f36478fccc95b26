//go:build lab

package lab

import (
	"errors"
	"strings"
	"testing"
	"time"

	"ferryman/model"
	"ferryman/test/internal/harness"
)

// Scenarios of TestPostgreSQLOnHosts: processes that crash, hang or are slow.

// suspendPostmaster sends SIGSTOP to the primary's postmaster. Its backends can still commit, so
// all of them must be gone before another node accepts writes.
func (s postgresCluster) suspendPostmaster(t *testing.T, rec *harness.Recorder) {
	before := s.awaitHealthy(t)
	host, at := harness.PrimaryHost(before), time.Now()
	s.run(t, host, "kill -STOP $(systemctl show --value --property=MainPID "+instance+")")
	after := s.awaitConfirmedFailover(t, rec, before)
	t.Logf("%s replaced %s: no write was acknowledged for %s", harness.PrimaryHost(after), host, s.gapSince(rec, at))
	s.awaitRejoin(t, host, after)
}

// killUnstartablePrimary kills a primary that cannot restart, because ALTER SYSTEM has named a
// missing library. As under real load, the primary has some unsent WAL.
func (s postgresCluster) killUnstartablePrimary(t *testing.T, rec *harness.Recorder) {
	before := s.awaitHealthy(t)
	host, at := harness.PrimaryHost(before), time.Now()
	if out := s.sql(host, "alter system set shared_preload_libraries = 'nope'"); out != "" {
		t.Fatal(out)
	}
	for _, h := range harness.Replicas(before) {
		s.suspendBackend(t, host, "application_name = '"+h+":5432' and query ~ '^START_REPLICATION'")
	}
	s.mustSQL(t, host, "set synchronous_commit = local", "insert into kept values (0)")
	s.run(t, host, killPostmaster)
	after := s.awaitConfirmedFailover(t, rec, before)
	t.Logf("%s replaced %s: no write was acknowledged for %s", harness.PrimaryHost(after), host, s.gapSince(rec, at))
	harness.Slow.Until(t, "an event explains the failed start", func() error {
		if out := s.ferryman(t, host, "events"); !strings.Contains(out, "nope") {
			return errors.New(out)
		}
		return nil
	})
	s.run(t, host, "sed -i /nope/d /var/lib/postgresql/15/main/postgresql.auto.conf")
	s.awaitRejoin(t, host, after)
}

const killPostmaster = "kill -9 $(systemctl show --value --property=MainPID " + instance + ")"

// killPostmasters kills the postmaster of the primary, and then that of a replica.
func (s postgresCluster) killPostmasters(t *testing.T, rec *harness.Recorder) {
	before := s.awaitHealthy(t)
	for _, host := range []string{harness.PrimaryHost(before), harness.Replicas(before)[0]} {
		old := s.unitProperty(t, host, instance, "InvocationID")
		at := time.Now()
		s.run(t, host, killPostmaster)
		harness.Slow.Until(t, "the database of "+host+" is restarted", func() error {
			if now := s.unitProperty(t, host, instance, "InvocationID"); now == old {
				return errors.New("not yet")
			}
			return nil
		})
		after := s.awaitHealthy(t)
		rec.AwaitWrite(t)
		t.Logf("the postmaster of %s was killed, the primary is %s: no write was acknowledged for %s", host, harness.PrimaryHost(after), s.gapSince(rec, at))
		s.checkNoSystemdRestart(t, host, instance)
	}
}

// idleSession opens a session on a host, and suspends its backend.
func (s postgresCluster) idleSession(t *testing.T, host string) (pid string) {
	t.Helper()
	s.inBackground(t, host, "session", "psql -c 'select pg_sleep(3600)'")
	pid, _ = s.suspendBackend(t, host, "wait_event = 'PgSleep'")
	return pid
}

// restartPrimary restarts the primary's unit, which must keep its timeline and unlogged tables.
func (s postgresCluster) restartPrimary(t *testing.T, rec *harness.Recorder) {
	before := s.awaitHealthy(t)
	host := harness.PrimaryHost(before)
	s.mustSQL(t, host, "create unlogged table cache as select 1")
	s.run(t, host, "systemctl restart "+instance)
	after := s.awaitRecovery(t, rec, before)
	if got, want := after.State.Primary.History, before.State.Primary.History; got != want {
		t.Fatalf("timeline is %s after the restart, want %s", got, want)
	}
	if rows := s.mustSQL(t, host, "select count(*) from cache", "drop table cache"); rows != "1" {
		t.Errorf("unlogged table has %s rows after the restart, want 1", rows)
	}
	s.run(t, host, "test ! -e "+pgData+"/standby.signal")
}

// awaitRecovery waits until writes resume after a crash and the cluster is healthy.
func (s postgresCluster) awaitRecovery(t *testing.T, rec *harness.Recorder, before model.Report) model.Report {
	t.Helper()
	at := time.Now()
	harness.Slow.Until(t, "writes resume", func() error {
		return rec.WroteSince(at.Add(time.Second)) // sessions can briefly outlive the crash
	})
	rec.AwaitWrite(t)
	after := s.awaitHealthy(t)
	t.Logf("%s replaced %s: no write was acknowledged for %s", harness.PrimaryHost(after), harness.PrimaryHost(before), s.gapSince(rec, at))
	return after
}

// orphanBackend kills the postmaster while a suspended backend survives it. The backend must be
// gone before a new server starts.
func (s postgresCluster) orphanBackend(t *testing.T, rec *harness.Recorder) {
	before := s.awaitHealthy(t)
	host := harness.PrimaryHost(before)
	orphan := s.idleSession(t, host)
	s.run(t, host, killPostmaster)
	s.awaitRecovery(t, rec, before)
	s.run(t, host, "test ! -e /proc/"+orphan)
}

// crashBackend causes crash recovery under the same postmaster, which systemd does not notice.
func (s postgresCluster) crashBackend(t *testing.T, rec *harness.Recorder) {
	before := s.awaitHealthy(t)
	host := harness.PrimaryHost(before)
	s.run(t, host, "kill -9 "+s.idleSession(t, host))
	s.awaitRecovery(t, rec, before)
}

// slowDownRecovery kills a primary that is far ahead of its standbys, and slows its crash recovery
// beyond the time after which a hung primary is replaced. The recovery must be allowed to finish.
func (s postgresCluster) slowDownRecovery(t *testing.T, rec *harness.Recorder) {
	before := s.awaitHealthy(t)
	host := harness.PrimaryHost(before)
	var resumes []func()
	for _, h := range harness.Replicas(before) {
		_, resume := s.suspendBackend(t, h, walReceiver)
		resumes = append(resumes, resume)
	}
	s.mustSQL(t, host, "set synchronous_commit = local", "checkpoint", "create table bulk (n int)",
		"insert into bulk select generate_series(1, 2000000)", "drop table bulk")
	s.put(t, host, map[string]string{"/srv/crawl": `
		until pid=$(pgrep -f '^postgres: .*startup'); do sleep 0.02; done
		while kill -STOP $pid; do sleep 2; kill -CONT $pid; sleep 0.02; done`})
	stop := s.inBackground(t, host, "crawl", "sh /srv/crawl")
	s.run(t, host, killPostmaster)
	for _, resume := range resumes {
		resume()
	}
	s.awaitOutput(t, host, "status", "is replaying")
	startup := s.run(t, host, // poll, because the status reports recovery before this process exists
		`timeout 60 sh -c "until pgrep -f '^postgres: .*startup'; do sleep 0.1; done"`)
	start, began := s.unitProperty(t, host, instance, "InvocationID"), time.Now()
	s.await(t, "the recovery outlasts three leases", harness.Holds(func(r model.Report) bool {
		return instanceOn(r, host).Work != nil && time.Since(began) > 3*model.DefaultLeaseTTL.Std()
	}))
	stop()
	s.run(t, host, "kill -CONT "+startup)
	after := s.awaitRecovery(t, rec, before)
	if harness.PrimaryHost(after) != host || s.unitProperty(t, host, instance, "InvocationID") != start {
		t.Errorf("the recovery of %s was interrupted", host)
	}
}

// killAgentAndGuard kills the primary's agent, and then its guard. The database must keep running.
func (s postgresCluster) killAgentAndGuard(t *testing.T, rec *harness.Recorder) {
	before := s.awaitHealthy(t)
	host := harness.PrimaryHost(before)
	start := s.unitProperty(t, host, instance, "InvocationID")
	for _, unit := range []string{"ferryman", "ferryman-guard"} {
		s.run(t, host, "kill -9 "+s.unitProperty(t, host, unit, "MainPID"))
		rec.AwaitWriteAfterLease(t)
		if harness.PrimaryHost(s.awaitHealthy(t)) != host || s.unitProperty(t, host, instance, "InvocationID") != start {
			t.Fatalf("killing %s restarted or replaced the primary", unit)
		}
	}
}

// suspendAgent suspends the primary's agent, so that the guard alone must fence the database in
// time.
func (s postgresCluster) suspendAgent(t *testing.T, rec *harness.Recorder) {
	before := s.awaitHealthy(t)
	host := harness.PrimaryHost(before)
	pid := s.unitProperty(t, host, "ferryman", "MainPID")
	resume := s.runUndoable(t, host, "kill -STOP "+pid, "kill -CONT "+pid+" || true")
	after := s.awaitConfirmedFailover(t, rec, before)
	resume()
	s.awaitRejoin(t, host, after)
}
