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

// The tests in this file check that the database starts read-only, whoever starts its unit and
// whether or not an agent is running.

// A Redis host loses its agent in several ways. The shorter scenarios about units are part of
// TestRedisSurvivesHostFailures.
func TestRedisUnitStartsReadOnly(t *testing.T) {
	s := newRedisCluster(t)
	s.bootstrapRedis(t)
	s.awaitHealthy(t)
	rec := harness.StartRecorder(t, s.report, "a", harness.Acknowledged, harness.OpenAuthRedis)
	s.runWriteScenarios(t, rec, []writeScenario{
		{"a paused primary", s.pausePrimary},
		{"a corrupt replica", s.corruptReplica},
		{"an agent that keeps crashing", s.crashAgent},
		{"a reboot without an agent", s.rebootWithoutAgent},
		{"power loss without an agent", s.powerCycleWithoutAgent},
	})
}

// checkRedisReadOnly waits until a database responds, and checks that it is a replica that refuses
// writes.
func (s redisCluster) checkRedisReadOnly(t *testing.T, host, when string) {
	t.Helper()
	harness.Fast.Until(t, "the database of "+host+" responds "+when, func() error {
		if out := s.redisCLI(host, "ping"); out != "PONG" && !strings.HasPrefix(out, "MASTERDOWN") {
			return errors.New(out)
		}
		return nil
	})
	role, _, _ := strings.Cut(s.redisCLI(host, "role"), "\n")
	if out := s.redisCLI(host, "set", "by-hand", "1"); role != "slave" || !strings.HasPrefix(out, "READONLY") {
		t.Errorf("the database on %s %s has role %q, and answers a write with %q; want slave and READONLY", host, when, role, out)
	}
}

// killDatabase kills the database's process.
func (s redisCluster) killDatabase(t *testing.T, host string) {
	t.Helper()
	s.run(t, host, "kill -9 $(systemctl show --value --property=MainPID redis-server)")
}

// checkStartedByAgent checks that the database was restarted, and not by systemd itself.
func (s redisCluster) checkStartedByAgent(t *testing.T, before, after model.Report, host string) {
	t.Helper()
	if harness.StartID(t, before, host) == harness.StartID(t, after, host) {
		t.Errorf("the database on %s was not restarted", host)
	}
	s.checkNoSystemdRestart(t, host, "redis-server")
}

// killDatabases kills the primary's process, and then a replica's.
func (s redisCluster) killDatabases(t *testing.T, rec *harness.Recorder) {
	before := s.awaitHealthy(t)
	host := harness.PrimaryHost(before)
	at := time.Now()
	s.killDatabase(t, host)
	after := s.awaitNewPrimary(t, rec, before)
	t.Logf("%s replaced %s: no write was acknowledged for %s", harness.PrimaryHost(after), host, s.gapSince(rec, at))
	s.awaitRejoin(t, host, after)
	after = s.awaitHealthy(t)
	s.checkStartedByAgent(t, before, after, host)
	s.checkRedisReadOnly(t, host, "after it was killed as the primary")

	before = after
	host = harness.Replicas(before)[0]
	at = time.Now()
	s.killDatabase(t, host)
	s.awaitWith(t, harness.Fast, "the replica is restarted", func(r model.Report) error {
		if harness.StartID(t, r, host) == harness.StartID(t, before, host) {
			return errors.New("not yet")
		}
		return nil
	})
	after = s.awaitHealthy(t)
	s.checkStartedByAgent(t, before, after, host)
	s.checkRedisReadOnly(t, host, "after it was killed as a replica")
	if got, want := after.State.Primary.Epoch, before.State.Primary.Epoch; got != want {
		t.Errorf("a replica that was killed led to epoch %d after %d\n%s", got, want, harness.EventLog(after))
	}
	t.Logf("the replica on %s was healthy again %s after it was killed; the longest time without a write was %s", host, time.Since(at).Round(100*time.Millisecond), s.gapSince(rec, at))
}

// startOldPrimaryByHand stops the primary's agent, which switches over and leaves the database
// running. It then restarts the database by hand.
func (s redisCluster) startOldPrimaryByHand(t *testing.T, rec *harness.Recorder) {
	before := s.awaitHealthy(t)
	host := harness.PrimaryHost(before)
	const state = "systemctl show --property=MainPID,ActiveState,Job redis-server" // Job shows a pending stop at once
	runs, at := s.run(t, host, state), time.Now()
	s.run(t, host, "systemctl stop ferryman")
	if now := s.run(t, host, state); now != runs {
		t.Errorf("the database without its agent is %q, before %q", now, runs)
	}
	after := s.awaitNewPrimary(t, rec, before)
	t.Logf("the agent of %s was stopped: no write was acknowledged for %s", host, s.gapSince(rec, at))
	s.checkManualStartsAreReadOnly(t, host)
	s.run(t, host, "systemctl start ferryman")
	s.awaitRejoin(t, host, after)
}

// checkManualStartsAreReadOnly starts the database by hand on a host without an agent, and checks
// that it is read-only.
func (s redisCluster) checkManualStartsAreReadOnly(t *testing.T, host string) {
	t.Helper()
	for _, start := range []string{"systemctl stop redis-server; systemctl start redis-server", "systemctl restart redis-server"} {
		s.run(t, host, start)
		s.checkRedisReadOnly(t, host, "after "+start)
	}
}

// crashAgent kills the primary's agent and keeps it down. The database accepts writes until its
// lease expires.
func (s redisCluster) crashAgent(t *testing.T, rec *harness.Recorder) {
	before := s.awaitHealthy(t)
	host := harness.PrimaryHost(before)
	s.run(t, host, `mkdir -p /run/systemd/system/ferryman.service.d
		printf '[Service]\nRestart=no\n' >/run/systemd/system/ferryman.service.d/crash.conf; systemctl daemon-reload`)
	at := time.Now()
	s.run(t, host, "kill -9 $(systemctl show --value --property=MainPID ferryman)")
	after := s.awaitNewPrimary(t, rec, before)
	t.Logf("%s replaced %s: no write was acknowledged for %s", harness.PrimaryHost(after), host, s.gapSince(rec, at))
	if out := s.redisCLI(host, "set", "fenced", "1"); !strings.Contains(out, "NOREPLICAS") {
		t.Errorf("without an agent, a write got %q; want NOREPLICAS from a database that the guard has fenced", out)
	}
	s.checkManualStartsAreReadOnly(t, host)
	s.run(t, host, `rm /run/systemd/system/ferryman.service.d/crash.conf; systemctl daemon-reload; systemctl start ferryman`)
	s.awaitRejoin(t, host, after)
}

// rebootWithoutAgent reboots the primary's host with its agent disabled.
func (s redisCluster) rebootWithoutAgent(t *testing.T, rec *harness.Recorder) {
	before := s.awaitHealthy(t)
	host := harness.PrimaryHost(before)
	s.run(t, host, "systemctl disable ferryman")
	s.rebootAndAwaitBoot(t, host)
	after := s.awaitNewPrimary(t, rec, before)
	if got := s.unitProperty(t, host, "redis-server", "ActiveState"); got != "inactive" {
		t.Errorf("after the restart without an agent the database is %s", got)
	}
	s.checkManualStartsAreReadOnly(t, host)
	s.run(t, host, "systemctl enable --now ferryman")
	s.awaitRejoin(t, host, after)
}

// powerCycleWithoutAgent cuts the power of the primary's host, which then boots with the database
// enabled and the agent disabled. The database must be read-only, although nothing has fenced it.
func (s redisCluster) powerCycleWithoutAgent(t *testing.T, rec *harness.Recorder) {
	before := s.awaitHealthy(t)
	host := harness.PrimaryHost(before)
	s.run(t, host, "systemctl disable ferryman; systemctl enable redis-server; sync")
	s.lab(t, "kill", host)
	s.lab(t, "start", host)
	s.checkRedisReadOnly(t, host, "which is started at boot without an agent")
	after := s.awaitNewPrimary(t, rec, before)
	s.checkManualStartsAreReadOnly(t, host)
	s.run(t, host, "systemctl disable redis-server; systemctl enable --now ferryman")
	s.awaitRejoin(t, host, after)
}
