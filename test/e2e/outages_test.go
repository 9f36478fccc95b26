//go:build e2e

package e2e

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"ferryman/dbhooks/demodb"
	"ferryman/model"
	"ferryman/test/internal/harness"
)

// Agents are restarted, and Raft's leader is stopped and killed, beside a
// primary that takes every write meanwhile.
func TestAgentsComeAndGoBesideThePrimary(t *testing.T) {
	t.Parallel()
	// Raft's timings follow the lease: with a longer one nothing is lost only
	// because the machine is busy.
	c, e := watchedOf(t, light{}, 10*time.Second, backOnDisk, openDemodb)
	for _, s := range []struct {
		name string
		do   func(t *testing.T, leader string)
	}{
		{"the agent of Raft's leader stops", func(t *testing.T, leader string) {
			c.stop(t, leader)
			c.reviveAgent(t, leader)
		}},
		{"the agent of Raft's leader is killed", func(t *testing.T, leader string) {
			c.kill(t, leader)
			c.wait(t, "another leads", func(r model.Report) error {
				if harness.NameOf(r, r.View.Self) == leader {
					return fmt.Errorf("%s leads, which was killed", leader)
				}
				return nil
			})
			c.revive(t, leader)
		}},
		{"all agents are restarted in turn", func(t *testing.T, _ string) {
			c.Doc.Agent.RestartGeneration++
			c.change(t)
		}},
	} {
		if !t.Run(s.name, func(t *testing.T) { c.undisturbed(t, e, s.do) }) {
			return
		}
	}
	verifyWrites(t, e, c)
	c.checkWrites(t)
}

// undisturbed does something to agents. No database is started again, the
// primary stays, and it refuses no write and leaves none open.
func (c *localCluster) undisturbed(t *testing.T, e *harness.Recorder, do func(t *testing.T, leader string)) {
	before, began := c.guard(t), time.Now()
	do(t, harness.NameOf(before, before.View.Self))
	// The longer lease that a rollout takes runs for half a minute after it.
	after := c.wait(t, "all agents are back", c.watching())
	if got, want := after.State.Primary.Epoch, before.State.Primary.Epoch; got != want {
		t.Errorf("the epoch is %d, and before it was %d\n%s", got, want, harness.EventLog(after))
	}
	for _, name := range harness.Names(after) {
		if got, want := harness.StartID(t, after, name), harness.StartID(t, before, name); got != want {
			t.Errorf("the database of %s runs as %s, before as %s\n%s", name, got, want, harness.EventLog(after))
		}
	}
	writes := e.Written()
	primary := before.State.Members[before.State.Primary.Node].Services[0].Address
	writes = slices.DeleteFunc(writes, func(w harness.Attempt) bool { return w.Instance != primary || w.Sent.Before(began) })
	if slices.ContainsFunc(writes, func(w harness.Attempt) bool { return w.Outcome != harness.Acknowledged }) {
		t.Errorf("the primary did not acknowledge every write\n%s", harness.EventLog(after))
	}
	t.Logf("writes to the primary: %s; longest write gap %s", harness.CountOutcomes(writes), e.Gap(began).Round(time.Millisecond))
	e.CheckEpochs(t)
}

// The api-server is permanently lost: the cluster stays as it is, replaces its
// primary without it, and says that it waits with the host.
func TestWithoutAnAPIServerThePrimaryIsReplaced(t *testing.T) {
	t.Parallel()
	c, e := watched(t, "cluster: {dead_after: 3s}\n")
	before := c.guard(t)
	if err := c.Cluster.Server.Process.Kill(); err != nil {
		t.Fatal(err)
	}
	<-c.Cluster.Done
	c.Cluster.Server = nil
	alone := c.wait(t, "it is told that the api-server is gone", func(r model.Report) error {
		if !asks(r, "leader", "source") {
			return errors.New("it is not")
		}
		return c.guarded()(r)
	})
	if did := acted(alone, before.State.LastStep); len(did) > 0 || alone.State.Primary.Epoch != before.State.Primary.Epoch {
		t.Errorf("the loss of the api-server changed something: steps %q, epoch %d and then %d\n%s",
			did, before.State.Primary.Epoch, alone.State.Primary.Epoch, harness.EventLog(alone))
	}
	lost, began := alone.State.Members[alone.State.Primary.Node], time.Now()
	c.destroy(t, lost.Name)
	c.succeededBy(t, e, alone)
	t.Logf("without an api-server, longest write gap %s", e.Gap(began).Round(time.Millisecond))
	c.wait(t, "it says that another host cannot be had", func(r model.Report) error {
		if _, there := r.State.Members[lost.ID]; !there || len(r.State.Members) != 3 {
			t.Fatalf("%s was given up although nobody could give another host\n%s", lost.Name, harness.EventLog(r))
		}
		if !asks(r, "leader", "hosts") {
			return errors.New("it does not")
		}
		return nil
	})
	if err := c.Cluster.Serve(t.Context()); err != nil {
		t.Fatal(err)
	}
	r := c.guard(t)
	if _, there := r.State.Members[lost.ID]; there {
		t.Errorf("%s is still a member", lost.Name)
	}
	verifyWrites(t, e, c)
	c.checkWrites(t)
}

// One agent is killed and another hangs, which also rules out failsafe. The primary refuses writes
// once its lease has expired, but still serves reads. The remaining agent reports the cause and the
// remedy. When the quorum returns, the same database process accepts writes again.
func TestWithoutAMajorityThePrimaryTakesNoWrites(t *testing.T) {
	t.Parallel()
	c, e := watched(t, backOnDisk)
	for _, s := range []struct {
		name    string
		primary bool // its agent is the one that is left
	}{{"the primary's agent is left", true}, {"another one's agent is left", false}} {
		if !t.Run(s.name, func(t *testing.T) { c.minority(t, e, s.primary) }) {
			return
		}
	}
	verifyWrites(t, e, c)
	c.checkWrites(t)
}

func (c *localCluster) minority(t *testing.T, e *harness.Recorder, primary bool) {
	before, began := c.guard(t), time.Now()
	host, left := harness.PrimaryHost(before), harness.PrimaryHost(before)
	database, err := c.process(host, theDatabase)
	if err != nil {
		t.Fatal(err)
	}
	db := demodb.Dial(before.State.Members[before.State.Primary.Node].Services[0].Address)
	defer db.Close()
	if err := db.Put(t.Context(), "to be read", "1"); err != nil {
		t.Fatal(err)
	}
	killed, hung := harness.Others(before)[0], harness.Others(before)[1]
	if !primary {
		left, killed = killed, left
	}
	c.signal(t, hung, syscall.SIGSTOP)
	c.kill(t, killed)
	harness.Eventually(t, "the primary's database takes no writes", func() error {
		st, err := db.Status(t.Context())
		if err == nil && st.Writable {
			err = errors.New("it does")
		}
		return err
	})
	over := time.Now()
	if value, _, err := db.Get(t.Context(), "to be read"); value != "1" || err != nil {
		t.Errorf("read from the fenced primary: got %q, %v; want 1", value, err)
	}
	for _, name := range harness.Others(before) {
		if _, err := c.process(name, theDatabase); err != nil {
			t.Errorf("a replica ended: %v", err)
		}
	}
	harness.Eventually(t, "the agent that is left says why and what to do", func() error {
		l, err := c.local(t.Context(), left)
		if err != nil {
			return err
		}
		if l.Leader.ID != "" {
			return fmt.Errorf("it believes to know a leader, %s", l.Leader.Name)
		}
		if lease := l.State.Primary.Lease; lease == nil || !lease.Enforced {
			return fmt.Errorf("it does not know that the primary needs a lease: %+v", lease)
		}
		text := strings.Join(l.Status.Problems, "; ")
		if primary && (!strings.Contains(text, "expired") || !strings.Contains(text, "majority") || !strings.Contains(text, "check the network")) {
			return fmt.Errorf("its problems are %q", text)
		}
		if _, err := c.Cluster.Ask(t.Context(), left); err == nil || !strings.Contains(err.Error(), "leader") {
			return fmt.Errorf("asked for the cluster it says %v, want that it knows no leader", err)
		}
		return nil
	})
	for _, w := range e.Written() {
		if w.Taken() && w.Sent.After(over) {
			t.Errorf("%s was sent after the primary's database was fenced, and acknowledged by %s", w.Key, w.Instance)
		}
	}
	c.kill(t, hung)
	c.revive(t, killed)
	c.revive(t, hung)
	after := c.guard(t)
	c.write(t)
	e.CheckEpochs(t)
	if now, err := c.process(host, theDatabase); err != nil || now.Pid != database.Pid {
		t.Errorf("the primary's database was process %d, and is %v, %v; want the same\n%s", database.Pid, now, err, harness.EventLog(after))
	}
	t.Logf("epoch %d, and then %d; longest write gap %s", before.State.Primary.Epoch, after.State.Primary.Epoch, e.Gap(began).Round(time.Millisecond))
}
