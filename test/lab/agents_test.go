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

// fleet is a site whose agents are carried to releases of the agent.
type fleet struct {
	site
	e         *harness.Recorder
	doc       model.Document
	installed string   // the version that the hosts have installed
	flags     []string // with which releases are built
	offered   int      // releases, and the newest that holds
	good      string
	outvoted  bool // too few may vote for Raft to have a leader
}

// newFleet forms the cluster. Releases are built with these flags.
func newFleet(t *testing.T, flags ...string) *fleet {
	t.Helper()
	s := newSite(t)
	s.form(t)
	r := s.whole(t)
	f := &fleet{site: s, doc: r.State.Accepted.Document, installed: harness.StatusOf(t, r, "n1").Agent.Version, flags: flags}
	f.doc.Releases = map[string]model.Release{}
	return f
}

// records has every database written to, until f.e is asked.
func (f *fleet) records(t *testing.T) {
	t.Helper()
	f.e = harness.StartRecorder(t, f.report, "a", harness.Acknowledged, harness.OpenAuthRedis)
}

// agentSays is the program of a release that is not what it should be: $real is
// the agent beside it, of the version that the release has.
const agentSays = `#!/bin/sh
real=$(dirname "$0")/real
case $1 in agent) ;; *) exec "$real" "$@" ;; esac
`

// unsound are releases of the agent that start and do not hold, by what their
// program does as the agent, and what is said of them.
var unsound = []struct{ name, does, said string }{
	{"says that it is ready, and ends with 0", "exec systemd-notify --ready", "exited unexpectedly 2 times"},
	{"cannot read the configuration", `exec "$real" agent --config /etc/ferryman/none.yaml`, "exited unexpectedly 2 times"},
	{"hangs before it is ready", "exec sleep 3600", "did not rejoin the cluster within 15s"},
	{"cannot reach its peers", `FERRYMAN_NODE_LISTEN=127.0.0.1:7440 exec "$real" agent`, "did not rejoin the cluster within 15s"},
	{"dies after 20 seconds", `(sleep 20; kill -KILL $$) & exec "$real" agent`, "exited unexpectedly 2 times"},
}

// offer puts a release of the agent on every host, and into the document.
func (f *fleet) offer(t *testing.T, version, does string) {
	t.Helper()
	dir := t.TempDir()
	real := harness.BuildAgent(t, version, f.flags...)
	var lines string
	if does == "" {
		lines = `mkdir bin; mv real bin/ferryman`
	} else {
		lines = `mkdir bin; mv real bin/real; mv script bin/ferryman; chmod 755 bin/ferryman`
	}
	if err := errors.Join(sandbox.CopyFile(filepath.Join(dir, "real"), real), os.WriteFile(filepath.Join(dir, "script"), []byte(agentSays+does+"\n"), 0o755)); err != nil {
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

// want makes a version of the agent the desired one, after so much of a bake.
func (f *fleet) want(t *testing.T, version string, bake time.Duration) {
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

// rests waits until the rollout of the document is over and all is quiet. A
// longer lease, for an agent that was restarted, may still run.
func (f *fleet) rests(t *testing.T) model.Report {
	t.Helper()
	var seen model.Report
	harness.Eventually(t, "the rollout ends", func() error {
		r, err := f.report(t.Context())
		if err != nil {
			return err
		}
		seen = r
		if ro := r.State.Rollout; ro == nil || ro.Generation != f.doc.Generation || ro.Open() {
			return fmt.Errorf("the rollout of generation %d is not over\n%s", f.doc.Generation, harness.EventLog(r))
		}
		svc, _ := r.View.Nodes[r.State.Primary.Node].Status.Service(r.State.Primary.Slot) // a new leader may not have heard of it
		return harness.Idle(f.doc, svc.Instance.Version)(r)
	})
	return seen
}

// Agents on three hosts with systemd are carried to another release and back
// while a client writes, also when the power of the host fails in the middle; a
// release that does not hold costs nothing but itself.
func TestAgentsOnHosts(t *testing.T) {
	f := newFleet(t)
	f.records(t)
	f.offer(t, "0.2.0", "")
	for _, scene := range []struct {
		name string
		play func(*testing.T)
	}{
		{"there and back", f.thereAndBack},
		{"power cuts", f.powerCuts},
		{"unsound", f.unsound},
		{"full disk", f.fullDisk},
	} {
		if !t.Run(scene.name, scene.play) {
			return
		}
	}
	f.e.Verify(t, f.whole(t), harness.AuthRedis{})
}

// thereAndBack carries all agents to the release, and back to what is installed.
// How long writes wait then is to be held against a time in which nothing happens.
func (f *fleet) thereAndBack(t *testing.T) {
	before := f.rests(t)
	quiet := time.Now()
	time.Sleep(5 * time.Second)
	t.Logf("the longest time without a write of a quiet %s was %s, and the slowest write took %s", time.Since(quiet).Round(100*time.Millisecond),
		f.gapSince(f.e, quiet), f.slowestSince(f.e, quiet))
	for _, v := range []struct{ want, runs string }{{"0.2.0", "0.2.0"}, {"", f.installed}} {
		at := time.Now()
		f.want(t, v.want, 0)
		r := f.rests(t)
		t.Logf("all agents run %s after %s; the longest time without a write was %s, and the slowest write took %s", v.runs, time.Since(at).Round(100*time.Millisecond),
			f.gapSince(f.e, at), f.slowestSince(f.e, at))
		harness.CheckAgentVersion(t, r, v.runs)
		if got, want := r.State.Primary.Epoch, before.State.Primary.Epoch; got != want {
			t.Errorf("the agents' upgrade led to epoch %d after %d\n%s", got, want, harness.EventLog(r))
		}
	}
}

// powerCuts takes the power from the first host that is carried, at several
// moments of its passage. The rollout goes on when it is back.
func (f *fleet) powerCuts(t *testing.T) {
	dir := "/var/lib/ferryman/releases/releases/ferryman/"
	for i, cut := range []struct{ name, holds string }{
		{"on trial", "-e " + dir + "trial.json"},
		{"started", "-n \"$(grep -s '\"starts\":1' " + dir + "trial.json)\""},
		{"arrived", "-n \"$(grep -s '\"arrived\":true' " + dir + "trial.json)\""},
	} {
		t.Run(cut.name, func(t *testing.T) {
			before := f.rests(t)
			version, runsAs := "0.2.0", "0.2.0"
			if i%2 == 1 {
				version, runsAs = "", f.installed
			}
			f.want(t, version, 2*time.Second)
			host := ""
			harness.Eventually(t, "a host is carried", func() error {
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
			r := f.rests(t)
			harness.CheckAgentVersion(t, r, runsAs)
			t.Logf("the power of %s failed; the primary was %s of epoch %d and is %s of epoch %d", host, harness.PrimaryHost(before), before.State.Primary.Epoch, harness.PrimaryHost(r), r.State.Primary.Epoch)
		})
	}
}

// unsound carries the agents to releases that do not hold. Each is put back by
// the first host that has it, and no other gets it.
func (f *fleet) unsound(t *testing.T) {
	for i, bad := range unsound {
		t.Run(bad.name, func(t *testing.T) {
			before := f.rests(t)
			old := f.doc.Agent.Version
			version := fmt.Sprintf("0.3.%d", i)
			f.offer(t, version, bad.does)
			at := time.Now()
			f.want(t, version, 55*time.Second)
			r := f.rests(t)
			t.Logf("it was put back, and all is as before, after %s; the longest time without a write was %s", time.Since(at).Round(100*time.Millisecond), f.gapSince(f.e, at))
			part := r.State.Rollout.Parts[model.PartAgents]
			if part.Status != model.PartReverted || !strings.Contains(part.Reason, bad.said) {
				t.Errorf("agents are %s: %s; want them to be reverted because it %s\n%s", part.Status, part.Reason, bad.said, harness.EventLog(r))
			}
			if q, ok := r.State.Quarantined[f.doc.Releases[model.ReleaseKey(model.AgentEngine, version)].Digest()]; !ok {
				t.Errorf("it is not in quarantine, only %v", q)
			}
			touched(t, before, r, 1)
			f.doc.Agent.Version = old
		})
	}
	f.want(t, f.doc.Agent.Version, 0)
	f.rests(t)
}

// touched wants so many agents to have been started anew, each to be of the
// version that it was, and no database to know of it.
func touched(t *testing.T, before, r model.Report, want int) {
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
func (f *fleet) fullDisk(t *testing.T) {
	f.rests(t)
	for _, h := range labHosts {
		f.run(t, h, `systemctl stop ferryman
			mv /var/lib/ferryman /var/lib/disk && mkdir /var/lib/ferryman
			mount -t tmpfs -o size=160m tmpfs /var/lib/ferryman
			cp -a /var/lib/disk/. /var/lib/ferryman/ && chown --reference /var/lib/disk /var/lib/ferryman
			systemctl start ferryman`)
		f.rests(t)
	}
	f.offer(t, "0.4.0", `cat /dev/zero >/var/lib/ferryman/full 2>/dev/null; exit 1`)
	f.want(t, "0.4.0", 0)
	host := ""
	harness.Eventually(t, "a disk is full", func() error {
		for _, h := range labHosts {
			if _, err := f.try(h, "sh", "-c", "test -e /var/lib/ferryman/full"); err == nil {
				host = h
				return nil
			}
		}
		return errors.New("none is")
	})
	harness.Eventually(t, "the release is put back", func() error {
		link, err := os.Readlink(filepath.Join(f.lab(t, "root", host), "/var/lib/ferryman/releases/releases/ferryman/current"))
		if err == nil && strings.HasPrefix(link, "0.4.0") {
			err = fmt.Errorf("it leads to %s", link)
		}
		return err
	})
	f.run(t, host, "rm /var/lib/ferryman/full; systemctl restart ferryman")
	r := f.rests(t)
	if part := r.State.Rollout.Parts[model.PartAgents]; part.Status != model.PartReverted {
		t.Errorf("agents are %s: %s\n%s", part.Status, part.Reason, harness.EventLog(r))
	}
	harness.CheckAgentVersion(t, r, harness.StatusOf(t, r, harness.Others(r)[0]).Agent.Version)
}

// Once all agents are of a release that raises the format of the replicated
// state, one that does not know it cannot come back: the first host that tries
// puts the newer release back, and no other does.
func TestAgentsOfAnOlderFormat(t *testing.T) {
	f := newFleet(t, harness.NewerFormat(t))
	f.records(t)
	f.offer(t, "0.2.0", "")
	f.want(t, "0.2.0", 0)
	harness.CheckAgentVersion(t, f.rests(t), "0.2.0")
	harness.Eventually(t, "the format rises", func() error {
		r, err := f.report(t.Context())
		if err == nil && r.State.Format != state.Format+1 {
			err = fmt.Errorf("it is %d", r.State.Format)
		}
		return err
	})
	before := f.rests(t)
	at := time.Now()
	f.want(t, "", 0)
	r := f.rests(t)
	t.Logf("%s was refused after %s; the longest time without a write was %s", f.installed, time.Since(at).Round(100*time.Millisecond), f.gapSince(f.e, at))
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
	touched(t, before, r, 1)
	f.e.Verify(t, f.whole(t), harness.AuthRedis{})
}
