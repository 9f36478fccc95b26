//go:build e2e

package e2e

import (
	"errors"
	"fmt"
	"slices"
	"testing"
	"time"

	"ferryman/agent/state"
	"ferryman/internal/sandbox"
	"ferryman/model"
	"ferryman/test/internal/harness"
)

// TestUpgradeFromReleaseDuringRollout starts clusters of the last release. Under writes, old and
// new leaders take over each other's database rollouts. Then all agents are upgraded while a
// rollout is unfinished, in each of the two ways that the manual describes.
func TestUpgradeFromReleaseDuringRollout(t *testing.T) {
	released, current := releasedAgent(t), harness.BuildAgent(t, nextAgent)

	t.Run("by desired state", func(t *testing.T) {
		u := newAgentUpgrade(t, smallDemo{}, openDemodb, released)
		u.rollOutAlternating(t, smallDemoVersion(1), released, current)

		u.beginRollout(t, smallDemoVersion(2), released)
		u.awaitUpdated(t, 1)
		u.elect(t, current)
		u.submit(t, model.Request{Kind: model.RequestAbort, By: "a test"})
		u.elect(t, released)
		u.awaitRollout(t, model.PartReverted, smallDemoVersion(1))

		u.beginRollout(t, smallDemoVersion(3), released)
		u.awaitUpdated(t, 1)
		u.offerAgent(t, nextAgent, current)
		u.Doc.Agent.Version = nextAgent
		u.Doc.Rollout.Bake, u.Doc.Rollout.MinHealthy = model.Duration(time.Second), model.Duration(time.Second)
		u.publish(t)
		u.checkUpgraded(t)
	})

	t.Run("by restart", func(t *testing.T) {
		engine := realRedis(t)
		first, next, _ := engine.Versions()
		u := newAgentUpgrade(t, engine, openRedis(true), released)
		u.rollOutAlternating(t, next, current, released)

		u.beginRollout(t, first, released)
		for _, name := range harness.Names(u.awaitAgents(t)) {
			u.restart(t, name, current)
		}
		u.endBake(t)
		u.checkUpgraded(t)
	})
}

// An agentUpgrade is a cluster whose agents are of the last release or of this build.
type agentUpgrade struct {
	mixedAgents
	released string // program
	writes   *harness.Recorder
}

func newAgentUpgrade(t *testing.T, engine sandbox.Engine, open func(string) harness.Putter, released string) agentUpgrade {
	c := newClusterWithAgent(t, engine, released, keepLostHosts)
	c.failover = harness.AutomaticFailover(model.DefaultLeaseTTL.Std())
	c.bootstrap(t)
	c.Writer.Stop() // the recorder replaces it
	u := agentUpgrade{mixedAgents: mixedAgents{c, map[string]string{}}, released: released}
	for _, name := range harness.Names(c.awaitFailoverReady(t)) {
		u.programs[name] = released
	}
	u.writes = lightLoad.Start(t, c.Cluster.Report, "a", harness.Acknowledged, open)
	// The bake holds each rollout open. Node updates last long enough for a change of leader.
	c.Doc.Rollout = model.Policy{Canary: new(1), Bake: model.Duration(time.Hour),
		MinHealthy: model.Duration(3 * time.Second)}
	return u
}

// rollOutAlternating runs a rollout, and changes the leader's program once per node update.
func (u agentUpgrade) rollOutAlternating(t *testing.T, version, first, second string) {
	format := u.awaitAgents(t).State.Format
	u.beginRollout(t, version, first)
	u.elect(t, second)
	u.endBake(t)
	u.elect(t, first)
	u.awaitUpdated(t, 2)
	u.elect(t, second)
	if got := u.awaitRollout(t, model.PartComplete, version).State.Format; got != format {
		t.Errorf("the state format rose from %d to %d beside older agents", format, got)
	}
}

// beginRollout returns once a leader that runs the program has begun to update the canary.
func (u agentUpgrade) beginRollout(t *testing.T, version, program string) {
	t.Helper()
	u.elect(t, program)
	u.setVersion(t, version)
	u.publish(t)
	u.await(t, "the canary's update begins", func(r model.Report) error {
		part := r.State.Rollout.Part(model.PartDatabase)
		if part.To.Target.Version != version || len(part.Carried)+len(r.State.Rollout.Passages) == 0 {
			return errors.New("it has not begun")
		}
		return nil
	})
}

func (u agentUpgrade) awaitUpdated(t *testing.T, nodes int) {
	t.Helper()
	u.await(t, fmt.Sprint(nodes, " nodes are updated"), func(r model.Report) error {
		if part := r.State.Rollout.Part(model.PartDatabase); len(part.Carried) < nodes {
			return fmt.Errorf("the rollout is %s after %d", part.Status, len(part.Carried))
		}
		return nil
	})
}

func (u agentUpgrade) endBake(t *testing.T) {
	t.Helper()
	u.awaitUpdated(t, 1)
	u.submit(t, model.Request{Kind: model.RequestContinue, By: "a test"})
}

// elect restarts agents until the leader runs the program. A former leader returns as the release,
// so that one old agent always keeps the state format from rising.
func (u agentUpgrade) elect(t *testing.T, program string) {
	t.Helper()
	for range 20 {
		r := u.awaitAgents(t)
		leader := harness.NameOf(r, r.View.Self)
		candidate := slices.DeleteFunc(harness.Replicas(r), func(name string) bool { return name == leader })[0]
		switch program {
		case u.programs[leader]:
			part := r.State.Rollout.Part(model.PartDatabase)
			t.Logf("agent %s leads; the rollout of %s is %s after %d nodes",
				harness.StatusOf(t, r, leader).Agent.Version, part.To.Target.Version, part.Status, len(part.Carried))
			u.writes.AwaitWrite(t)
			return
		case u.programs[candidate]:
			u.restart(t, leader, u.released)
		default:
			u.restart(t, candidate, program)
		}
	}
	t.Fatalf("no agent that runs %s became the leader", program)
}

// restart replaces a host's agent without waiting for the rollout.
func (u agentUpgrade) restart(t *testing.T, name, program string) {
	t.Helper()
	boot := harness.StatusOf(t, u.awaitAgents(t), name).BootID
	u.stopAgent(t, name)
	u.programs[name] = program
	u.start(t, name)
	u.await(t, "the agent of "+name+" is back", func(r model.Report) error {
		if now := harness.StatusOf(t, r, name).BootID; now == "" || now == boot {
			return errors.New("it has not reported yet")
		}
		return nil
	})
}

// awaitAgents waits until any one agent can stop, and the leader is not about to move.
func (u agentUpgrade) awaitAgents(t *testing.T) model.Report {
	t.Helper()
	return u.await(t, "all agents have caught up", func(r model.Report) error {
		for id, m := range r.State.Members {
			if n := r.View.Nodes[id]; !n.Reachable || !n.CaughtUp || r.View.Raft[id] != model.Voter {
				return fmt.Errorf("%s has not", m.Name)
			}
		}
		if r.View.Self == r.State.Primary.Node {
			return errors.New("the leader is on the primary's host")
		}
		return nil
	})
}

// checkUpgraded waits for the rollout and the new state format. The cluster must then survive a
// failover, and have all acknowledged writes.
func (u agentUpgrade) checkUpgraded(t *testing.T) {
	harness.CheckAgentVersion(t, u.awaitRollout(t, model.PartComplete, u.Doc.Database.Version), nextAgent)
	u.await(t, "the state format rises", harness.FormatIs(state.Format))
	before := u.await(t, "failover is automatic", u.failoverArmed())
	u.killHost(t, harness.PrimaryHost(before))
	u.awaitNewPrimary(t, u.writes, before)
	u.start(t, harness.PrimaryHost(before))
	verifyWrites(t, u.writes, u.localCluster)
}
