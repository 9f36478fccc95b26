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

// breakpoints lists, by source file, the calls (put) that withBreakpoints inserts into the agent's
// code, each before a given text. The agent blocks at such a call, so the test can cut the power at
// exactly that point.
var breakpoints = map[string][]struct{ before, put string }{
	"upgrade/install/stage.go": {
		{"\tdefer tarball.Close()", `halt("fetched")`},
		{"\t\tif err := s.check(ctx, in.Engine, in.Version, dir); err != nil", `halt("unpacked")`},
		{"\t\ts.discard(in.SHA256)", `halt("in place")`},
	},
	"upgrade/install/trial.go": {
		{"\t\tif err := s.saveTrial(engine, t); err != nil {\n\t\t\treturn err", `halt("rollback link created")`},
		{"\t\tif err := s.link(engine, currentLink, name); err != nil", `halt("trial recorded")`},
		{"\t\ts.log.Info(\"switched to a new release; it will be rolled back if it fails\"", `halt("unconfirmed")`},
		{"\t\t\ts.log.Info(\"switched back to the previous release\"", `halt("switched back")`},
		{"\treturn t, nil\n}\n\n// startUnread", `halt("start counted")`},
		{"\tif err := os.Rename(s.path(engine, backLink), s.path(engine, currentLink)); err != nil {\n\t\treturn t,", `halt("about to roll back")`},
		{"\tt.PutBack = why\n", `halt("rolled back")`},
		{"\tif err := s.removeTrial(engine); err != nil {\n\t\treturn err", `halt("about to be confirmed")`},
		{"\tif back, err := s.target(engine, backLink); err == nil && back == asInstalled", `halt("half confirmed")`},
	},
	"agent/runner/runner.go": {
		{"\te, err := r.attempt(ctx, s, doubt)", `halt(string(s.Op) + " begins")`},
		{"\tr.drop(s.ID)\n\tif err == nil && e.then != nil", `halt(string(s.Op) + " ended")`},
	},
	"agent/runner/node.go": {
		{"\tif _, updating := s.Rollout.Updates[self]; updating {", `if t.Arrived { halt("rejoined") }`},
		{"\treturn r.deps.Store.Arrive(", `halt("about to rejoin")`},
	},
	"agent/run.go": {
		{"\tif n.deps.Ready != nil {\n\t\tn.deps.Ready()", `halt("about to be ready")`},
		{"\tstopServers()\n\tif reason.err == nil && reason.manual", `halt("about to exit")`},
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

// haltFunction is added to each package with breakpoints. It blocks while the host's /srv/halt
// names the breakpoint.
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

// haltAllFunction provides a breakpoint for each transition and step in a Raft command.
const haltAllFunction = `package reconcile

import "ferryman/agent/state"

func haltAll(when string, cmd state.Command) {
	for _, m := range cmd.Transitions {
		halt(when + string(m.Kind))
	}
	for _, st := range cmd.Steps {
		halt(when + string(st.Op))
	}
}
`

// withBreakpoints returns the build flag that inserts the breakpoints.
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

// powerCut describes when and where the power fails.
type powerCut struct {
	at     string // the breakpoint
	where  string // the host with the breakpoint
	cut    string // the host that loses power, if it is another one
	change func(*agentUpgradeTest, *testing.T)
}

// The changes of the desired agent version that a powerCut can interrupt.
func toNewRelease(f *agentUpgradeTest, t *testing.T) { // no host has it yet
	f.offered++
	f.good = fmt.Sprintf("0.2.%d", f.offered)
	f.offer(t, f.good, "")
	f.doc.Agent.Version = f.good
}

func toggleRelease(f *agentUpgradeTest, _ *testing.T) { // between two versions that all hosts have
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

// toggleWithQuorumLoss is toggleWithDemotion for cases in which one of the two remaining voters
// loses power. There is no Raft leader until it returns, so the primary's lease may expire.
func toggleWithQuorumLoss(f *agentUpgradeTest, t *testing.T) {
	toggleWithDemotion(f, t)
	f.losesQuorum = true
}

func toCrashingRelease(f *agentUpgradeTest, t *testing.T) { // it crashes on the canary
	f.offered++
	f.doc.Agent.Version = fmt.Sprintf("0.3.%d", f.offered)
	f.offer(t, f.doc.Agent.Version, `(sleep 3; kill -KILL $$) & exec "$real" agent`)
}

func toReleaseCrashingOnLastHost(f *agentUpgradeTest, t *testing.T) { // the Raft leader is updated last
	r := f.currentReport(t)
	f.offered++
	f.doc.Agent.Version = fmt.Sprintf("0.3.%d", f.offered)
	f.offer(t, f.doc.Agent.Version, `[ "$(cat /etc/hostname)" != `+harness.NameOf(r, r.View.Self)+` ] || exit 1; exec "$real" agent`)
}

const firstHost, primaryHost, leaderHost, updatingHost = "the first", "the primary's", "the leader's", "the updating node's"

var nodeCuts = []powerCut{
	// Staging the release on all hosts.
	{"stage begins", firstHost, "", toNewRelease},
	{"fetched", leaderHost, "", toNewRelease},
	{"unpacked", primaryHost, "", toNewRelease},
	{"in place", firstHost, "", toNewRelease},
	{"stage ended", primaryHost, "", toNewRelease},
	// Updating one node.
	{"switch begins", firstHost, "", toggleRelease},
	{"rollback link created", primaryHost, "", toggleRelease},
	{"trial recorded", leaderHost, "", toggleRelease},
	{"unconfirmed", firstHost, "", toggleRelease},
	{"switch ended", primaryHost, "", toggleRelease},
	{"exit begins", leaderHost, "", toggleRelease},
	{"exit ended", primaryHost, "", toggleRelease},
	{"about to exit", firstHost, "", toggleRelease},
	{"start counted", firstHost, "", toggleRelease},
	{"start counted", primaryHost, "", toggleRelease},
	{"about to be ready", primaryHost, "", toggleRelease},
	{"about to be ready", leaderHost, "", toggleRelease},
	{"about to rejoin", firstHost, "", toggleRelease},
	{"rejoined", primaryHost, "", toggleRelease},
	{"about to be confirmed", leaderHost, "", toggleRelease},
	{"half confirmed", primaryHost, "", toggleRelease},
}

var leaderCuts = []powerCut{
	{"before begin-passage", firstHost, "", toNewRelease}, // the later cases toggle this release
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
}

var rollbackCuts = []powerCut{
	{"after part", firstHost, "", toNewRelease}, // the later cases roll back to this release
	{"about to roll back", firstHost, "", toCrashingRelease},
	{"rolled back", firstHost, "", toCrashingRelease},
	{"after part", firstHost, "", toCrashingRelease},
	{"switched back", firstHost, "", toReleaseCrashingOnLastHost},
	{"after part", firstHost, "", toReleaseCrashingOnLastHost},
}

// A host loses power at each step of a node's update.
func TestAgentUpgradeSurvivesPowerLoss(t *testing.T) { runPowerCuts(t, nodeCuts) }

// A host loses power at each decision of the Raft leader.
func TestAgentRolloutSurvivesPowerLoss(t *testing.T) { runPowerCuts(t, leaderCuts) }

// A host loses power at the end of a rollout, and at each step of a rollback.
func TestAgentRollbackSurvivesPowerLoss(t *testing.T) { runPowerCuts(t, rollbackCuts) }

// runPowerCuts turns off the host that is being updated, the primary's, or the Raft leader's. The
// rollout must end with its usual result, and leave no partial files.
func runPowerCuts(t *testing.T, cuts []powerCut) {
	f := newAgentUpgradeTest(t, withBreakpoints(t))
	program := harness.BuildAgent(t, f.installed, f.flags...)
	for _, h := range labHosts {
		// The installed binary starts and rolls back releases, so it needs the breakpoints too. Let
		// systemd start Redis at boot, because after so many starts the agent would delay the next
		// one.
		f.copy(t, h, "/usr/bin/ferryman.new", program)
		f.run(t, h, "mv /usr/bin/ferryman.new /usr/bin/ferryman; systemctl enable redis-server; systemctl restart ferryman")
		f.awaitHealthy(t)
	}
	f.startRecorder(t)
	for _, cut := range cuts {
		name := fmt.Sprintf("%s, %s host", cut.at, cut.where)
		if cut.cut != "" {
			name += ", " + cut.cut + " host fails"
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
	crashes, bake := strings.HasPrefix(wanted, "0.3."), time.Second
	if crashes {
		bake = 5 * time.Second // the canary's crash must fall into it
	}
	f.publish(t, wanted, bake)
	host := ""
	harness.Fast.Until(t, "an agent reaches the breakpoint", func() error {
		for _, h := range on {
			if harness.Exists(hostPath(h, "/var/lib/ferryman/halted")) {
				host = h
				return nil
			}
		}
		return errors.New("none so far")
	})
	switch cut.cut {
	case updatingHost:
		r := f.currentReport(t)
		if len(r.State.Rollout.Updates) != 1 {
			t.Fatalf("want exactly one node update in progress\n%s", harness.EventLog(r))
		}
		for id := range r.State.Rollout.Updates {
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

	// The power loss must not change the result.
	status := model.PartComplete
	if crashes {
		status, f.doc.Agent.Version = model.PartReverted, at
	}
	if part := r.State.Rollout.Parts[model.PartAgents]; part.Status != status {
		t.Errorf("the agent rollout is %s: %s; want %s\n%s", part.Status, part.Reason, status, harness.EventLog(r))
	}
	harness.CheckAgentVersion(t, r, cmp.Or(f.doc.Agent.Version, f.installed))
	for id, m := range r.State.Members {
		if r.View.Raft[id] != model.Voter {
			t.Errorf("%s is a %s\n%s", m.Name, r.View.Raft[id], harness.EventLog(r))
		}
		if m.Name != host && !f.losesQuorum && harness.StartID(t, r, m.Name) != harness.StartID(t, before, m.Name) {
			t.Errorf("the database on %s was restarted, although only %s lost power\n%s", m.Name, host, harness.EventLog(r))
		}
	}
	if got, was := r.State.Primary.Epoch, before.State.Primary.Epoch; got != was && host != harness.PrimaryHost(before) && !f.losesQuorum {
		t.Errorf("the epoch is %d, and was %d, although the primary's host did not lose power\n%s", got, was, harness.EventLog(r))
	}
	f.losesQuorum = false
	for _, h := range labHosts {
		f.awaitCleanStore(t, h)
	}
	t.Logf("%s lost power; recovered after %s; the primary was %s of epoch %d and is %s of epoch %d", host,
		time.Since(began).Round(100*time.Millisecond), harness.PrimaryHost(before), before.State.Primary.Epoch, harness.PrimaryHost(r), r.State.Primary.Epoch)
}

// resetFailoverLimit resets the count of recent failovers, as `ferryman failover` does.
func (f *agentUpgradeTest) resetFailoverLimit(t *testing.T) {
	t.Helper()
	harness.Fast.Until(t, "the failover limit is reset", func() error {
		c, err := rpc.DialControl(filepath.Join(f.lab(t, "root", labHosts[0]), "run/ferryman/agent.sock"))
		if err != nil {
			return err
		}
		defer c.Close()
		return c.Request(t.Context(), model.Request{Kind: model.RequestFailover, By: "a test"})
	})
}

// awaitCleanStore waits until a host's release store has no partial files, and the desired release
// is current and confirmed.
func (f *agentUpgradeTest) awaitCleanStore(t *testing.T, host string) {
	t.Helper()
	base := hostPath(host, "/var/lib/ferryman/releases")
	harness.Fast.Until(t, "the release store of "+host+" is clean", func() error {
		current, err := os.Readlink(filepath.Join(base, "releases", model.AgentEngine, "current"))
		if err != nil && !errors.Is(err, fs.ErrNotExist) {
			return err
		}
		if v := f.doc.Agent.Version; v != "" && !strings.HasPrefix(current, v+"-") || v == "" && current != "" && current != "installed" {
			return fmt.Errorf("current points to %q, want %q", current, v)
		}
		trial := struct{ Version, PutBack string }{}
		raw, err := os.ReadFile(filepath.Join(base, "releases", model.AgentEngine, "trial.json"))
		if err == nil {
			err = json.Unmarshal(raw, &trial)
		}
		// If trial.json names another release than the desired one, that release was rolled back,
		// even if the power failed before the rollback was recorded.
		if !errors.Is(err, fs.ErrNotExist) && (err != nil || trial.PutBack == "" && trial.Version == f.doc.Agent.Version) {
			return fmt.Errorf("an upgrade is unconfirmed: %s %v", raw, err)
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
				return fmt.Errorf("%s was left behind", name)
			}
		}
		return nil
	})
}
