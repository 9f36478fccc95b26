//go:build lab

package lab

import (
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"ferryman/agent/state"
	"ferryman/internal/sandbox"
	"ferryman/model"
	"ferryman/test/internal/harness"
)

// agentUpgradeTest is a site whose agents are carried to releases of the agent.
type agentUpgradeTest struct {
	redisCluster
	rec         *harness.Recorder
	doc         model.Document
	installed   string   // the version that the hosts have installed
	flags       []string // with which releases are built
	offered     int      // releases, and the newest that holds
	good        string
	losesQuorum bool // too few may vote for Raft to have a leader
}

// newAgentUpgradeTest forms the cluster. Releases are built with these flags.
func newAgentUpgradeTest(t *testing.T, flags ...string) *agentUpgradeTest {
	t.Helper()
	s := newRedisCluster(t)
	s.bootstrapRedis(t)
	r := s.awaitHealthy(t)
	f := &agentUpgradeTest{redisCluster: s, doc: r.State.Accepted.Document, installed: harness.StatusOf(t, r, "n1").Agent.Version, flags: flags}
	f.doc.Releases = map[string]model.Release{}
	return f
}

// startRecorder has every database written to, until f.e is asked.
func (f *agentUpgradeTest) startRecorder(t *testing.T) {
	t.Helper()
	f.rec = harness.StartRecorder(t, f.report, "a", harness.Acknowledged, harness.OpenAuthRedis)
}

// agentWrapper is the program of a release that is not what it should be: $real is
// the agent beside it, of the version that the release has.
const agentWrapper = `#!/bin/sh
real=$(dirname "$0")/real
case $1 in agent) ;; *) exec "$real" "$@" ;; esac
`

// brokenAgents are releases of the agent that start and do not hold, by what their
// program does as the agent, and what is said of them.
var brokenAgents = []struct{ name, does, said string }{
	{"says that it is ready, and ends with 0", "exec systemd-notify --ready", "exited unexpectedly 2 times"},
	{"cannot read the configuration", `exec "$real" agent --config /etc/ferryman/none.yaml`, "exited unexpectedly 2 times"},
	{"hangs before it is ready", "exec sleep 3600", "did not rejoin the cluster within 15s"},
	{"cannot reach its peers", `FERRYMAN_NODE_LISTEN=127.0.0.1:7440 exec "$real" agent`, "did not rejoin the cluster within 15s"},
	{"dies after 20 seconds", `(sleep 20; kill -KILL $$) & exec "$real" agent`, "exited unexpectedly 2 times"},
}

// offer puts a release of the agent on every host, and into the document.
func (f *agentUpgradeTest) offer(t *testing.T, version, does string) {
	t.Helper()
	dir := t.TempDir()
	real := harness.BuildAgent(t, version, f.flags...)
	var lines string
	if does == "" {
		lines = `mkdir bin; mv real bin/ferryman`
	} else {
		lines = `mkdir bin; mv real bin/real; mv script bin/ferryman; chmod 755 bin/ferryman`
	}
	if err := errors.Join(sandbox.CopyFile(filepath.Join(dir, "real"), real), os.WriteFile(filepath.Join(dir, "script"), []byte(agentWrapper+does+"\n"), 0o755)); err != nil {
		t.Fatal(err)
	}
	pack := exec.Command("sh", "-euc", lines+"; tar -c bin | gzip -1 >release.tar.gz")
	pack.Dir = dir
	if out, err := pack.CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	archive := filepath.Join(dir, "release.tar.gz")
	a, err := sandbox.DescribeArchive(archive)
	if err != nil {
		t.Fatal(err)
	}
	name := "/srv/ferryman-" + version + ".tar.gz"
	for _, h := range labHosts {
		if err := sandbox.CopyFile(filepath.Join(f.lab(t, "root", h), name), archive); err != nil {
			t.Fatal(err)
		}
	}
	a.URL = "file://" + name
	f.doc.Releases[model.ReleaseKey(model.AgentEngine, version)] = model.Release{Archive: &a}
}

// publish makes a version of the agent the desired one, after so much of a bake.
func (f *agentUpgradeTest) publish(t *testing.T, version string, bake time.Duration) {
	t.Helper()
	one := 1
	f.doc.Agent.Version, f.doc.Rollout.Canary, f.doc.Rollout.Bake = version, &one, model.Duration(bake)
	f.doc.Rollout.ZeroBake = bake == 0
	f.doc.Generation++
	raw, err := json.Marshal(f.doc)
	if err != nil {
		t.Fatal(err)
	}
	path := filepath.Join(f.lab(t, "root", "api"), "/etc/ferryman/desired.yaml")
	if err := errors.Join(os.WriteFile(path+".new", raw, 0o644), os.Rename(path+".new", path)); err != nil {
		t.Fatal(err)
	}
}

// awaitRollout waits until the rollout of the document is over and all is quiet. A
// longer lease, for an agent that was restarted, may still run.
func (f *agentUpgradeTest) awaitRollout(t *testing.T) model.Report {
	t.Helper()
	return f.awaitWith(t, harness.Fast, "the rollout ends", func(r model.Report) error {
		if ro := r.State.Rollout; ro == nil || ro.Generation != f.doc.Generation || ro.Open() {
			return fmt.Errorf("the rollout of generation %d is not over\n%s", f.doc.Generation, harness.EventLog(r))
		}
		svc, _ := r.View.Nodes[r.State.Primary.Node].Status.Service(r.State.Primary.Slot) // a new leader may not have heard of it
		return harness.Idle(f.doc, svc.Instance.Version)(r)
	})
}

// Agents on three hosts with systemd are carried to another release and back
// while a client writes, also when the power of the host fails in the middle; a
// release that does not hold costs nothing but itself.
func TestAgentUpgradesOnHosts(t *testing.T) {
	f := newAgentUpgradeTest(t)
	f.startRecorder(t)
	f.offer(t, "0.2.0", "")
	runScenarios(t, []scenario{
		{"there and back", f.upgradeAndDowngrade},
		{"power cuts", f.powerCuts},
		{"unsound", f.rollBackBrokenAgents},
		{"full disk", f.fullDisk},
	}...)
	f.rec.Verify(t, f.awaitHealthy(t), harness.AuthRedis{})
}

// upgradeAndDowngrade carries all agents to the release, and back to what is installed.
// How long writes wait then is to be held against a time in which nothing happens.
func (f *agentUpgradeTest) upgradeAndDowngrade(t *testing.T) {
	before := f.awaitRollout(t)
	quiet := time.Now()
	time.Sleep(5 * time.Second)
	t.Logf("the longest time without a write of a quiet %s was %s, and the slowest write took %s", time.Since(quiet).Round(100*time.Millisecond),
		f.gapSince(f.rec, quiet), f.slowestWriteSince(f.rec, quiet))
	for _, v := range []struct{ want, runs string }{{"0.2.0", "0.2.0"}, {"", f.installed}} {
		at := time.Now()
		f.publish(t, v.want, 0)
		r := f.awaitRollout(t)
		t.Logf("all agents run %s after %s; the longest time without a write was %s, and the slowest write took %s", v.runs, time.Since(at).Round(100*time.Millisecond),
			f.gapSince(f.rec, at), f.slowestWriteSince(f.rec, at))
		harness.CheckAgentVersion(t, r, v.runs)
		if got, want := r.State.Primary.Epoch, before.State.Primary.Epoch; got != want {
			t.Errorf("the agents' upgrade led to epoch %d after %d\n%s", got, want, harness.EventLog(r))
		}
	}
}

// powerCuts takes the power from the first host that is carried, at several
// moments of its passage. The rollout goes on when it is back.
func (f *agentUpgradeTest) powerCuts(t *testing.T) {
	dir := "/var/lib/ferryman/releases/releases/ferryman/"
	for i, cut := range []struct{ name, holds string }{
		{"on trial", "-e " + dir + "trial.json"},
		{"started", "-n \"$(grep -s '\"starts\":1' " + dir + "trial.json)\""},
		{"arrived", "-n \"$(grep -s '\"arrived\":true' " + dir + "trial.json)\""},
	} {
		t.Run(cut.name, func(t *testing.T) {
			before := f.awaitRollout(t)
			version, runsAs := "0.2.0", "0.2.0"
			if i%2 == 1 {
				version, runsAs = "", f.installed
			}
			f.publish(t, version, 2*time.Second)
			host := ""
			harness.Fast.Until(t, "a host is carried", func() error {
				for _, h := range labHosts {
					if _, err := f.try(h, "sh", "-c", "test "+cut.holds); err == nil {
						host = h
						return nil
					}
				}
				return errors.New("none is")
			})
			f.lab(t, "kill", host)
			f.lab(t, "start", host)
			r := f.awaitRollout(t)
			harness.CheckAgentVersion(t, r, runsAs)
			t.Logf("the power of %s failed; the primary was %s of epoch %d and is %s of epoch %d", host, harness.PrimaryHost(before), before.State.Primary.Epoch, harness.PrimaryHost(r), r.State.Primary.Epoch)
		})
	}
}

// rollBackBrokenAgents carries the agents to releases that do not hold. Each is put back by
// the first host that has it, and no other gets it.
func (f *agentUpgradeTest) rollBackBrokenAgents(t *testing.T) {
	for i, bad := range brokenAgents {
		t.Run(bad.name, func(t *testing.T) {
			before := f.awaitRollout(t)
			old := f.doc.Agent.Version
			version := fmt.Sprintf("0.3.%d", i)
			f.offer(t, version, bad.does)
			at := time.Now()
			f.publish(t, version, 55*time.Second)
			r := f.awaitRollout(t)
			t.Logf("it was put back, and all is as before, after %s; the longest time without a write was %s", time.Since(at).Round(100*time.Millisecond), f.gapSince(f.rec, at))
			part := r.State.Rollout.Parts[model.PartAgents]
			if part.Status != model.PartReverted || !strings.Contains(part.Reason, bad.said) {
				t.Errorf("agents are %s: %s; want them to be reverted because it %s\n%s", part.Status, part.Reason, bad.said, harness.EventLog(r))
			}
			if q, ok := r.State.Quarantined[f.doc.Releases[model.ReleaseKey(model.AgentEngine, version)].Digest()]; !ok {
				t.Errorf("it is not in quarantine, only %v", q)
			}
			checkAgentRestarts(t, before, r, 1)
			f.doc.Agent.Version = old
		})
	}
	f.publish(t, f.doc.Agent.Version, 0)
	f.awaitRollout(t)
}

// checkAgentRestarts wants so many agents to have been started anew, each to be of the
// version that it was, and no database to know of it.
func checkAgentRestarts(t *testing.T, before, r model.Report, want int) {
	t.Helper()
	got := 0
	for _, name := range harness.Names(r) {
		now, was := harness.StatusOf(t, r, name), harness.StatusOf(t, before, name)
		if now.BootID != was.BootID {
			got++
		}
		if now.Agent.Version != was.Agent.Version {
			t.Errorf("%s runs agent %s, before %s", name, now.Agent.Version, was.Agent.Version)
		}
		if now.Services[0].Unit.StartID != was.Services[0].Unit.StartID {
			t.Errorf("the database of %s was started anew", name)
		}
	}
	if got != want {
		t.Errorf("%d agents were started anew, want %d\n%s", got, want, harness.EventLog(r))
	}
}

// fullDisk has a release fill the disk of its host before it ends: the way back
// takes no room.
func (f *agentUpgradeTest) fullDisk(t *testing.T) {
	f.awaitRollout(t)
	for _, h := range labHosts {
		f.run(t, h, `systemctl stop ferryman
			mv /var/lib/ferryman /var/lib/disk && mkdir /var/lib/ferryman
			mount -t tmpfs -o size=160m tmpfs /var/lib/ferryman
			cp -a /var/lib/disk/. /var/lib/ferryman/ && chown --reference /var/lib/disk /var/lib/ferryman
			systemctl start ferryman`)
		f.awaitRollout(t)
	}
	f.offer(t, "0.4.0", `cat /dev/zero >/var/lib/ferryman/full 2>/dev/null; exit 1`)
	f.publish(t, "0.4.0", 0)
	host := ""
	harness.Fast.Until(t, "a disk is full", func() error {
		for _, h := range labHosts {
			if _, err := f.try(h, "sh", "-c", "test -e /var/lib/ferryman/full"); err == nil {
				host = h
				return nil
			}
		}
		return errors.New("none is")
	})
	harness.Fast.Until(t, "the release is put back", func() error {
		link, err := os.Readlink(filepath.Join(f.lab(t, "root", host), "/var/lib/ferryman/releases/releases/ferryman/current"))
		if err == nil && strings.HasPrefix(link, "0.4.0") {
			err = fmt.Errorf("it leads to %s", link)
		}
		return err
	})
	f.run(t, host, "rm /var/lib/ferryman/full; systemctl restart ferryman")
	r := f.awaitRollout(t)
	if part := r.State.Rollout.Parts[model.PartAgents]; part.Status != model.PartReverted {
		t.Errorf("agents are %s: %s\n%s", part.Status, part.Reason, harness.EventLog(r))
	}
	harness.CheckAgentVersion(t, r, harness.StatusOf(t, r, harness.Replicas(r)[0]).Agent.Version)
}

// Once all agents are of a release that raises the format of the replicated
// state, one that does not know it cannot come back: the first host that tries
// puts the newer release back, and no other does.
func TestAgentDowngradeToOlderFormatIsRolledBack(t *testing.T) {
	f := newAgentUpgradeTest(t, harness.NewerFormat(t))
	f.startRecorder(t)
	f.offer(t, "0.2.0", "")
	f.publish(t, "0.2.0", 0)
	harness.CheckAgentVersion(t, f.awaitRollout(t), "0.2.0")
	f.awaitWith(t, harness.Fast, "the state format is raised", harness.FormatIs(state.Format+1))
	before := f.awaitRollout(t)
	at := time.Now()
	f.publish(t, "", 0)
	r := f.awaitRollout(t)
	t.Logf("%s was refused after %s; the longest time without a write was %s", f.installed, time.Since(at).Round(100*time.Millisecond), f.gapSince(f.rec, at))
	for _, name := range harness.Names(r) {
		if harness.StatusOf(t, r, name).PutBack != nil && !strings.Contains(f.run(t, name, "journalctl --unit ferryman --output cat"), fmt.Sprintf("the state has format %d; this agent supports up to %d", state.Format+1, state.Format)) {
			t.Errorf("the log of %s does not say why", name)
		}
	}
	part := r.State.Rollout.Parts[model.PartAgents]
	if part.Status != model.PartReverted || !strings.Contains(part.Reason, "exited unexpectedly 2 times") {
		t.Errorf("agents are %s: %s; want them to be reverted, because the older one ends\n%s", part.Status, part.Reason, harness.EventLog(r))
	}
	harness.CheckAgentVersion(t, r, "0.2.0")
	checkAgentRestarts(t, before, r, 1)
	f.rec.Verify(t, f.awaitHealthy(t), harness.AuthRedis{})
}
