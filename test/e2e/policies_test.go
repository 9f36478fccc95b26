//go:build e2e

package e2e

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"ferryman/model"
	"ferryman/test/internal/harness"
)

// moveToZone restarts a host's agent with node.zone set.
func (c *localCluster) moveToZone(t *testing.T, name, zone string) {
	t.Helper()
	path := filepath.Join(c.hostDir(name), "agent.yaml")
	config := strings.Replace(harness.ReadFile(t, path), "node: {", "node: {zone: "+zone+", ", 1)
	if err := os.WriteFile(path, []byte(config), 0o600); err != nil {
		t.Fatal(err)
	}
	c.stopAgent(t, name)
	c.restartAgent(t, name)
	c.await(t, name+" is in zone "+zone, func(r model.Report) error {
		if m, _ := r.State.Member(name); m.Zone != zone {
			return errors.New("it has not joined again")
		}
		return c.idle()(r)
	})
}

// awaitSynchronous waits until PostgreSQL counts n replicas as synchronous.
func (c *localCluster) awaitSynchronous(t *testing.T, n int) model.Report {
	t.Helper()
	return c.await(t, fmt.Sprintf("%d synchronous replicas", n), func(r model.Report) error {
		if err := c.failoverArmed()(r); err != nil {
			return err
		}
		const query = "select count(*) filter (where sync_state <> 'async') || ' of ' || count(*) " +
			"from pg_stat_replication where state = 'streaming'" // the agents' own sessions are listed too
		if got := queryPrimary(t, r, query); got != fmt.Sprintf("%d of 2", n) {
			return errors.New("there are " + got)
		}
		return nil
	})
}

// syncAcrossZones checks that commits wait for a replica in another zone. It needs a PostgreSQL
// cluster with automatic failover and required durability.
func (c *localCluster) syncAcrossZones(t *testing.T) {
	r := c.settle(t)
	primary, near, far := harness.PrimaryHost(r), harness.Replicas(r)[0], harness.Replicas(r)[1]
	c.moveToZone(t, primary, "a")
	c.moveToZone(t, near, "a")
	c.moveToZone(t, far, "b")
	c.Doc.Database.SyncAcrossZones = true
	c.publish(t)
	c.awaitSynchronous(t, 1)

	c.killHost(t, far)
	c.await(t, "the planner reports blocked commits", harness.WaitsBecause("commits on "+primary+" are blocked"))
	ctx, cancel := context.WithTimeout(t.Context(), time.Second)
	defer cancel()
	if c.Writes(ctx, 1) == nil {
		t.Error("a write was acknowledged that only the primary's zone has")
	}
	c.startHost(t, far)
	c.awaitSynchronous(t, 1)
	c.awaitWrites(t)

	// The replicas that count depend on the primary's zone.
	c.submit(t, model.Request{Kind: model.RequestSwitchover, Node: far, By: "a test"})
	if r = c.awaitSynchronous(t, 2); harness.PrimaryHost(r) != far {
		t.Errorf("both replicas of %s are synchronous\n%s", harness.PrimaryHost(r), harness.EventLog(r))
	}
	c.awaitWrites(t)
}

// failBack checks that a failback to the preferred node waits for the maintenance window and for a
// five-minute delay. Only a long run waits for the failback itself.
func (c *localCluster) failBack(t *testing.T) {
	preferred := harness.Replicas(c.settle(t))[0]
	windowAt := func(start time.Time) {
		sinceMidnight := func(at time.Time) time.Duration { return at.Sub(at.Truncate(24 * time.Hour)).Truncate(time.Minute) }
		c.Doc.Rollout.Windows = []model.Window{{
			Days:  []time.Weekday{start.UTC().Weekday()},
			Start: sinceMidnight(start), End: sinceMidnight(start.Add(2 * time.Hour)),
		}}
		c.publish(t)
	}
	c.Doc.Database.Failover.Failback = true
	c.Doc.NodeSettings = map[string]model.NodeSettings{preferred: {FailoverPriority: 10}}
	windowAt(time.Now().Add(6 * time.Hour))
	c.await(t, "the planner reports the closed window", harness.WaitsBecause("outside rollout.windows"))
	windowAt(time.Now().Add(-time.Hour))
	c.await(t, "the planner reports the failback delay", harness.WaitsBecause("under the same primary for 5 minutes"))
	if !harness.Long(t, "after five minutes") {
		return
	}
	failbackWait := harness.Wait{Timeout: 7 * time.Minute, Interval: c.wait.Interval}
	c.awaitWith(t, failbackWait, "the failback to "+preferred, func(r model.Report) error {
		if harness.PrimaryHost(r) != preferred {
			return fmt.Errorf("the waits are %v", r.Decision.Waits)
		}
		return c.idle()(r)
	})
	c.awaitWrites(t)
}
