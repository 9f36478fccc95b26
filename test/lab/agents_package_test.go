//go:build lab

package lab

import (
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"ferryman/model"
	"ferryman/test/internal/harness"
)

// debOf is the package of ferryman of a version that LAB_PACKAGES has.
func debOf(t *testing.T, version string) string {
	t.Helper()
	debs, err := filepath.Glob(filepath.Join(os.Getenv("LAB_PACKAGES"), "*", "ferryman_"+version+"_*.deb"))
	if err != nil || len(debs) == 0 {
		t.Fatalf("LAB_PACKAGES: packages of ferryman %s: got %v, %v; want one", version, debs, err)
	}
	return debs[0]
}

// aptKeep is aptInstall where a person has edited what the package changes too.
const aptKeep = aptInstall + "-o Dpkg::Options::=--force-confold --allow-downgrades "

// A newer package of Ferryman, with another agent.yaml, comes to one host after
// the other, and nothing happens; then the desired state has a rollout start it
// everywhere. And the older one again, by the same way.
func TestAgentPackageUpgradeAndDowngrade(t *testing.T) {
	s := newRedisCluster(t)
	s.bootstrapRedis(t)
	before := s.awaitHealthy(t)
	f := &agentUpgradeTest{redisCluster: s, doc: before.State.Accepted.Document, installed: harness.StatusOf(t, before, "n1").Agent.Version}
	f.rec = harness.StartRecorder(t, s.report, "a", harness.Acknowledged, harness.OpenAuthRedis)
	for _, version := range []string{"0.1.2", f.installed} {
		t.Run(version, func(t *testing.T) { f.installAndRestart(t, version) })
	}
	f.rec.Verify(t, s.awaitHealthy(t), harness.AuthRedis{})
}

// installAndRestart installs a version on all hosts, and then has it started.
func (f *agentUpgradeTest) installAndRestart(t *testing.T, version string) {
	before, databases, processes := f.awaitRollout(t), f.databaseProcesses(t), f.agentProcesses(t)
	running := harness.StatusOf(t, before, "n1").Agent.Version
	at := time.Now()
	for _, h := range labHosts {
		config := f.run(t, h, "cat /etc/ferryman/agent.yaml")
		f.copy(t, h, "/srv/ferryman.deb", debOf(t, version))
		if out := f.run(t, h, aptKeep+"/srv/ferryman.deb 2>&1"); !strings.Contains(out, "the running agent was not restarted") {
			t.Errorf("%s: the package does not say that the restart waits: %s", h, out)
		}
		if now := f.run(t, h, "cat /etc/ferryman/agent.yaml"); now != config {
			t.Errorf("%s: the configuration was\n%s\nand is\n%s", h, config, now)
		}
	}
	harness.Fast.Until(t, "each says that another version waits", func() error {
		for _, h := range labHosts {
			if want, out := fmt.Sprintf("agent version %s is installed but %s is still running; increase agent.restartGeneration", version, running), f.ferryman(t, h, "status"); !strings.Contains(out, want) {
				return errors.New(out)
			}
		}
		return nil
	})
	r := f.awaitRollout(t)
	if now := f.agentProcesses(t); !maps.Equal(processes, now) {
		t.Errorf("to install it had processes started: before %v, after %v", processes, now)
	}
	harness.CheckAgentVersion(t, r, running)
	t.Logf("%s is installed on all hosts after %s; the longest time without a write was %s", version, time.Since(at).Round(100*time.Millisecond), f.gapSince(f.rec, at))

	at = time.Now()
	last := r.State.LastStep
	f.doc.Agent.RestartGeneration++
	f.publish(t, "", 0)
	r = f.awaitRollout(t)
	t.Logf("all agents run %s after %s; the longest time without a write was %s", version, time.Since(at).Round(100*time.Millisecond), f.gapSince(f.rec, at))
	if part := r.State.Rollout.Part(model.PartAgents); part.Status != model.PartComplete {
		t.Errorf("agents are %s: %s\n%s", part.Status, part.Reason, harness.EventLog(r))
	}
	harness.CheckAgentVersion(t, r, version)
	checkLeaderRestartedLast(t, r, last)
	if got, want := r.State.Primary.Epoch, before.State.Primary.Epoch; got != want {
		t.Errorf("it is epoch %d after %d\n%s", got, want, harness.EventLog(r))
	}
	if now := f.databaseProcesses(t); !maps.Equal(databases, now) {
		t.Errorf("databases were started anew: before %v, after %v", databases, now)
	}
	for _, h := range labHosts {
		if out := f.ferryman(t, h, "status; ls /run/ferryman-restart-required 2>&1 || true"); strings.Contains(out, "is installed but") || !strings.Contains(out, "No such file") {
			t.Errorf("%s says that a restart still waits: %s", h, out)
		}
	}
}

// agentProcesses are those of Ferryman on each host.
func (s labCluster) agentProcesses(t *testing.T) map[string]string {
	t.Helper()
	out := map[string]string{}
	for _, h := range labHosts {
		out[h] = s.run(t, h, "systemctl show --value --property=InvocationID,MainPID,NRestarts ferryman ferryman-guard")
	}
	return out
}

// databaseProcesses are the starts of each host's.
func (s labCluster) databaseProcesses(t *testing.T) map[string]string {
	t.Helper()
	out := map[string]string{}
	for _, h := range labHosts {
		out[h] = s.run(t, h, "systemctl show --value --property=InvocationID,MainPID,NRestarts redis-server")
	}
	return out
}

// checkLeaderRestartedLast asserts that since a step each agent was restarted once, and the one
// that had Raft's leadership, which it gave away, as the last.
func checkLeaderRestartedLast(t *testing.T, r model.Report, since uint64) {
	t.Helper()
	var exits, gave []string
	for _, st := range r.State.Ledger {
		switch {
		case st.ID <= since || st.Rule != model.RuleUpgrade || !st.Outcome.Done():
		case st.Op == model.OpExit:
			exits = append(exits, harness.NameOf(r, st.Node))
		case st.Op == model.OpTransfer:
			gave = append(gave, harness.NameOf(r, st.Node))
		}
	}
	if len(exits) != len(labHosts) || len(gave) != 1 || exits[len(exits)-1] != gave[0] {
		t.Errorf("agents ended on %v, and leadership was given away by %v; want that of each host once, and that of the leader last\n%s", exits, gave, harness.EventLog(r))
	}
}
