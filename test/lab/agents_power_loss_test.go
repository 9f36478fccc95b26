//go:build lab

package lab

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"ferryman/agent/rpc"
	"ferryman/model"
	"ferryman/test/internal/harness"
)

// breakpoints are where an agent that is built for this stands still when it is told
// to, so that no step is over before the power fails in it: what is put into
// which file, before which lines.
var breakpoints = map[string][]struct{ before, put string }{
	"upgrade/install/stage.go": {
		{"\tdefer tarball.Close()", `halt("fetched")`},
		{"\t\tif err := s.check(ctx, in.Engine, in.Version, dir); err != nil", `halt("unpacked")`},
		{"\t\ts.discard(in.SHA256)", `halt("in place")`},
	},
	"upgrade/install/trial.go": {
		{"\t\tif err := s.saveTrial(engine, t); err != nil {\n\t\t\treturn err", `halt("way back made")`},
		{"\t\tif err := s.link(engine, currentLink, name); err != nil", `halt("trial recorded")`},
		{"\t\ts.log.Info(\"switched to a new release; it will be rolled back if it fails\"", `halt("on trial")`},
		{"\t\t\ts.log.Info(\"switched back to the previous release\"", `halt("gone back to")`},
		{"\treturn t, nil\n}\n\n// startUnread", `halt("start counted")`},
		{"\tif err := os.Rename(s.path(engine, backLink), s.path(engine, currentLink)); err != nil {\n\t\treturn t,", `halt("about to be put back")`},
		{"\tt.PutBack = why\n", `halt("put back")`},
		{"\tif err := s.removeTrial(engine); err != nil {\n\t\treturn err", `halt("about to be confirmed")`},
		{"\tif back, err := s.target(engine, backLink); err == nil && back == asInstalled", `halt("half confirmed")`},
	},
	"agent/runner/runner.go": {
		{"\te, err := r.attempt(ctx, s, doubt)", `halt(string(s.Op) + " begins")`},
		{"\tr.drop(s.ID)\n\tif err == nil && e.then != nil", `halt(string(s.Op) + " ended")`},
	},
	"agent/runner/node.go": {
		{"\tif _, carried := s.Rollout.Passages[self]; carried {", `if t.Arrived { halt("arrived") }`},
		{"\treturn r.deps.Store.Arrive(", `halt("about to arrive")`},
	},
	"agent/run.go": {
		{"\tif n.deps.Ready != nil {\n\t\tn.deps.Ready()", `halt("about to be ready")`},
		{"\tstopServers()\n\tif reason.err == nil && reason.manual", `halt("about to end")`},
	},
	"agent/reconcile/loop.go": {
		{"\t\tif err := t.propose(cmd); err != nil", `haltAll("before ", cmd)`},
		{"\t\ts, index = t.Store.State()\n\t\tt.forget(s)", `haltAll("after ", cmd)`},
	},
	"agent/reconcile/operations.go": {
		{"\terr := t.operation(ctx, op)\n\tfor", `halt("begin " + string(op.step.Op))`},
		{"\to.Ended = time.Now()\n\twithdrawn", `halt("end " + string(op.step.Op))`},
	},
}

// haltFunction is in each package that has halts. What is named in the host's
// /srv/halt is where the agent stands still, for as long as it is named there.
const haltFunction = `package %s

import (
	"os"
	"time"
)

func halt(place string) {
	for i := 0; ; i++ {
		if named, err := os.ReadFile("/srv/halt"); err != nil || string(named) != place {
			return
		}
		if i == 0 {
			_ = os.WriteFile("/var/lib/ferryman/halted", nil, 0o644)
		}
		time.Sleep(5 * time.Millisecond)
	}
}
`

// haltAllFunction is for what one entry of Raft's log holds.
const haltAllFunction = `package reconcile

import "ferryman/agent/state"

func haltAll(when string, cmd state.Command) {
	for _, m := range cmd.Moves {
		halt(when + string(m.Kind))
	}
	for _, st := range cmd.Steps {
		halt(when + string(st.Op))
	}
}
`

// withBreakpoints has a build stand still where halts say.
func withBreakpoints(t *testing.T) (flag string) {
	t.Helper()
	files := map[string]string{"agent/reconcile/halt_all.go": haltAllFunction}
	for file, places := range breakpoints {
		source := harness.ReadFile(t, filepath.Join("..", "..", file))
		for _, p := range places {
			if strings.Count(source, p.before) != 1 {
				t.Fatalf("%s has %q %d times, want once", file, p.before, strings.Count(source, p.before))
			}
			source = strings.Replace(source, p.before, p.put+"\n"+p.before, 1)
		}
		dir := filepath.Dir(file)
		files[file], files[filepath.Join(dir, "halt.go")] = source, fmt.Sprintf(haltFunction, filepath.Base(dir))
	}
	return harness.Overlay(t, files)
}

// powerCut is a moment at which the power fails.
type powerCut struct {
	at     string // where the agent halts
	where  string // on which host: the first that comes there, the primary's, or that of Raft's leader before
	cut    string // whose power fails: that host's if empty, or that of the host which is carried
	change func(*agentUpgradeTest, *testing.T)
}

// What is carried, and how.
func toNewRelease(f *agentUpgradeTest, t *testing.T) { // to a release that no host has
	f.offered++
	f.good = fmt.Sprintf("0.2.%d", f.offered)
	f.offer(t, f.good, "")
	f.doc.Agent.Version = f.good
}

func toggleRelease(f *agentUpgradeTest, _ *testing.T) { // to what the hosts have, or have installed
	if f.doc.Agent.Version == "" {
		f.doc.Agent.Version = f.good
	} else {
		f.doc.Agent.Version = ""
	}
}

func toggleWithDemotion(f *agentUpgradeTest, t *testing.T) {
	toggleRelease(f, t)
	f.doc.Rollout.DemoteOnRestart = model.DemoteAlways
}

// toggleWithQuorumLoss is demoting where the power of one of the two hosts fails that vote
// meanwhile: nobody leads until it is back, and the primary's lease may run out.
func toggleWithQuorumLoss(f *agentUpgradeTest, t *testing.T) {
	toggleWithDemotion(f, t)
	f.losesQuorum = true
}

func toCrashingRelease(f *agentUpgradeTest, t *testing.T) { // to a canary that does not hold
	f.offered++
	f.doc.Agent.Version = fmt.Sprintf("0.3.%d", f.offered)
	f.offer(t, f.doc.Agent.Version, `(sleep 3; kill -KILL $$) & exec "$real" agent`)
}

func toReleaseCrashingOnLastHost(f *agentUpgradeTest, t *testing.T) { // to what does not hold on the host that is carried last
	r := f.currentReport(t)
	f.offered++
	f.doc.Agent.Version = fmt.Sprintf("0.3.%d", f.offered)
	f.offer(t, f.doc.Agent.Version, `[ "$(cat /etc/hostname)" != `+harness.NameOf(r, r.View.Self)+` ] || exit 1; exec "$real" agent`)
}

const firstHost, primaryHost, leaderHost, updatingHost = "the first", "the primary's", "the leader's", "the carried"

var agentCuts = []powerCut{
	// A release comes to all hosts.
	{"stage begins", firstHost, "", toNewRelease},
	{"fetched", leaderHost, "", toNewRelease},
	{"unpacked", primaryHost, "", toNewRelease},
	{"in place", firstHost, "", toNewRelease},
	{"stage ended", primaryHost, "", toNewRelease},
	// A host is carried.
	{"switch begins", firstHost, "", toggleRelease},
	{"way back made", primaryHost, "", toggleRelease},
	{"trial recorded", leaderHost, "", toggleRelease},
	{"on trial", firstHost, "", toggleRelease},
	{"switch ended", primaryHost, "", toggleRelease},
	{"exit begins", leaderHost, "", toggleRelease},
	{"exit ended", primaryHost, "", toggleRelease},
	{"about to end", firstHost, "", toggleRelease},
	{"start counted", firstHost, "", toggleRelease},
	{"start counted", primaryHost, "", toggleRelease},
	{"about to be ready", primaryHost, "", toggleRelease},
	{"about to be ready", leaderHost, "", toggleRelease},
	{"about to arrive", firstHost, "", toggleRelease},
	{"arrived", primaryHost, "", toggleRelease},
	{"about to be confirmed", leaderHost, "", toggleRelease},
	{"half confirmed", primaryHost, "", toggleRelease},
	// Raft's leader decides it.
	{"before begin-passage", firstHost, "", toggleRelease},
	{"after begin-passage", firstHost, "", toggleRelease},
	{"after begin-passage", firstHost, updatingHost, toggleRelease},
	{"begin demote", firstHost, "", toggleWithDemotion},
	{"end demote", firstHost, "", toggleWithQuorumLoss},
	{"end demote", firstHost, updatingHost, toggleWithDemotion},
	{"after lease", firstHost, "", toggleRelease},
	{"after lease", firstHost, primaryHost, toggleRelease},
	{"after switch", firstHost, "", toggleRelease},
	{"after exit", firstHost, "", toggleRelease},
	{"after exit", firstHost, updatingHost, toggleRelease},
	{"begin vote", firstHost, "", toggleWithQuorumLoss},
	{"begin vote", firstHost, updatingHost, toggleWithDemotion},
	{"end vote", firstHost, "", toggleWithDemotion},
	{"before end-passage", firstHost, "", toggleRelease},
	{"after end-passage", firstHost, "", toggleRelease},
	{"begin transfer", leaderHost, "", toggleRelease},
	{"end transfer", leaderHost, "", toggleRelease},
	{"after part", firstHost, "", toggleRelease},
	// It goes back.
	{"about to be put back", firstHost, "", toCrashingRelease},
	{"put back", firstHost, "", toCrashingRelease},
	{"after part", firstHost, "", toCrashingRelease},
	{"gone back to", firstHost, "", toReleaseCrashingOnLastHost},
	{"after part", firstHost, "", toReleaseCrashingOnLastHost},
}

// Agents on three hosts are carried while the power of a host fails, at each
// step of the way there and back: of the host that is carried, the primary's
// too, and of Raft's leader. Each time the rollout ends as without that, and
// nothing of the step is left.
func TestAgentUpgradeSurvivesPowerLoss(t *testing.T) {
	f := newAgentUpgradeTest(t, withBreakpoints(t))
	program := harness.BuildAgent(t, f.installed, f.flags...)
	for _, h := range labHosts {
		// Also what starts releases, and puts them back, is to halt. And a database that the agent
		// had to start so often would be left alone for a while.
		f.copy(t, h, "/usr/bin/ferryman.new", program)
		f.run(t, h, "mv /usr/bin/ferryman.new /usr/bin/ferryman; systemctl enable redis-server; systemctl restart ferryman")
		f.awaitHealthy(t)
	}
	f.startRecorder(t)
	for _, cut := range agentCuts {
		name := fmt.Sprintf("%s, %s host", cut.at, cut.where)
		if cut.cut != "" {
			name += ", and it is " + cut.cut + " that fails"
		}
		if !t.Run(name, func(t *testing.T) { f.powerCut(t, cut) }) {
			return
		}
	}
	f.rec.Verify(t, f.awaitRollout(t), harness.AuthRedis{})
}

func (f *agentUpgradeTest) powerCut(t *testing.T, cut powerCut) {
	before := f.awaitRollout(t)
	f.resetFailoverLimit(t)
	at := f.doc.Agent.Version
	cut.change(f, t)
	wanted := f.doc.Agent.Version
	on := map[string][]string{firstHost: labHosts, primaryHost: {harness.PrimaryHost(before)}, leaderHost: {harness.NameOf(before, before.View.Self)}}[cut.where]
	for _, h := range on {
		f.put(t, h, map[string]string{"/srv/halt": cut.at})
	}
	f.publish(t, wanted, time.Second)
	host := ""
	harness.Fast.Until(t, "an agent is there", func() error {
		for _, h := range on {
			if harness.Exists(hostPath(h, "/var/lib/ferryman/halted")) {
				host = h
				return nil
			}
		}
		return errors.New("none is")
	})
	switch cut.cut {
	case updatingHost:
		r := f.currentReport(t)
		if len(r.State.Rollout.Passages) != 1 {
			t.Fatalf("one host is to be carried\n%s", harness.EventLog(r))
		}
		for id := range r.State.Rollout.Passages {
			host = harness.NameOf(r, id)
		}
	case primaryHost:
		host = harness.PrimaryHost(before)
	}
	f.lab(t, "kill", host)
	for _, h := range labHosts {
		for _, file := range []string{"/srv/halt", "/var/lib/ferryman/halted"} {
			if err := os.Remove(hostPath(h, file)); err != nil && !errors.Is(err, fs.ErrNotExist) {
				t.Fatal(err)
			}
		}
	}
	began := time.Now()
	f.lab(t, "start", host)
	r := f.awaitRollout(t)
	f.doc.Rollout.DemoteOnRestart = ""

	// It ended as without the cut.
	status := model.PartComplete
	if strings.HasPrefix(wanted, "0.3.") {
		status, f.doc.Agent.Version = model.PartReverted, at
	}
	if part := r.State.Rollout.Parts[model.PartAgents]; part.Status != status {
		t.Errorf("agents are %s: %s; want them to be %s\n%s", part.Status, part.Reason, status, harness.EventLog(r))
	}
	harness.CheckAgentVersion(t, r, cmp.Or(f.doc.Agent.Version, f.installed))
	for id, m := range r.State.Members {
		if r.View.Raft[id] != model.Voter {
			t.Errorf("%s is a %s\n%s", m.Name, r.View.Raft[id], harness.EventLog(r))
		}
		if m.Name != host && !f.losesQuorum && harness.StartID(t, r, m.Name) != harness.StartID(t, before, m.Name) {
			t.Errorf("the database of %s was started anew, and the power of %s failed\n%s", m.Name, host, harness.EventLog(r))
		}
	}
	if got, was := r.State.Primary.Epoch, before.State.Primary.Epoch; got != was && host != harness.PrimaryHost(before) && !f.losesQuorum {
		t.Errorf("epoch %d came after %d, and it was not the primary's host whose power failed\n%s", got, was, harness.EventLog(r))
	}
	f.losesQuorum = false
	for _, h := range labHosts {
		f.awaitCleanStore(t, h)
	}
	t.Logf("%s failed; all was as it should be after %s; the primary was %s of epoch %d and is %s of epoch %d", host,
		time.Since(began).Round(100*time.Millisecond), harness.PrimaryHost(before), before.State.Primary.Epoch, harness.PrimaryHost(r), r.State.Primary.Epoch)
}

// resetFailoverLimit forgets the failovers so far, as a person does who knows why they were.
func (f *agentUpgradeTest) resetFailoverLimit(t *testing.T) {
	t.Helper()
	harness.Fast.Until(t, "the failovers are forgotten", func() error {
		c, err := rpc.DialControl(filepath.Join(f.lab(t, "root", labHosts[0]), "run/ferryman/agent.sock"))
		if err != nil {
			return err
		}
		defer c.Close()
		return c.Request(t.Context(), model.Request{Kind: model.RequestFailover, By: "a test"})
	})
}

// awaitCleanStore waits until a host has only what is whole, and what is current is the
// wanted release, on trial no more.
func (f *agentUpgradeTest) awaitCleanStore(t *testing.T, host string) {
	t.Helper()
	base := hostPath(host, "/var/lib/ferryman/releases")
	harness.Fast.Until(t, "the store of "+host+" is clean", func() error {
		current, err := os.Readlink(filepath.Join(base, "releases", model.AgentEngine, "current"))
		if err != nil && !errors.Is(err, fs.ErrNotExist) {
			return err
		}
		if v := f.doc.Agent.Version; v != "" && !strings.HasPrefix(current, v+"-") || v == "" && current != "" && current != "installed" {
			return fmt.Errorf("current leads to %q, want %q", current, v)
		}
		trial := struct{ Version, PutBack string }{}
		raw, err := os.ReadFile(filepath.Join(base, "releases", model.AgentEngine, "trial.json"))
		if err == nil {
			err = json.Unmarshal(raw, &trial)
		}
		// One of another release was put back, also where the power failed before that was written
		// down.
		if !errors.Is(err, fs.ErrNotExist) && (err != nil || trial.PutBack == "" && trial.Version == f.doc.Agent.Version) {
			return fmt.Errorf("a trial is open: %s %v", raw, err)
		}
		downloads, err := os.ReadDir(filepath.Join(base, "downloads"))
		if err != nil && !errors.Is(err, fs.ErrNotExist) {
			return err
		}
		entries, err := os.ReadDir(filepath.Join(base, "releases", model.AgentEngine))
		if err != nil && !errors.Is(err, fs.ErrNotExist) {
			return err
		}
		for _, e := range slices.Concat(downloads, entries) {
			if name := e.Name(); !strings.HasPrefix(name, "0.") && !slices.Contains([]string{"current", "previous", "back", "trial.json"}, name) {
				return fmt.Errorf("%s was left", name)
			}
		}
		return nil
	})
}
