//go:build e2e

package e2e

import (
	"context"
	"errors"
	"fmt"
	"os/exec"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"ferryman/agent/plan/judge"
	"ferryman/demo/sandbox"
	"ferryman/model"
	"ferryman/test/internal/harness"
)

func TestPauseAndFailsafeWithRedis(t *testing.T) {
	t.Parallel()
	testPauseAndFailsafe(t, realRedis(t), func(addr string) *exec.Cmd {
		return exec.Command("redis-cli", "-u", "redis://"+addr, "replicaof", "no", "one")
	})
}

func TestPauseAndFailsafeWithPostgreSQL(t *testing.T) {
	t.Parallel()
	eng, err := sandbox.NewPostgresEngine()
	if err != nil {
		t.Skip(err)
	}
	testPauseAndFailsafe(t, eng, func(addr string) *exec.Cmd {
		uri := "postgres://postgres:" + sandbox.PostgresPassword + "@" + addr
		return exec.Command("psql", "-X", uri, "-c", "SELECT pg_promote()")
	})
}

// promoteCommand returns the command with which an operator promotes the server at addr.
type promoteCommand func(addr string) *exec.Cmd

func testPauseAndFailsafe(t *testing.T, eng sandbox.Engine, promote promoteCommand) {
	c := newCluster(t, eng, keepLostHosts)
	c.failover = harness.AutomaticFailover(model.DefaultLeaseTTL.Std())
	c.bootstrap(t)
	runScenarios(t,
		scenario{"failsafe", c.checkFailsafe},
		scenario{"switchover", func(t *testing.T) { c.manualSwitchover(t, promote) }},
		scenario{"authoritative", func(t *testing.T) { c.resumeAsAuthoritative(t, promote) }},
	)
}

// primaryFirst returns the statuses of the nodes, beginning with the primary.
func primaryFirst(r model.Report) []model.NodeStatus {
	nodes := []model.NodeStatus{r.View.Nodes[r.State.Primary.Node].Status}
	for id, v := range r.View.Nodes {
		if id != r.State.Primary.Node {
			nodes = append(nodes, v.Status)
		}
	}
	return nodes
}

func (c *localCluster) checkFailsafe(t *testing.T) {
	before := c.awaitFailoverReady(t)
	nodes := primaryFirst(before)
	c.submit(t, model.Request{Kind: model.RequestFreeze, By: "a test"})
	c.stopAgent(t, nodes[1].Name)
	c.awaitAgentExit(t, nodes[1].Name) // or it would suspend the lease
	c.killAgent(t, nodes[2].Name)
	for start := time.Now(); time.Since(start) < 3*model.DefaultLeaseTTL.Std(); {
		acked, _, _ := c.Writer.Seen("")
		harness.Fast.Until(t, "a write without quorum", func() error {
			if now, _, _ := c.Writer.Seen(""); now == acked {
				return errors.New("no write was acknowledged")
			}
			return nil
		})
	}
	local, err := c.localReport(t.Context(), nodes[0].Name)
	if !strings.Contains(fmt.Sprint(local.Status.Problems), "failsafe") {
		t.Errorf("problems of the primary = %q, %v; want failsafe", local.Status.Problems, err)
	}
	c.startHost(t, nodes[1].Name)
	c.startHost(t, nodes[2].Name)
	// During the election, a request may return an error and still be committed. So check the state
	// instead of the error.
	c.await(t, "unfrozen", func(r model.Report) error {
		if r.State.Frozen == nil {
			return nil
		}
		err := c.Cluster.Request(t.Context(), model.Request{Kind: model.RequestUnfreeze, By: "a test"})
		return errors.Join(errors.New("still frozen"), err)
	})
	if steps := stepsSince(c.awaitFailoverReady(t), before.State.LastStep); len(steps) > 0 {
		t.Errorf("the databases needed %q", steps)
	}
}

func (c *localCluster) manualSwitchover(t *testing.T, promote promoteCommand) {
	nodes := c.pause(t)
	c.shutDown(t, nodes[0])
	promote.run(t, nodes[1])
	c.submit(t, model.Request{Kind: model.RequestManage, By: "a test"})
	if got := primaryFirst(c.awaitFailoverReady(t))[0]; got.Services[0].Instance.PID != nodes[1].Services[0].Instance.PID {
		t.Errorf("the primary is %s, want %s without a restart", got.Name, nodes[1].Name)
	}
	c.checkWrites(t)
}

func (c *localCluster) resumeAsAuthoritative(t *testing.T, promote promoteCommand) {
	nodes := c.pause(t)
	promote.run(t, nodes[1]) // simulates a restore of that node to this moment
	w := c.Cluster.Engine.Writer(func() []string { return []string{nodes[0].Services[0].Address} })
	ctx, cancel := context.WithTimeout(t.Context(), sandbox.Timeout)
	defer cancel()
	_, err := w.Put(ctx, "mistake", "1")
	if err = errors.Join(err, w.Close()); err != nil {
		t.Fatal(err)
	}
	c.shutDown(t, nodes[0])
	c.submit(t, model.Request{Kind: model.RequestManage, By: "a test", Node: nodes[1].Name,
		Resume: model.Resumption{Authoritative: true}})
	c.await(t, "re-cloned", func(r model.Report) error {
		if len(r.State.Superseded) > 0 {
			return fmt.Errorf("%v are superseded", r.State.Superseded)
		}
		return nil
	})
	r := c.awaitFailoverReady(t)
	for _, n := range nodes {
		got, err := c.Cluster.Engine.Read(t.Context(), n.Services[0].Address, []string{"mistake"})
		preserved := slices.ContainsFunc(r.State.Steps, func(st model.Step) bool {
			return st.Node == n.ID && st.Args.Force && st.Outcome.Result.SetAside != ""
		})
		if err != nil || got["mistake"] != "" || preserved == (n.ID == nodes[1].ID) {
			t.Errorf("%s: has %v, preserved = %v, error %v", n.Name, got, preserved, err)
		}
	}
}

func (c *localCluster) pause(t *testing.T) []model.NodeStatus {
	t.Helper()
	c.submit(t, model.Request{Kind: model.RequestUnmanage, By: "a test"})
	return primaryFirst(c.await(t, "paused", func(r model.Report) error {
		if pending := judge.PausePending(r); pending != "" {
			return errors.New(pending)
		}
		return nil
	}))
}

func (promote promoteCommand) run(t *testing.T, n model.NodeStatus) {
	t.Helper()
	if out, err := promote(n.Services[0].Address).CombinedOutput(); err != nil {
		t.Fatalf("promote %s: %v: %s", n.Name, err, out)
	}
}

func (c *localCluster) shutDown(t *testing.T, n model.NodeStatus) {
	t.Helper()
	if pid := n.Services[0].Instance.PID; pid <= 0 || syscall.Kill(pid, syscall.SIGINT) != nil {
		t.Fatalf("cannot signal the database on %s (pid %d)", n.Name, pid)
	}
	c.await(t, "shut down", func(r model.Report) error {
		if svc, ok := r.View.Nodes[n.ID].Status.Service(r.State.Primary.Slot); !ok || svc.Up() {
			return errors.New("the database is running")
		}
		return nil
	})
}
