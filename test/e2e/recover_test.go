//go:build e2e

package e2e

import (
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"ferryman/agent"
	"ferryman/agent/config"
	"ferryman/model"
	"ferryman/test/internal/harness"
)

// Two of three hosts, including the primary's, are permanently lost. The survivor is recovered
// alone, gets new hosts from the api-server, and has every acknowledged write.
func TestQuorumIsPermanentlyLost(t *testing.T) {
	t.Parallel()
	for _, mode := range []model.FailoverMode{model.FailoverManual, model.FailoverAutomatic} {
		t.Run(string(mode), func(t *testing.T) {
			t.Parallel()
			loseQuorum(t, mode)
		})
	}
}

func loseQuorum(t *testing.T, mode model.FailoverMode) {
	c := newDemoCluster(t, "cluster: {dead_after: 30s}\n")
	c.failover.Mode = mode
	c.bootstrap(t)
	before := c.settle(t)
	primary := harness.NameOf(before, before.State.Primary.Node)
	others := slices.DeleteFunc(harness.Names(before), func(n string) bool { return n == primary })
	gone, left := others[0], others[1]
	// A write is acknowledged once one replica has it. Kill the other replica first, so that the
	// survivor has every later write.
	c.killHost(t, gone)
	c.awaitWrites(t)
	c.killHost(t, primary)
	c.stopAgent(t, left)
	c.awaitAgentExit(t, left)

	cfg, err := config.Load(filepath.Join(c.hostDir(left), "agent.yaml"), nil)
	if err != nil {
		t.Fatal(err)
	}
	r, err := agent.OpenRecovery(cfg, nil)
	if err != nil {
		t.Fatal(err)
	}
	for _, o := range r.Others(t.Context()) {
		if o.Err == nil || o.Leads != "" {
			t.Errorf("%s should be unreachable, but reports leader %q (%v)", o.Name, o.Leads, o.Err)
		}
	}
	copied, err := r.Commit("a test")
	if err = errors.Join(err, r.Close()); err != nil || !strings.HasPrefix(copied, cfg.DataDir) {
		t.Fatalf("copied to %q: %v", copied, err)
	}
	c.startHost(t, left)
	if mode == model.FailoverManual {
		c.await(t, left+" is the Raft leader, and does not promote without an operator", func(r model.Report) error {
			if harness.NameOf(r, r.View.Self) != left || !hasWait(r, "primary", "primary-lost") {
				return errors.New("it is not the leader, or does not wait with primary-lost")
			}
			return nil
		})
		if err := c.Cluster.Request(t.Context(), model.Request{Kind: model.RequestFailover, Dead: true, Consent: model.ConsentTo(model.CostLostWrites)}); err != nil {
			t.Fatal(err)
		}
	}
	after := c.settle(t)
	if after.State.Cluster != before.State.Cluster || after.State.Accepted.Document.Generation != before.State.Accepted.Document.Generation {
		t.Errorf("it is cluster %s with generation %d, and was %s", after.State.Cluster, after.State.Accepted.Document.Generation, before.State.Cluster)
	}
	if n := harness.Names(after); len(n) != 3 || slices.Contains(n, gone) || slices.Contains(n, primary) {
		t.Errorf("the members are %v\n%s", n, harness.EventLog(after))
	}

	// The two lost hosts return while no api-server can remove them. They are a majority of the old
	// cluster, but must exit.
	c.killAPIServer(t)
	for _, name := range []string{gone, primary} {
		c.startHost(t, name)
	}
	harness.Fast.Until(t, "the returning hosts exit", func() error {
		hosts, err := c.Cluster.Hosts()
		if err == nil && (slices.Contains(hosts, gone) || slices.Contains(hosts, primary)) {
			err = fmt.Errorf("%v are running", hosts)
		}
		return err
	})
	for _, name := range []string{gone, primary} {
		log := harness.ReadFile(t, filepath.Join(c.hostDir(name), "agent.log"))
		log = log[strings.LastIndex(log, `msg="the agent is running"`):]
		// The second message appears if the two returning nodes form a quorum of their own first.
		informed := strings.Contains(log, "removed from the cluster or replaced") ||
			strings.Contains(log, "recovered without this node")
		if !informed || strings.Contains(log, "op=promote") || strings.Contains(log, "op=unfence") {
			t.Errorf("%s returned and logged:\n%s", name, log)
		}
	}
	if r := c.settle(t); r.State.Primary.Epoch != after.State.Primary.Epoch {
		t.Errorf("the epoch is %d, and was %d\n%s", r.State.Primary.Epoch, after.State.Primary.Epoch, harness.EventLog(r))
	}
	c.checkWrites(t)
}
