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
	"ferryman/demo/sandbox"
	"ferryman/model"
	"ferryman/test/internal/harness"
)

// agentUpgradeTest is a Redis cluster whose agents are upgraded.
type agentUpgradeTest struct {
	redisCluster
	rec         *harness.Recorder
	doc         model.Document
	installed   string   // the version of the installed package
	flags       []string // build flags for the releases
	offered     int      // the number of releases so far; good is the newest working one
	good        string
	losesQuorum bool // the current case leaves Raft without a quorum
}

// newAgentUpgradeTest bootstraps the cluster. Releases are built with the given flags.
func newAgentUpgradeTest(t *testing.T, flags ...string) *agentUpgradeTest {
	t.Helper()
	s := newRedisCluster(t)
	s.bootstrapRedis(t)
	r := s.awaitHealthy(t)
	f := &agentUpgradeTest{redisCluster: s, doc: r.State.Accepted.Document, installed: harness.StatusOf(t, r, "n1").Agent.Version, flags: flags}
	f.doc.Releases = map[string]model.Release{}
	return f
}

// startRecorder starts writing to every database.
func (f *agentUpgradeTest) startRecorder(t *testing.T) {
	t.Helper()
	f.rec = harness.StartRecorder(t, f.report, "a", harness.Acknowledged, harness.OpenAuthRedis)
}

// agentWrapper begins the script of a broken release. $real is the real agent of the same version.
const agentWrapper = `#!/bin/sh
real=$(dirname "$0")/real
case $1 in agent) ;; *) exec "$real" "$@" ;; esac
`

// brokenAgents are agent releases that fail after they start: each has a name, a shell command, and
// the expected reason for the rollback.
var brokenAgents = []struct{ name, does, reason string }{
	{"reports ready and exits with status 0", "exec systemd-notify --ready", "exited unexpectedly 2 times"},
	{"cannot read the configuration", `exec "$real" agent --config /etc/ferryman/none.yaml`, "exited unexpectedly 2 times"},
	{"hangs before it is ready", "exec sleep 3600", "did not rejoin the cluster within 15s"},
	{"cannot reach its peers", `FERRYMAN_NODE_LISTEN=127.0.0.1:7440 exec "$real" agent`, "did not rejoin the cluster within 15s"},
	{"dies after 20 seconds", `(sleep 20; kill -KILL $$) & exec "$real" agent`, "exited unexpectedly 2 times"},
}

// offer copies an agent release to every host and adds it to the desired state. If does is not
// empty, the release runs that shell command instead of the agent.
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

// publish publishes a desired state with this agent version and bake time.
func (f *agentUpgradeTest) publish(t *testing.T, version string, bake time.Duration) {
	t.Helper()
	one := 1
	f.doc.Agent.Version, f.doc.Rollout.Canary, f.doc.Rollout.Bake = version, &one, model.Duration(bake)
	f.doc.Rollout.ZeroBake, f.doc.Rollout.MinHealthy = bake == 0, model.Duration(time.Second)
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

// awaitRollout waits until the rollout has ended and the cluster is idle. The extended lease of an
// agent restart may still be running.
func (f *agentUpgradeTest) awaitRollout(t *testing.T) model.Report {
	t.Helper()
	return f.awaitWith(t, harness.Fast, "the rollout ends", func(r model.Report) error {
		if ro := r.State.Rollout; ro == nil || ro.Generation != f.doc.Generation || ro.Open() {
			return fmt.Errorf("the rollout of generation %d has not ended\n%s", f.doc.Generation, harness.EventLog(r))
		}
		svc, _ := r.View.Nodes[r.State.Primary.Node].Status.Service(r.State.Primary.Slot) // a new leader may have no status yet
		return harness.Idle(f.doc, svc.Instance.Version)(r)
	})
}

// Agents are upgraded and downgraded under writes. A broken release is rolled back without
// affecting the databases.
func TestAgentUpgradesOnHosts(t *testing.T) {
	f := newAgentUpgradeTest(t)
	f.startRecorder(t)
	f.offer(t, "0.2.0", "")
	runScenarios(t, []scenario{
		{"upgrade and downgrade", f.upgradeAndDowngrade},
		{"broken releases", f.rollBackBrokenAgents},
		{"full disk", f.fullDisk},
	}...)
	f.rec.Verify(t, f.awaitHealthy(t), harness.AuthRedis{})
}

// upgradeAndDowngrade upgrades all agents, returns to the installed version, and upgrades again. It
// logs the write downtime beside that of an idle period.
func (f *agentUpgradeTest) upgradeAndDowngrade(t *testing.T) {
	before := f.awaitRollout(t)
	quiet := time.Now()
	time.Sleep(5 * time.Second)
	t.Logf("in an idle period of %s, the longest time without a write was %s, and the slowest write took %s", time.Since(quiet).Round(100*time.Millisecond),
		f.gapSince(f.rec, quiet), f.slowestWriteSince(f.rec, quiet))
	for _, v := range []struct{ want, runs string }{{"0.2.0", "0.2.0"}, {"", f.installed}, {"0.2.0", "0.2.0"}} {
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

// rollBackBrokenAgents rolls out each broken release. The first host must roll it back, and no
// other may run it.
func (f *agentUpgradeTest) rollBackBrokenAgents(t *testing.T) {
	for i, bad := range brokenAgents {
		t.Run(bad.name, func(t *testing.T) {
			before := f.awaitRollout(t)
			old := f.doc.Agent.Version
			version := fmt.Sprintf("0.3.%d", i)
			f.offer(t, version, bad.does)
			at := time.Now()
			f.publish(t, version, 25*time.Second) // ends before the second of two crashes
			r := f.awaitRollout(t)
			t.Logf("rolled back after %s; the longest time without a write was %s", time.Since(at).Round(100*time.Millisecond), f.gapSince(f.rec, at))
			part := r.State.Rollout.Parts[model.PartAgents]
			if part.Status != model.PartReverted || !strings.Contains(part.Reason, bad.reason) {
				t.Errorf("the agent rollout is %s: %s; want it reverted because the agent %s\n%s", part.Status, part.Reason, bad.reason, harness.EventLog(r))
			}
			if q, ok := r.State.Quarantined[f.doc.Releases[model.ReleaseKey(model.AgentEngine, version)].Digest()]; !ok {
				t.Errorf("the release is not quarantined; got %v", q)
			}
			checkAgentRestarts(t, before, r, 1)
			f.doc.Agent.Version = old
		})
	}
	f.publish(t, f.doc.Agent.Version, 0)
	f.awaitRollout(t)
}

// checkAgentRestarts checks that exactly want agents were restarted, that each still has its
// previous version, and that no database was restarted.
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
			t.Errorf("the database on %s was restarted", name)
		}
	}
	if got != want {
		t.Errorf("%d agents were restarted, want %d\n%s", got, want, harness.EventLog(r))
	}
}

// fullDisk rolls out a release that fills the disk and exits. The rollback must work without free
// space.
func (f *agentUpgradeTest) fullDisk(t *testing.T) {
	f.awaitRollout(t)
	for _, h := range labHosts {
		f.run(t, h, `systemctl stop ferryman
			mv /var/lib/ferryman /var/lib/disk && mkdir /var/lib/ferryman
			mount -t tmpfs -o size=$(($(du -sm /var/lib/disk | cut -f1) + 120))m tmpfs /var/lib/ferryman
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
		return errors.New("none so far")
	})
	harness.Fast.Until(t, "the release is rolled back", func() error {
		link, err := os.Readlink(filepath.Join(f.lab(t, "root", host), "/var/lib/ferryman/releases/releases/ferryman/current"))
		if err == nil && strings.HasPrefix(link, "0.4.0") {
			err = fmt.Errorf("current points to %s", link)
		}
		return err
	})
	f.run(t, host, "rm /var/lib/ferryman/full; systemctl restart ferryman")
	r := f.awaitRollout(t)
	if part := r.State.Rollout.Parts[model.PartAgents]; part.Status != model.PartReverted {
		t.Errorf("the agent rollout is %s: %s\n%s", part.Status, part.Reason, harness.EventLog(r))
	}
	harness.CheckAgentVersion(t, r, harness.StatusOf(t, r, harness.Replicas(r)[0]).Agent.Version)
}

// After the state format was raised, a downgrade to an agent without that format fails. The first
// host rolls back to the newer release, and no other host tries.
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
			t.Errorf("the log of %s does not give the reason", name)
		}
	}
	part := r.State.Rollout.Parts[model.PartAgents]
	if part.Status != model.PartReverted || !strings.Contains(part.Reason, "exited unexpectedly 2 times") {
		t.Errorf("the agent rollout is %s: %s; want it reverted because the older agent exits\n%s", part.Status, part.Reason, harness.EventLog(r))
	}
	harness.CheckAgentVersion(t, r, "0.2.0")
	checkAgentRestarts(t, before, r, 1)
	f.rec.Verify(t, f.awaitHealthy(t), harness.AuthRedis{})
}
