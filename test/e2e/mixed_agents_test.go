//go:build e2e

package e2e

import (
	"errors"
	"fmt"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"ferryman/agent/state"
	"ferryman/model"
	"ferryman/test/internal/harness"
)

// Agents of an older release and of this build share a cluster under writes. Each in turn leads a
// database upgrade. Then the older agents upgrade themselves to this build without data loss.
// Beside a release before 0.7.0, this build refuses to run, and all agents are replaced together.
func TestMixedAgentVersions(t *testing.T) {
	t.Parallel()
	theirs, ours := releasedAgent(t), harness.BuildAgent(t, nextAgent)
	c := newClusterWithAgent(t, smallDemo{}, theirs, keepLostHosts)
	c.failover = harness.AutomaticFailover(model.DefaultLeaseTTL.Std())
	c.bootstrap(t)
	rec := c.startRecorder(t, "a", harness.Acknowledged, openDemodb)
	m := mixedAgents{localCluster: c, programs: map[string]string{}}
	hosts := harness.Names(c.awaitFailoverReady(t))
	for _, name := range hosts {
		m.programs[name] = theirs
	}
	format := c.awaitFailoverReady(t).State.Format
	if format < model.OldestFormat {
		m.checkRolloutIsRefused(t, rec, ours)
		m.replaceAllAgents(t, ours)
		verifyWrites(t, rec, c)
		c.checkWrites(t)
		return
	}
	m.switchAgent(t, hosts[0], ours)
	restart := c.writeNextDocument(t, func(d *model.Document) { d.Database.RestartGeneration++ })
	harness.Fast.Until(t, "plan runs every preflight check", func() error {
		out, err := exec.CommandContext(t.Context(), ours, "plan", "--file", restart,
			"--socket", c.Cluster.Socket(hosts[0])).CombinedOutput()
		if err != nil || strings.Contains(string(out), "not checked") {
			return fmt.Errorf("%v:\n%s", err, out)
		}
		return nil
	})
	for i, name := range hosts {
		m.makeLeader(t, name)
		c.setVersion(t, smallDemoVersion(1+i))
		c.publish(t)
		r := c.settle(t)
		t.Logf("with leader %s (agent %s), the databases were upgraded to %s", name, harness.StatusOf(t, r, name).Agent.Version, c.Doc.Database.Version)
	}
	m.switchAgent(t, hosts[0], theirs)

	before, at := c.awaitFailoverReady(t), time.Now()
	if before.State.Format != format {
		t.Errorf("the state format was raised from %d to %d although older agents remain", format, before.State.Format)
	}
	c.offerAgent(t, nextAgent, ours)
	c.Doc.Agent.Version = nextAgent
	c.publish(t)
	r := c.settle(t)
	harness.CheckAgentVersion(t, r, nextAgent)
	c.await(t, "the state format is raised", harness.FormatIs(state.Format))
	if r.State.Primary.Epoch != before.State.Primary.Epoch {
		t.Errorf("the epoch is %d, and was %d\n%s", r.State.Primary.Epoch, before.State.Primary.Epoch, harness.EventLog(r))
	}
	t.Logf("the agents upgraded themselves to this build in %s; the longest time without a write was %s", time.Since(at).Round(10*time.Millisecond), rec.Gap(at).Round(time.Millisecond))
	verifyWrites(t, rec, c)
	c.checkWrites(t)
}

// checkRolloutIsRefused rolls out the agent program. The first node must roll back with the upgrade
// step in its log, and no database may notice.
func (m mixedAgents) checkRolloutIsRefused(t *testing.T, rec *harness.Recorder, program string) {
	before, at := m.awaitFailoverReady(t), time.Now()
	m.offerAgent(t, nextAgent, program)
	m.Doc.Agent.Version = nextAgent
	m.publish(t)
	r := m.await(t, "the rollout is rolled back", harness.Holds(func(r model.Report) bool {
		return r.State.Rollout.Part(model.PartAgents).Status == model.PartReverted
	}))
	if r.State.Format != before.State.Format || r.State.Primary.Epoch != before.State.Primary.Epoch {
		t.Errorf("the state has format %d and epoch %d, and had %d and %d\n%s", r.State.Format, r.State.Primary.Epoch,
			before.State.Format, before.State.Primary.Epoch, harness.EventLog(r))
	}
	m.Doc.Agent.Version = ""
	m.publish(t)
	m.settle(t)
	r, refusals := m.awaitFailoverReady(t), 0
	for _, name := range harness.Names(r) {
		if harness.StartID(t, r, name) != harness.StartID(t, before, name) {
			t.Errorf("the database on %s was restarted\n%s", name, harness.EventLog(r))
		}
		if log := harness.ReadFile(t, filepath.Join(m.hostDir(name), "agent.log")); strings.Contains(log, "upgrade all agents to 0.7.0 first") {
			refusals++
		}
	}
	if refusals != 1 {
		t.Errorf("%d agents gave the upgrade step, want 1", refusals)
	}
	if gap := rec.Gap(at); gap >= model.DefaultLeaseTTL.Std() {
		t.Errorf("no write succeeded for %s", gap)
	}
}

// replaceAllAgents stops all agents, and starts the program in their place.
func (m mixedAgents) replaceAllAgents(t *testing.T, program string) {
	for name := range m.programs {
		m.stopAgent(t, name)
		m.awaitAgentExit(t, name)
		m.programs[name] = program
	}
	for name := range m.programs {
		m.start(t, name)
	}
	m.await(t, "the state format is raised", harness.FormatIs(state.Format))
	harness.CheckAgentVersion(t, m.awaitFailoverReady(t), nextAgent)
}

// mixedAgents is a cluster whose hosts run different agent versions.
type mixedAgents struct {
	*localCluster
	programs map[string]string // by host

	// Only newAgentUpgrade sets these.
	released string // the agent program of the last release
	writes   *harness.Recorder
}

// switchAgent replaces a host's agent with another program. The database keeps running.
func (m mixedAgents) switchAgent(t *testing.T, name, program string) {
	t.Helper()
	m.programs[name] = program
	m.stopAgent(t, name)
	m.startAndAwait(t, name)
}

// startAndAwait starts a stopped agent, and waits until automatic failover is active.
func (m mixedAgents) startAndAwait(t *testing.T, name string) {
	t.Helper()
	m.start(t, name)
	m.await(t, name+" is back", m.failoverArmed())
}

// start starts the agent program that is assigned to a host.
func (m mixedAgents) start(t *testing.T, name string) {
	t.Helper()
	all := m.Cluster.Program
	m.Cluster.Program = m.programs[name]
	m.restartAgent(t, name)
	m.Cluster.Program = all
}

// makeLeader makes the named host's agent the Raft leader. Leadership avoids the primary's node. So
// it is enough to move the primary off that host and stop the current leader, which leaves one
// candidate.
func (m mixedAgents) makeLeader(t *testing.T, name string) {
	t.Helper()
	r := m.await(t, "automatic failover is active", m.failoverArmed())
	if harness.PrimaryHost(r) == name {
		to := harness.Replicas(r)[0]
		m.submit(t, model.Request{Kind: model.RequestSwitchover, Node: to, By: "a test"})
		r = m.await(t, to+" is the primary", func(r model.Report) error {
			if harness.PrimaryHost(r) != to {
				return errors.New("not yet")
			}
			return m.failoverArmed()(r)
		})
	}
	leader := harness.NameOf(r, r.View.Self)
	if leader == name {
		return
	}
	m.stopAgent(t, leader)
	m.await(t, name+" is the Raft leader", func(r model.Report) error {
		if now := harness.NameOf(r, r.View.Self); now != name {
			return fmt.Errorf("%s is the Raft leader", now)
		}
		return nil
	})
	m.startAndAwait(t, leader)
}
