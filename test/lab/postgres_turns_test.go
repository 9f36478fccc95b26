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

// poolerHost runs PgBouncer and no database, so that it never reboots.
const poolerHost = "n4"

func TestPostgreSQLHostsTakeTurns(t *testing.T) {
	s, all := newPostgresCluster(t), labHosts
	labHosts = without(all, poolerHost)
	t.Cleanup(func() { labHosts = all })
	s.logUnitsOnFailure(t)
	s.bootstrapOlderVersion(t, aptInstall+"iputils-arping\n")
	s.setDatabase(t, synchronous)
	s.addHooks(t, poolerHost)
	rec := lightLoad.Start(t, s.report, "a", harness.Acknowledged, openPostgres)
	s.runLoggingEvents(t,
		scenario{"a pass", s.updateAllHosts},
		scenario{"commands on all hosts at once", s.runOnAllHosts},
		scenario{"a failing command", s.failInTurn},
		scenario{"a host that does not return", s.loseHostInTurn},
		scenario{"the leader and the primary are lost", func(t *testing.T) { s.losePrimaryInTurn(t, rec) }},
		scenario{"a new collation", s.rebuildForNewCollation},
		scenario{"a stop", s.stopAndStart},
		scenario{"a stop after which the primary is lost", func(t *testing.T) { s.stopAndLosePrimary(t, rec) }},
	)
	rec.Verify(t, s.awaitHealthy(t), postgresReader{})
}

func (s postgresCluster) updateAllHosts(t *testing.T) {
	app := writeThroughPgBouncer(t, poolerHost)
	to, at := harness.Replicas(s.awaitHealthy(t))[0], time.Now()
	s.ferryman(t, to, "switchover "+to)
	harness.AwaitWrites(t, "a switchover", at, []*harness.Application{app})

	s.mustFail(t, "n1", "ferryman hosts roll", "n1, n2, n3")
	s.installUpdatePrograms(t)
	s.ferryman(t, "n1", "desired set hosts.reboot=always --wait")
	before, at := s.awaitHealthy(t), time.Now()
	t.Log(s.runInSrv(t, "n1", hostsGuide(t, "Updating all hosts")[1]))
	if after := s.awaitPass(t, before); after.State.Primary.Epoch != before.State.Primary.Epoch+1 {
		t.Error("the primary has not changed exactly once")
	}
	harness.AwaitWrites(t, "the pass", at, []*harness.Application{app})
	s.checkUpToDate(t)
}

func (s postgresCluster) runOnAllHosts(t *testing.T) {
	before := s.awaitHealthy(t)
	// The directory makes a second command fail if two overlap.
	command := strings.TrimSpace(hostsGuide(t, "From Ansible or cron")[0]) +
		"\nferryman hosts run -- sh -ec 'mkdir /shared/turn; sleep 2; rmdir /shared/turn'"
	var results []func() (string, string)
	for _, host := range labHosts {
		results = append(results, s.startOn(t, host, command))
	}
	for i, result := range results {
		if status, out := result(); status != "0" {
			t.Errorf("%s: exit status %s: %s", labHosts[i], status, out)
		}
	}
	t.Log(eventsBetween(before, s.awaitHealthy(t)))
}

func (s postgresCluster) failInTurn(t *testing.T) {
	replicas := harness.Replicas(s.awaitHealthy(t))
	if status, out := s.startOn(t, replicas[0], "ferryman hosts run --reboot always -- sh -c 'exit 7'")(); status != "7" {
		t.Errorf("got exit status %s, want the command's: %s", status, out)
	}
	s.mustFail(t, replicas[1], "ferryman hosts run true", replicas[0], "ferryman hosts continue")
	s.awaitNoTurns(t)
	s.ferryman(t, replicas[1], "hosts continue")
}

// holdTurn starts a command that keeps the host's turn until release is called.
func (s postgresCluster) holdTurn(t *testing.T, host, flags string) (release func() (status, output string)) {
	t.Helper()
	s.run(t, host, "rm -f /srv/began /srv/done")
	result := s.startOn(t, host, "ferryman hosts run "+flags+" -- sh -c 'touch began; until [ -e done ]; do sleep 0.2; done'")
	harness.Slow.Until(t, host+" has its turn", func() error {
		if !harness.Exists(hostPath(host, "/srv/began")) {
			return errors.New("not yet")
		}
		return nil
	})
	return func() (string, string) {
		s.run(t, host, "touch /srv/done")
		return result()
	}
}

func (s postgresCluster) loseHostInTurn(t *testing.T) {
	replicas := harness.Replicas(s.awaitHealthy(t))
	s.holdTurn(t, replicas[0], "--for 15s")
	next := s.startOn(t, replicas[1], "ferryman hosts run touch /srv/too-early")
	s.lab(t, "kill", replicas[0])
	if reason := s.awaitWait(t, "turn-overdue"); !strings.Contains(reason, "ferryman hosts cancel "+replicas[0]) {
		t.Errorf("the wait names no remedy: %s", reason)
	}
	if status, out := next(); status != "4" || harness.Exists(hostPath(replicas[1], "/srv/too-early")) {
		t.Errorf("the next host was not refused: exit status %s: %s", status, out)
	}
	s.lab(t, "start", replicas[0])
	s.awaitNoTurns(t)
	s.mustFail(t, replicas[0], "ferryman hosts wait", "ferryman hosts continue")
	s.ferryman(t, replicas[0], "hosts continue")
}

func (s postgresCluster) losePrimaryInTurn(t *testing.T, rec *harness.Recorder) {
	before := s.awaitHealthy(t)
	host, primary := harness.Replicas(before)[0], harness.PrimaryHost(before)
	release := s.holdTurn(t, host, "")
	s.run(t, harness.NameOf(before, s.currentReport(t).View.Self), "systemctl kill --kill-whom=main -s KILL ferryman")
	s.lab(t, "kill", primary)
	s.awaitConfirmedFailover(t, rec, before)
	s.lab(t, "start", primary)
	if status, out := release(); status != "0" {
		t.Errorf("exit status %s: %s", status, out)
	}
}

// stopCluster stops the cluster, and boots all hosts again but the primary's.
func (s postgresCluster) stopCluster(t *testing.T) (before model.Report) {
	before = s.awaitHealthy(t)
	replicas := harness.Replicas(before)
	t.Log(s.run(t, replicas[0], guideBlocks(t, "operations/hosts.md", "Stopping")[0]))
	s.checkNoProcess(t, "postgres", labHosts...)
	s.cutPowerAndBoot(t, replicas...)
	s.checkNoProcess(t, "postgres", replicas...)
	s.currentReport(t)
	return before
}

func (s postgresCluster) stopAndStart(t *testing.T) {
	before := s.stopCluster(t)
	started := s.startOn(t, harness.Replicas(before)[0], guideBlocks(t, "operations/hosts.md", "Starting")[0])
	s.await(t, "a lease would have expired long ago", harness.Holds(func(r model.Report) bool {
		down := r.State.Shutdown
		return down != nil && down.Phase == model.ShutdownStarting && r.Time.Sub(down.Since) > 45*time.Second
	}))
	s.lab(t, "start", harness.PrimaryHost(before))
	if status, out := started(); status != "0" {
		t.Errorf("exit status %s: %s", status, out)
	}
	checkNoRepair(t, before, s.awaitHealthy(t))
}

func (s postgresCluster) stopAndLosePrimary(t *testing.T, rec *harness.Recorder) {
	before := s.stopCluster(t)
	host := harness.Replicas(before)[0]
	s.ferryman(t, host, "desired set --unset stopped")
	s.awaitShutdown(t, model.ShutdownStarting)
	t.Log(s.run(t, host, "ferryman failover --primary-is-dead --accept lost-writes"))
	after := s.awaitNewPrimary(t, rec, before)
	s.lab(t, "start", harness.PrimaryHost(before))
	s.awaitShutdown(t, "")
	s.awaitRejoin(t, harness.PrimaryHost(before), after)
}
