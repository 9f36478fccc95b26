//go:build lab

package lab

import (
	"errors"
	"fmt"
	"net/http"
	"strings"
	"testing"
	"time"

	"ferryman/model"
	"ferryman/test/internal/harness"
)

// Hosts with Debian's Redis under systemd become a cluster, and keep what
// they acknowledged while hosts are restarted, lost and cut off.
func TestRedisSurvivesHostFailures(t *testing.T) {
	s := newRedisCluster(t)
	began := time.Now()
	s.bootstrapRedis(t)
	s.awaitHealthy(t)
	t.Logf("%d hosts are a cluster after %s", len(labHosts), time.Since(began).Round(100*time.Millisecond))
	rec := harness.StartRecorder(t, s.report, "a", harness.Acknowledged, harness.OpenAuthRedis)
	s.enableMonitoring(t)
	s.runWriteScenarios(t, rec, []writeScenario{
		{"reboot", s.rebootReplica},
		{"reboot of the primary's host", s.rebootPrimary},
		{"reboot of the primary's host, which nobody relieves", s.rebootPrimaryWithoutCandidate},
		{"kill", s.powerOffPrimary},
		{"cut", s.partitionPrimary},
		{"no api-server", s.loseAPIServer},
		{"a unit that may come up with writes", s.warnAboutWritableUnit},
		{"databases are killed", s.killDatabases},
		{"a database that is started by hand", s.startOldPrimaryByHand},
		{"bundles", s.checkDebugBundles},
	})
}

// rebootReplica restarts the host of a replica. Its primary goes on.
func (s redisCluster) rebootReplica(t *testing.T, rec *harness.Recorder) {
	before := s.awaitHealthy(t)
	at := time.Now()
	host := harness.Replicas(before)[0]
	_, away := s.reboot(t, before, host)
	after := s.awaitHealthy(t)
	if got, want := after.State.Primary.Epoch, before.State.Primary.Epoch; got != want {
		t.Errorf("the restart of a replica's host led to epoch %d after %d\n%s", got, want, harness.EventLog(after))
	}
	t.Logf("%s voted again after %s; the longest time without a write was %s", host, away, s.gapSince(rec, at))
}

// rebootPrimary restarts the primary's host, which hands over first.
func (s redisCluster) rebootPrimary(t *testing.T, rec *harness.Recorder) {
	before := s.awaitHealthy(t)
	at := time.Now()
	host := harness.PrimaryHost(before)
	after, away := s.reboot(t, before, host)
	if got, want := after.State.Primary.Epoch, before.State.Primary.Epoch+1; got != want || harness.PrimaryHost(after) == host {
		t.Errorf("%s is the primary of epoch %d; want another than %s, of epoch %d\n%s", harness.PrimaryHost(after), got, host, want, harness.EventLog(after))
	}
	s.awaitRejoin(t, host, after)
	ends := s.run(t, host, "journalctl --no-pager --output=cat --boot=-1 --unit=ferryman --unit=ferryman-guard --unit=redis-server --grep='^Stopped '")
	if agent := strings.LastIndex(ends, "ferryman.service"); agent < 0 || agent > strings.LastIndex(ends, "ferryman-guard.service") || agent > strings.LastIndex(ends, "redis-server.service") {
		t.Errorf("want the agent to be stopped before its guard and its database, which it hands over with; got\n%s", ends)
	}
	t.Logf("%s after %s, which voted again after %s, and was whole after %s; no write was acknowledged for %s", harness.PrimaryHost(after), host, away,
		time.Since(at).Round(100*time.Millisecond), s.gapSince(rec, at))
}

// rebootPrimaryWithoutCandidate restarts the primary's host while the units of the others
// would come up with writes, so that none of them can take its place. It is kept
// for it, and is the primary of the same epoch when it is back.
func (s redisCluster) rebootPrimaryWithoutCandidate(t *testing.T, rec *harness.Recorder) {
	before := s.awaitHealthy(t)
	host := harness.PrimaryHost(before)
	for _, other := range harness.Replicas(before) {
		s.overrideUnit(t, other)
	}
	s.awaitWith(t, harness.Fast, "nobody can take its place", func(r model.Report) error {
		for _, other := range harness.Replicas(before) {
			if why, known := unfitReason(t, r, other); !known || why == "" {
				return fmt.Errorf("%s can, or has not answered", other)
			}
		}
		return nil
	})
	at := time.Now()
	seen, away := s.reboot(t, before, host)
	back := time.Now()
	harness.Fast.Until(t, "writes go on", func() error { return rec.WroteSince(back) })
	if got, want := seen.State.Primary.Epoch, before.State.Primary.Epoch; got != want || harness.PrimaryHost(seen) != host {
		t.Errorf("%s is the primary of epoch %d; want %s again, of epoch %d\n%s", harness.PrimaryHost(seen), got, host, want, harness.EventLog(seen))
	}
	t.Logf("%s voted again after %s; no write was acknowledged for %s", host, away, s.gapSince(rec, at))
	for _, other := range harness.Replicas(before) {
		s.restoreUnit(t, other)
	}
	s.awaitWith(t, harness.Fast, "each of them can take its place", func(r model.Report) error {
		for _, other := range harness.Replicas(before) {
			if why, known := unfitReason(t, r, other); !known || why != "" {
				return fmt.Errorf("%s cannot, or has not answered: %s", other, why)
			}
		}
		return nil
	})
	harness.Fast.Until(t, "what its lease was for may still last", func() error {
		if out := s.ferryman(t, host, "status"); !strings.Contains(out, "an earlier lease of 15m0s has not expired") {
			return errors.New(out)
		}
		return nil
	})
	s.ferryman(t, host, "switchover") // which ends that
	s.awaitHealthy(t)
}

// unfitReason says why a host's database cannot become the primary for its unit: ""
// where it can. It is not known while its agent has just begun.
func unfitReason(t *testing.T, r model.Report, host string) (why string, known bool) {
	t.Helper()
	db, known := harness.StatusOf(t, r, host).Service("db")
	return db.Unit.Unfit, known
}

// overrideUnit is a unit that starts the database with Debian's configuration, which
// accepts writes, as a person may have it.
func (s redisCluster) overrideUnit(t *testing.T, host string) {
	t.Helper()
	s.run(t, host, `cd /etc/systemd/system/redis-server.service.d
		printf '[Service]\nExecStart=\nExecStart=/usr/bin/redis-server /etc/redis/redis.conf\nRestart=always\n' >99-mine.conf; systemctl daemon-reload`)
}

// restoreUnit is what setup made of it.
func (s redisCluster) restoreUnit(t *testing.T, host string) {
	t.Helper()
	s.run(t, host, "rm /etc/systemd/system/redis-server.service.d/99-mine.conf; systemctl daemon-reload")
}

// powerOffPrimary takes the power from the primary's host, and gives it back.
func (s redisCluster) powerOffPrimary(t *testing.T, rec *harness.Recorder) {
	before := s.awaitHealthy(t)
	host := harness.PrimaryHost(before)
	at := time.Now()
	s.lab(t, "kill", host)
	after := s.awaitNewPrimary(t, rec, before)
	t.Logf("%s after %s: no write was acknowledged for %s", harness.PrimaryHost(after), host, s.gapSince(rec, at))
	s.awaitReportedDown(t, host)
	s.lab(t, "start", host)
	s.awaitRejoin(t, host, after)
}

// partitionPrimary cuts the primary's host off from all, but for the client that writes
// to each of them.
func (s redisCluster) partitionPrimary(t *testing.T, rec *harness.Recorder) {
	before := s.awaitHealthy(t)
	host := harness.PrimaryHost(before)
	at := time.Now()
	for _, other := range append(harness.Replicas(before), "api") {
		s.lab(t, "cut", host, other)
	}
	after := s.awaitNewPrimary(t, rec, before)
	t.Logf("%s after %s: no write was acknowledged for %s", harness.PrimaryHost(after), host, s.gapSince(rec, at))
	s.awaitReadyz(t, host, http.StatusServiceUnavailable, "[+]agent ok", "[+]member ok", "[-]caught-up failed: no Raft leader is known", "[-]database failed")
	s.awaitReportedDown(t, host)
	if n := s.lab(t, "heal"); n == "0" {
		t.Error("the cut met no packet")
	}
	s.awaitReady(t, host)
	s.awaitRejoin(t, host, after)
}

// loseAPIServer loses the api-server: its process, then its network, then all of
// it. The cluster does not care, and says how long it was not told anything.
func (s redisCluster) loseAPIServer(t *testing.T, rec *harness.Recorder) {
	before := s.awaitHealthy(t)
	at := time.Now()
	s.run(t, "api", "systemctl kill --signal=KILL api-server") // after a calm stop the leader asks again within half a minute only
	s.awaitFetchFailure(t, time.Now())
	again := time.Now()
	s.run(t, "api", "systemctl reset-failed api-server; systemctl start api-server")
	s.awaitFetch(t, again)
	s.lab(t, "cut", "api")
	time.Sleep(model.DefaultLeaseTTL.Std())
	s.lab(t, "kill", "api")
	time.Sleep(model.DefaultLeaseTTL.Std())
	after := s.awaitHealthy(t)
	if got, want := after.State.Primary.Epoch, before.State.Primary.Epoch; got != want {
		t.Errorf("without the api-server it is epoch %d after %d\n%s", got, want, harness.EventLog(after))
	}
	rec.AwaitWrite(t)
	t.Logf("the longest time without a write was %s", s.gapSince(rec, at))
	s.lab(t, "heal")
	s.lab(t, "start", "api")
}

// warnAboutWritableUnit has a replica's unit come up with writes. The agent notices, and the
// cluster does not care.
func (s redisCluster) warnAboutWritableUnit(t *testing.T, _ *harness.Recorder) {
	before := s.awaitHealthy(t)
	host := harness.Replicas(before)[0]
	s.overrideUnit(t, host)
	harness.Fast.Until(t, "it is a problem, and on the screen", func() error {
		out := s.ferryman(t, host, "status")
		if !strings.Contains(out, "instead of `ferryman database`") || !strings.Contains(out, "sudo ferryman setup") {
			return errors.New(out)
		}
		return nil
	})
	s.restoreUnit(t, host)
	harness.Fast.Until(t, "it is no problem any more", func() error {
		if out := s.ferryman(t, host, "status"); strings.Contains(out, "ferryman setup") {
			return errors.New(out)
		}
		return nil
	})
	if after := s.awaitHealthy(t); after.State.Primary.Epoch != before.State.Primary.Epoch {
		t.Errorf("a replica's unit led to epoch %d after %d\n%s", after.State.Primary.Epoch, before.State.Primary.Epoch, harness.EventLog(after))
	}
}
