//go:build lab

package lab

import (
	"errors"
	"os"
	"path/filepath"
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
// TestHostsWithSystemd.
func TestUnitsOnHosts(t *testing.T) {
	s := newSite(t)
	s.form(t)
	s.whole(t)
	e := harness.StartRecorder(t, s.report, "a", harness.Acknowledged, harness.OpenAuthRedis)
	s.plays(t, e, []onHosts{
		{"a paused primary", s.pausedPrimary},
		{"a corrupt replica", s.corruptReplica},
		{"an agent that keeps crashing", s.agentCrashes},
		{"a reboot without an agent", s.rebootsAlone},
		{"power without an agent", s.powerAlone},
	})
}

// redisSays asks the database of a host from within.
func (s site) redisSays(host string, args ...string) string {
	said, _ := s.try(host, append([]string{"env", "REDISCLI_AUTH=" + harness.Password, "redis-cli", "-h", host}, args...)...)
	return strings.TrimSpace(said)
}

// takesNoWrites asks a database that runs, and is a replica whomever it follows.
func (s site) takesNoWrites(t *testing.T, host, when string) {
	t.Helper()
	harness.Eventually(t, "the database of "+host+" answers "+when, func() error {
		if said := s.redisSays(host, "ping"); said != "PONG" && !strings.HasPrefix(said, "MASTERDOWN") {
			return errors.New(said)
		}
		return nil
	})
	role, _, _ := strings.Cut(s.redisSays(host, "role"), "\n")
	if said := s.redisSays(host, "set", "by-hand", "1"); role != "slave" || !strings.HasPrefix(said, "READONLY") {
		t.Errorf("the database of %s %s is a %q, and says to a write %q; want a slave, and READONLY", host, when, role, said)
	}
}

// property is one of a unit.
func (s site) property(t *testing.T, host, unit, name string) string {
	t.Helper()
	return s.run(t, host, "systemctl show --value --property="+name+" "+unit)
}

// killDatabase kills the database's process.
func (s site) killDatabase(t *testing.T, host string) {
	t.Helper()
	s.run(t, host, "kill -9 $(systemctl show --value --property=MainPID redis-server)")
}

// startedByAgent asserts that systemd has not started the database by itself.
func (s site) startedByAgent(t *testing.T, before, after model.Report, host string) {
	t.Helper()
	if harness.StartID(t, before, host) == harness.StartID(t, after, host) {
		t.Errorf("the database of %s was not started anew", host)
	}
	s.neverRestarted(t, host, "redis-server")
}

// neverRestarted asserts that systemd has started a unit only when it was told
// to. Its own count of that begins anew when it is told to.
func (s site) neverRestarted(t *testing.T, host, unit string) {
	t.Helper()
	if said := s.run(t, host, "journalctl --no-pager --output=cat --unit="+unit+" | grep 'Scheduled restart job' || true"); said != "" {
		t.Errorf("systemd started %s of %s by itself: %s", unit, host, said)
	}
}

// databasesEnd kills the primary's process, and then a replica's.
func (s site) databasesEnd(t *testing.T, e *harness.Recorder) {
	before := s.whole(t)
	host := harness.PrimaryHost(before)
	at := time.Now()
	s.killDatabase(t, host)
	after := s.succeeded(t, e, before)
	t.Logf("%s after %s: no write was acknowledged for %s", harness.PrimaryHost(after), host, s.gapSince(e, at))
	s.returned(t, host, after)
	after = s.whole(t)
	s.startedByAgent(t, before, after, host)
	s.takesNoWrites(t, host, "after it was killed as the primary")

	before = after
	host = harness.Others(before)[0]
	at = time.Now()
	s.killDatabase(t, host)
	harness.Eventually(t, "the replica is started anew", func() error {
		r, err := s.report(t.Context())
		if err == nil && harness.StartID(t, r, host) == harness.StartID(t, before, host) {
			err = errors.New("it is not")
		}
		return err
	})
	after = s.whole(t)
	s.startedByAgent(t, before, after, host)
	s.takesNoWrites(t, host, "after it was killed as a replica")
	if got, want := after.State.Primary.Epoch, before.State.Primary.Epoch; got != want {
		t.Errorf("a replica that was killed led to epoch %d after %d\n%s", got, want, harness.EventLog(after))
	}
	t.Logf("the replica of %s was whole again %s after it was killed; the longest time without a write was %s", host, time.Since(at).Round(100*time.Millisecond), s.gapSince(e, at))
}

// startedByHand stops the agent of the primary's host, which hands over and
// leaves the database alone, and then starts the database by hand.
func (s site) startedByHand(t *testing.T, e *harness.Recorder) {
	before := s.whole(t)
	host := harness.PrimaryHost(before)
	const state = "systemctl show --property=MainPID,ActiveState,Job redis-server" // a job that stops it is there at once
	runs, at := s.run(t, host, state), time.Now()
	s.run(t, host, "systemctl stop ferryman")
	if now := s.run(t, host, state); now != runs {
		t.Errorf("the database without its agent is %q, before %q", now, runs)
	}
	after := s.succeeded(t, e, before)
	t.Logf("the agent of %s was stopped: no write was acknowledged for %s", host, s.gapSince(e, at))
	s.byHand(t, host)
	s.run(t, host, "systemctl start ferryman")
	s.returned(t, host, after)
}

// byHand starts the database in the ways in which a person can, on a host
// without an agent.
func (s site) byHand(t *testing.T, host string) {
	t.Helper()
	for _, start := range []string{"systemctl stop redis-server; systemctl start redis-server", "systemctl restart redis-server"} {
		s.run(t, host, start)
		s.takesNoWrites(t, host, "after "+start)
	}
}

// agentCrashes kills the agent of the primary's host, which nothing starts again.
// The database accepts writes until the lease has expired.
func (s site) agentCrashes(t *testing.T, e *harness.Recorder) {
	before := s.whole(t)
	host := harness.PrimaryHost(before)
	s.run(t, host, `mkdir -p /run/systemd/system/ferryman.service.d
		printf '[Service]\nRestart=no\n' >/run/systemd/system/ferryman.service.d/crash.conf; systemctl daemon-reload`)
	at := time.Now()
	s.run(t, host, "kill -9 $(systemctl show --value --property=MainPID ferryman)")
	after := s.succeeded(t, e, before)
	t.Logf("%s after %s: no write was acknowledged for %s", harness.PrimaryHost(after), host, s.gapSince(e, at))
	if said := s.redisSays(host, "set", "fenced", "1"); !strings.Contains(said, "NOREPLICAS") {
		t.Errorf("without an agent, a write got %q; want NOREPLICAS from a database that the guard has fenced", said)
	}
	s.byHand(t, host)
	s.run(t, host, `rm /run/systemd/system/ferryman.service.d/crash.conf; systemctl daemon-reload; systemctl start ferryman`)
	s.returned(t, host, after)
}

// rebootsAlone restarts the primary's host, whose agent is not started at boot.
func (s site) rebootsAlone(t *testing.T, e *harness.Recorder) {
	before := s.whole(t)
	host := harness.PrimaryHost(before)
	s.run(t, host, "systemctl disable ferryman")
	s.restart(t, host)
	after := s.succeeded(t, e, before)
	if got := s.property(t, host, "redis-server", "ActiveState"); got != "inactive" {
		t.Errorf("after the restart without an agent the database is %s", got)
	}
	s.byHand(t, host)
	s.run(t, host, "systemctl enable --now ferryman")
	s.returned(t, host, after)
}

// powerAlone takes the power from the primary's host, which nobody fenced when it
// has power again: no agent is started at boot there, and the database is, as a
// person had it.
func (s site) powerAlone(t *testing.T, e *harness.Recorder) {
	before := s.whole(t)
	host := harness.PrimaryHost(before)
	s.run(t, host, "systemctl disable ferryman; systemctl enable redis-server; sync")
	s.lab(t, "kill", host)
	s.lab(t, "start", host)
	s.takesNoWrites(t, host, "which is started at boot without an agent")
	after := s.succeeded(t, e, before)
	s.byHand(t, host)
	s.run(t, host, "systemctl disable redis-server; systemctl enable --now ferryman")
	s.returned(t, host, after)
}

// restart restarts a host, and waits until its boot is over: then the lab notes
// its first process. No command is run on it meanwhile, as some hang in a host
// that is about to end.
func (s site) restart(t *testing.T, host string) {
	t.Helper()
	first := func() string {
		pid, _ := os.ReadFile(filepath.Join("/run/lab", host, "leader"))
		return string(pid)
	}
	before := first()
	_, _ = s.try(host, "systemctl", "reboot") // which may end the command before it answers
	harness.Eventually(t, host+" has booted again", func() error {
		if now := first(); now == "" || now == before {
			return errors.New("it has not")
		}
		return nil
	})
}
