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

// Scenes of TestPostgreSQLOnHosts: processes that end, hang or take their time.

// frozen stops the first process of the primary, whose sessions go on to commit: all of them have
// to end before another takes writes.
func (s postgresSite) frozen(t *testing.T, e *harness.Recorder) {
	before := s.whole(t)
	host, at := harness.PrimaryHost(before), time.Now()
	s.run(t, host, "kill -STOP $(systemctl show --value --property=MainPID "+instance+")")
	after := s.succeeded(t, e, before)
	t.Logf("%s after %s: no write was acknowledged for %s", harness.PrimaryHost(after), host, s.gapSince(e, at))
	s.returned(t, host, after)
}

// startsNoMore kills a primary that was told by hand to load what is not there. As under any load,
// it has some WAL that it has not sent.
func (s postgresSite) startsNoMore(t *testing.T, e *harness.Recorder) {
	before := s.whole(t)
	host, at := harness.PrimaryHost(before), time.Now()
	if said := s.sql(host, "alter system set shared_preload_libraries = 'nope'"); said != "" {
		t.Fatal(said)
	}
	for _, h := range harness.Others(before) {
		s.suspends(t, host, "application_name = '"+h+":5432' and query ~ '^START_REPLICATION'")
	}
	s.executes(t, host, "set synchronous_commit = local", "insert into kept values (0)")
	s.run(t, host, killPostmaster)
	after := s.succeeded(t, e, before)
	t.Logf("%s after %s: no write was acknowledged for %s", harness.PrimaryHost(after), host, s.gapSince(e, at))
	harness.Soon(t, "the status says why it does not start", func() error {
		if said := s.says(t, host, "events"); !strings.Contains(said, "nope") {
			return errors.New(said)
		}
		return nil
	})
	s.run(t, host, "sed -i /nope/d /var/lib/postgresql/15/main/postgresql.auto.conf")
	s.returned(t, host, after)
}

const killPostmaster = "kill -9 $(systemctl show --value --property=MainPID " + instance + ")"

// postmasterEnds kills the first process of the primary, and then of a replica.
func (s postgresSite) postmasterEnds(t *testing.T, e *harness.Recorder) {
	before := s.whole(t)
	for _, host := range []string{harness.PrimaryHost(before), harness.Others(before)[0]} {
		old := s.property(t, host, instance, "InvocationID")
		at := time.Now()
		s.run(t, host, killPostmaster)
		harness.Soon(t, "the database of "+host+" is started anew", func() error {
			if now := s.property(t, host, instance, "InvocationID"); now == old {
				return errors.New("it is not")
			}
			return nil
		})
		after := s.whole(t)
		e.AwaitWrite(t)
		t.Logf("the postmaster of %s was killed, the primary is %s: no write was acknowledged for %s", host, harness.PrimaryHost(after), s.gapSince(e, at))
		s.neverRestarted(t, host, instance)
	}
}

// idleSession opens a session on a host, and stops its backend.
func (s postgresSite) idleSession(t *testing.T, host string) (pid string) {
	t.Helper()
	s.inBackground(t, host, "session", "psql -c 'select pg_sleep(3600)'")
	pid, _ = s.suspends(t, host, "wait_event = 'PgSleep'")
	return pid
}

// restartPrimary restarts the primary's unit, which must keep its timeline and unlogged tables.
func (s postgresSite) restartPrimary(t *testing.T, e *harness.Recorder) {
	before := s.whole(t)
	host := harness.PrimaryHost(before)
	s.executes(t, host, "create unlogged table cache as select 1")
	s.run(t, host, "systemctl restart "+instance)
	after := s.recovered(t, e, before)
	if got, want := after.State.Primary.History, before.State.Primary.History; got != want {
		t.Fatalf("timeline is %s after the restart, want %s", got, want)
	}
	if rows := s.executes(t, host, "select count(*) from cache", "drop table cache"); rows != "1" {
		t.Errorf("unlogged table has %s rows after the restart, want 1", rows)
	}
	s.run(t, host, "test ! -e "+pgData+"/standby.signal")
}

// recovered waits until writes resume after a crash and the cluster is healthy.
func (s postgresSite) recovered(t *testing.T, e *harness.Recorder, before model.Report) model.Report {
	t.Helper()
	at := time.Now()
	harness.Soon(t, "writes resume", func() error {
		return e.AnsweredSince(at.Add(time.Second)) // sessions can briefly outlive the crash
	})
	e.AwaitWrite(t)
	after := s.whole(t)
	t.Logf("%s after %s: no write was acknowledged for %s", harness.PrimaryHost(after), harness.PrimaryHost(before), s.gapSince(e, at))
	return after
}

// orphaned kills a postmaster of which a backend takes no notice. No server starts beside that.
func (s postgresSite) orphaned(t *testing.T, e *harness.Recorder) {
	before := s.whole(t)
	host := harness.PrimaryHost(before)
	orphan := s.idleSession(t, host)
	s.run(t, host, killPostmaster)
	s.recovered(t, e, before)
	s.run(t, host, "test ! -e /proc/"+orphan)
}

// backendCrashes has the server go through recovery under the same postmaster: its unit sees
// nothing of that.
func (s postgresSite) backendCrashes(t *testing.T, e *harness.Recorder) {
	before := s.whole(t)
	host := harness.PrimaryHost(before)
	s.run(t, host, "kill -9 "+s.idleSession(t, host))
	s.recovered(t, e, before)
}

// recoversSlowly kills a primary that has much more WAL than its standbys, and lets its recovery
// crawl for longer than a primary that hangs would keep its place.
func (s postgresSite) recoversSlowly(t *testing.T, e *harness.Recorder) {
	before := s.whole(t)
	host := harness.PrimaryHost(before)
	var resumes []func()
	for _, h := range harness.Others(before) {
		_, resume := s.suspends(t, h, walReceiver)
		resumes = append(resumes, resume)
	}
	s.executes(t, host, "set synchronous_commit = local", "checkpoint", "create table bulk (n int)",
		"insert into bulk select generate_series(1, 2000000)", "drop table bulk")
	s.put(t, host, map[string]string{"/srv/crawl": `
		until pid=$(pgrep -f '^postgres: .*startup'); do sleep 0.02; done
		while kill -STOP $pid; do sleep 2; kill -CONT $pid; sleep 0.02; done`})
	stop := s.inBackground(t, host, "crawl", "sh /srv/crawl")
	s.run(t, host, killPostmaster)
	for _, resume := range resumes {
		resume()
	}
	s.prints(t, host, "status", "is replaying")
	startup := s.run(t, host, // the status reports recovery just before this process exists
		`timeout 60 sh -c "until pgrep -f '^postgres: .*startup'; do sleep 0.1; done"`)
	start, began := s.property(t, host, instance, "InvocationID"), time.Now()
	s.reports(t, "the recovery outlasts three leases", func(r model.Report) bool {
		return instanceOn(r, host).Work != nil && time.Since(began) > 3*model.DefaultLeaseTTL.Std()
	})
	stop()
	s.run(t, host, "kill -CONT "+startup)
	after := s.recovered(t, e, before)
	if harness.PrimaryHost(after) != host || s.property(t, host, instance, "InvocationID") != start {
		t.Errorf("the recovery of %s was cut short", host)
	}
}

// sidecarKilled kills the agent of the primary, and then its guard: the database takes no notice.
func (s postgresSite) sidecarKilled(t *testing.T, e *harness.Recorder) {
	before := s.whole(t)
	host := harness.PrimaryHost(before)
	start := s.property(t, host, instance, "InvocationID")
	for _, unit := range []string{"ferryman", "ferryman-guard"} {
		s.run(t, host, "kill -9 "+s.property(t, host, unit, "MainPID"))
		e.OutlastsLease(t)
		if harness.PrimaryHost(s.whole(t)) != host || s.property(t, host, instance, "InvocationID") != start {
			t.Fatalf("the end of %s ended the primary", unit)
		}
	}
}

// agentHangs stops the agent of the primary: its guard alone has to end the writes in time.
func (s postgresSite) agentHangs(t *testing.T, e *harness.Recorder) {
	before := s.whole(t)
	host := harness.PrimaryHost(before)
	pid := s.property(t, host, "ferryman", "MainPID")
	resume := s.meanwhile(t, host, "kill -STOP "+pid, "kill -CONT "+pid+" || true")
	after := s.succeeded(t, e, before)
	resume()
	s.returned(t, host, after)
}
