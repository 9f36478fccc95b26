//go:build e2e

package e2e

import (
	"fmt"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"ferryman/agent/state"
	"ferryman/dbhooks"
	"ferryman/internal/sandbox"
	"ferryman/model"
	"ferryman/test/internal/harness"
)

// offerAgent makes a release of the agent known to the document.
func (c *localCluster) offerAgent(t *testing.T, version, program string) {
	t.Helper()
	name := sandbox.ArchiveName(model.AgentEngine, version)
	a, err := dbhooks.WriteRelease(filepath.Join(c.Cluster.Dir, "artefacts", name), model.AgentEngine, program, map[string]string{"version": version})
	if err != nil {
		t.Fatal(err)
	}
	a.URL = fmt.Sprintf("http://%s/artefacts/%s", c.Cluster.Address, name)
	c.Doc.Releases[model.ReleaseKey(model.AgentEngine, version)] = model.Release{Archive: &a}
}

// What hosts have installed, and the release that they are carried to.
const installedAgent, nextAgent = "0.1.0", "0.2.0"

// startWithInstalledAgent is a cluster under automatic failover whose hosts have a released agent
// installed.
func startWithInstalledAgent(t *testing.T) (*localCluster, model.Report) {
	t.Helper()
	c := newClusterWithAgent(t, smallDemo{}, harness.BuildAgent(t, installedAgent), keepLostHosts)
	c.failover = harness.AutomaticFailover(model.DefaultLeaseTTL.Std()) // that is to be kept, whatever else runs here
	c.bootstrap(t)
	return c, c.settle(t)
}

// Agents carry themselves to another version and back while a client writes, a
// new host is carried before it has a vote, and no database is started anew.
func TestAgentsUpgradeThemselves(t *testing.T) {
	t.Parallel()
	c, before := startWithInstalledAgent(t)
	c.offerAgent(t, nextAgent, harness.BuildAgent(t, nextAgent))

	upgradeTo := func(to, version string) model.Report {
		t.Helper()
		starts := c.startCounts(t, harness.Names(before))
		c.Doc.Agent.Version = to
		c.publish(t)
		at := time.Now()
		r := c.settle(t)
		_, _, gap := c.Writer.Seen("test")
		t.Logf("agents are %s after %s; the longest time without a write so far was %s", version, time.Since(at).Round(10*time.Millisecond), gap)
		for _, name := range harness.Names(r) {
			s := harness.StatusOf(t, r, name)
			if s.Agent.Version != version || (s.Release == "") != (to == "") || s.PutBack != nil {
				t.Errorf("%s runs agent %s of release %q, put back %v; want %s", name, s.Agent.Version, s.Release, s.PutBack, version)
			}
			if name := filepath.Join(c.hostDir(name), "data", "releases", "releases", model.AgentEngine, "trial.json"); harness.Exists(name) {
				harness.Fast.Until(t, "the trial is over", func() error {
					if harness.Exists(name) {
						return fmt.Errorf("%s is there", name)
					}
					return nil
				})
			}
		}
		if after := c.startCounts(t, harness.Names(before)); fmt.Sprint(after) != fmt.Sprint(starts) {
			t.Errorf("databases were started %v times, before the agents were carried %v", after, starts)
		}
		if r.State.Primary.Epoch != before.State.Primary.Epoch {
			t.Errorf("the primary is that of epoch %d, before %d\n%s", r.State.Primary.Epoch, before.State.Primary.Epoch, harness.EventLog(r))
		}
		return r
	}
	upgradeTo(nextAgent, nextAgent)

	c.Doc.Nodes = 4
	c.publish(t)
	for _, name := range harness.Names(c.settle(t)) {
		if s := harness.StatusOf(t, c.settle(t), name); s.Agent.Version != nextAgent {
			t.Errorf("%s runs agent %s, want %s", name, s.Agent.Version, nextAgent)
		}
	}

	upgradeTo("", installedAgent)
	c.checkWrites(t)
}

// Agents of two releases, of which one knows a newer format of the replicated
// state, work together, whichever leads: the format rises when all know it.
func TestStateFormatIsRaisedAfterLastAgentUpgrade(t *testing.T) {
	t.Parallel()
	c, before := startWithInstalledAgent(t)
	c.offerAgent(t, nextAgent, harness.BuildAgent(t, nextAgent, harness.NewerFormat(t)))
	c.Doc.Agent.Version = nextAgent
	c.publish(t)
	c.settle(t)
	r := c.awaitWith(t, harness.Fast, "the state format is raised", harness.FormatIs(state.Format+1))
	at := slices.IndexFunc(r.State.Events, func(e model.Event) bool { return e.Code == model.EventFormatRaised })
	if at < 0 || slices.ContainsFunc(r.State.Events[at:], func(e model.Event) bool { return e.Kind == "passage" }) {
		t.Errorf("it rose before all agents were carried:\n%s", harness.EventLog(r))
	}

	for _, name := range harness.Names(r) {
		if s := harness.StatusOf(t, r, name); s.Agent.Version != nextAgent {
			t.Errorf("%s runs agent %s, want %s", name, s.Agent.Version, nextAgent)
		}
	}
	if r.State.Primary.Epoch != before.State.Primary.Epoch {
		t.Errorf("the primary is that of epoch %d, before %d\n%s", r.State.Primary.Epoch, before.State.Primary.Epoch, harness.EventLog(r))
	}
	c.checkWrites(t)
}
