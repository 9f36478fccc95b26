//go:build e2e

package e2e

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"testing"

	"ferryman/model"
	"ferryman/test/internal/harness"
)

// A primary that is restored from an old snapshot must wait for the only replica that has its last
// acknowledged writes, even though no running agent has observed those writes.
func TestPostgreSQLPrimaryRestoredFromSnapshot(t *testing.T) {
	t.Parallel()
	c := newCluster(t, realPostgreSQL(t), keepLostHosts)
	c.bootstrap(t)
	c.Doc.Database.Durability = model.DurabilityRequired
	c.publish(t)
	recordedBeyond := func(position uint64) harness.Condition {
		return func(r model.Report) error {
			if r.State.Written.Position <= position {
				return fmt.Errorf("the recorded position is %s", r.State.Written.Place())
			}
			return nil
		}
	}
	r := c.await(t, "commits are synchronous", recordedBeyond(0))
	primary, stale, current := harness.PrimaryHost(r), harness.Replicas(r)[0], harness.Replicas(r)[1]
	data := filepath.Join(c.hostDir(primary), "db")

	c.killHosts(t, []string{stale, primary})
	if out, err := exec.Command("cp", "-a", data, data+".snapshot").CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	c.startHost(t, primary)
	c.awaitWrites(t) // ordinary crash recovery does not need the stale replica
	r = c.await(t, "a report", recordedBeyond(0))
	c.await(t, "the new writes are recorded", recordedBeyond(max(r.State.Written.Position, r.View.Written.Position)))

	c.killHosts(t, []string{current, primary})
	if err := errors.Join(os.RemoveAll(data), os.Rename(data+".snapshot", data)); err != nil {
		t.Fatal(err)
	}
	c.startHost(t, stale)
	c.startHost(t, primary)
	c.await(t, "the primary waits for "+current, func(r model.Report) error {
		if !hasWait(r, model.RulePrimary, "primary-behind") {
			return fmt.Errorf("the waits are %v", r.Decision.Waits)
		}
		return nil
	})
	c.startHost(t, current)
	c.checkWrites(t)
}

// After a switchover between two nodes, the new primary must be able to restart without the other.
func TestTwoNodePrimaryRestartsWithoutReplica(t *testing.T) {
	t.Parallel()
	c := newCluster(t, realPostgreSQL(t), keepLostHosts)
	c.bootstrap(t)
	c.Doc.Nodes = 2
	c.publish(t)
	r := c.settle(t)
	from, to := harness.PrimaryHost(r), harness.Replicas(r)[0]
	c.submit(t, model.Request{Kind: model.RequestSwitchover, Node: to, By: "a test"})
	c.await(t, to+" has the only vote", func(r model.Report) error {
		for id, suffrage := range r.View.Raft {
			if name := harness.NameOf(r, id); (suffrage == model.Voter) != (name == to) || harness.PrimaryHost(r) != to {
				return fmt.Errorf("%s is a %s, and %s is the primary", name, suffrage, harness.PrimaryHost(r))
			}
		}
		return nil
	})
	c.killHosts(t, []string{from, to})
	c.startHost(t, to)
	c.awaitWrites(t)
}
