//go:build e2e

package e2e

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"syscall"
	"testing"
	"time"

	"ferryman/apiserver/fleet"
	"ferryman/model"
	"ferryman/test/internal/harness"
)

// The primary's agent hangs while no host can be created. Nothing proves that the new primary has
// all of its writes, so its host is destroyed only when an operator releases it.
func TestLostPrimaryHostIsKeptUntilReleased(t *testing.T) {
	t.Parallel()
	c := newDemoCluster(t, "cluster: {dead_after: 3s, provision_timeout: 3s}\n")
	c.failover = harness.AutomaticFailover(2 * time.Second)
	c.bootstrap(t)
	before := c.await(t, "automatic failover is active", c.failoverArmed())
	old := harness.PrimaryHost(before)
	exists := func() bool {
		_, err := os.Stat(filepath.Join(c.hostDir(old), "host.json"))
		return err == nil
	}
	awaitKept := func(what string, more harness.Condition) {
		t.Helper()
		c.await(t, what, func(r model.Report) error {
			if !exists() {
				t.Fatalf("%s was destroyed\n%s", old, harness.EventLog(r))
			}
			if !hasWait(r, model.RuleMembers, "host-kept") {
				return errors.New("no host is kept")
			}
			return more(r)
		})
	}
	var obstacles []string // a host cannot be created where a file has its name
	for n := 4; n < 100; n++ {
		obstacles = append(obstacles, c.hostDir(fmt.Sprint("n", n)))
		if err := os.WriteFile(obstacles[n-4], nil, 0o600); err != nil {
			t.Fatal(err)
		}
	}

	c.signal(t, old, syscall.SIGSTOP)
	awaitKept("the request for a replacement is repeated", func(r model.Report) error {
		requests := slices.DeleteFunc(slices.Clone(r.State.Steps), func(st model.Step) bool {
			return st.ID <= before.State.LastStep || st.Op != model.OpRequestHosts || !st.Outcome.Done()
		})
		if len(requests) < 2 {
			return fmt.Errorf("%d requests", len(requests))
		}
		return nil
	})
	for _, path := range obstacles {
		if err := os.Remove(path); err != nil {
			t.Fatal(err)
		}
	}
	awaitKept("the node is replaced", c.idle())
	r := c.settle(t)
	if !slices.ContainsFunc(fleet.Summarize(r).Problems, func(p fleet.Problem) bool { return p.Code == "host-kept" }) ||
		!slices.ContainsFunc(r.State.Events, func(e model.Event) bool { return e.Code == model.EventHostKept }) {
		t.Errorf("the kept host is missing from the problems %+v or the events\n%s", fleet.Summarize(r).Problems, harness.EventLog(r))
	}

	c.signal(t, old, syscall.SIGCONT)
	c.awaitAgentExit(t, old)
	awaitKept("the host that came back has not rejoined", c.idle())

	if err := c.Cluster.Request(t.Context(), model.Request{Kind: model.RequestReleaseHost, Node: old,
		Consent: model.ConsentTo(model.CostLostWrites)}); err != nil {
		t.Fatal(err)
	}
	c.await(t, "the released host is destroyed", func(r model.Report) error {
		if exists() || hasWait(r, model.RuleMembers, "host-kept") {
			return errors.New("it is still kept")
		}
		return nil
	})
	c.checkWrites(t)
}
