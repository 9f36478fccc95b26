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

// Whoever ends or starts the database's unit, and whether an agent runs or not,
// it takes no writes before the cluster gave it some.

// Debian's Redis on three hosts loses its agent permanently, in each way in which a
// host can. The other scenes of units are short, and among those of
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
		{"power without an agent", s.powerCycleWithoutAgent},
	})
}

// checkRedisReadOnly asks a database that runs, and is a replica whomever it follows.
func (s redisCluster) checkRedisReadOnly(t *testing.T, host, when string) {
	t.Helper()
	harness.Fast.Until(t, "the database of "+host+" answers "+when, func() error {
		if out := s.redisCLI(host, "ping"); out != "PONG" && !strings.HasPrefix(out, "MASTERDOWN") {
			return errors.New(out)
		}
		return nil
	})
	role, _, _ := strings.Cut(s.redisCLI(host, "role"), "\n")
	if out := s.redisCLI(host, "set", "by-hand", "1"); role != "slave" || !strings.HasPrefix(out, "READONLY") {
		t.Errorf("the database of %s %s is a %q, and says to a write %q; want a slave, and READONLY", host, when, role, out)
	}
}

// killDatabase kills the database's process.
func (s redisCluster) killDatabase(t *testing.T, host string) {
	t.Helper()
	s.run(t, host, "kill -9 $(systemctl show --value --property=MainPID redis-server)")
}

// checkStartedByAgent asserts that systemd has not started the database by itself.
func (s redisCluster) checkStartedByAgent(t *testing.T, before, after model.Report, host string) {
	t.Helper()
	if harness.StartID(t, before, host) == harness.StartID(t, after, host) {
		t.Errorf("the database of %s was not started anew", host)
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
	t.Logf("%s after %s: no write was acknowledged for %s", harness.PrimaryHost(after), host, s.gapSince(rec, at))
	s.awaitRejoin(t, host, after)
	after = s.awaitHealthy(t)
	s.checkStartedByAgent(t, before, after, host)
	s.checkRedisReadOnly(t, host, "after it was killed as the primary")

	before = after
	host = harness.Replicas(before)[0]
	at = time.Now()
	s.killDatabase(t, host)
	s.awaitWith(t, harness.Fast, "the replica is started anew", func(r model.Report) error {
		if harness.StartID(t, r, host) == harness.StartID(t, before, host) {
			return errors.New("it is not")
		}
		return nil
	})
	after = s.awaitHealthy(t)
	s.checkStartedByAgent(t, before, after, host)
	s.checkRedisReadOnly(t, host, "after it was killed as a replica")
	if got, want := after.State.Primary.Epoch, before.State.Primary.Epoch; got != want {
		t.Errorf("a replica that was killed led to epoch %d after %d\n%s", got, want, harness.EventLog(after))
	}
	t.Logf("the replica of %s was whole again %s after it was killed; the longest time without a write was %s", host, time.Since(at).Round(100*time.Millisecond), s.gapSince(rec, at))
}

// startOldPrimaryByHand stops the agent of the primary's host, which hands over and
// leaves the database alone, and then starts the database by hand.
func (s redisCluster) startOldPrimaryByHand(t *testing.T, rec *harness.Recorder) {
	before := s.awaitHealthy(t)
	host := harness.PrimaryHost(before)
	const state = "systemctl show --property=MainPID,ActiveState,Job redis-server" // a job that stops it is there at once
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

// checkManualStartsAreReadOnly starts the database in the ways in which a person can, on a host
// without an agent.
func (s redisCluster) checkManualStartsAreReadOnly(t *testing.T, host string) {
	t.Helper()
	for _, start := range []string{"systemctl stop redis-server; systemctl start redis-server", "systemctl restart redis-server"} {
		s.run(t, host, start)
		s.checkRedisReadOnly(t, host, "after "+start)
	}
}

// crashAgent kills the agent of the primary's host, which nothing starts again.
// The database accepts writes until the lease has expired.
func (s redisCluster) crashAgent(t *testing.T, rec *harness.Recorder) {
	before := s.awaitHealthy(t)
	host := harness.PrimaryHost(before)
	s.run(t, host, `mkdir -p /run/systemd/system/ferryman.service.d
		printf '[Service]\nRestart=no\n' >/run/systemd/system/ferryman.service.d/crash.conf; systemctl daemon-reload`)
	at := time.Now()
	s.run(t, host, "kill -9 $(systemctl show --value --property=MainPID ferryman)")
	after := s.awaitNewPrimary(t, rec, before)
	t.Logf("%s after %s: no write was acknowledged for %s", harness.PrimaryHost(after), host, s.gapSince(rec, at))
	if out := s.redisCLI(host, "set", "fenced", "1"); !strings.Contains(out, "NOREPLICAS") {
		t.Errorf("without an agent, a write got %q; want NOREPLICAS from a database that the guard has fenced", out)
	}
	s.checkManualStartsAreReadOnly(t, host)
	s.run(t, host, `rm /run/systemd/system/ferryman.service.d/crash.conf; systemctl daemon-reload; systemctl start ferryman`)
	s.awaitRejoin(t, host, after)
}

// rebootWithoutAgent restarts the primary's host, whose agent is not started at boot.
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

// powerCycleWithoutAgent takes the power from the primary's host, which nobody fenced when it
// has power again: no agent is started at boot there, and the database is, as a
// person had it.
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
