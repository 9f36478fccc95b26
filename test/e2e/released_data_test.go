//go:build e2e

package e2e

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"ferryman/agent/rpc"
	"ferryman/agent/state"
	"ferryman/model"
	"ferryman/test/internal/harness"
)

// Each release has left a cluster in testdata: all hosts were killed during a frozen rollout, while
// only the Raft leader had stored the request that ends the freeze. After a release, add its data:
//
//	export $(sudo scripts/lab/provide release)
//	go test -tags e2e ./test/e2e -run OpensDataOfEveryRelease/VERSION -update

// tailReason marks the request in the uncommitted tail of the Raft log.
const tailReason = "this request was never committed"

func releasedDataFile(version string) string {
	return filepath.Join("testdata", "rollout-"+version+".tar.gz")
}

func releasedVersions(t *testing.T) (versions []string) {
	for line := range strings.Lines(harness.ReadFile(t, filepath.Join("..", "..", "scripts", "releases"))) {
		if fields := strings.Fields(line); len(fields) == 2 && fields[0] != "#" {
			versions = append(versions, fields[1])
		}
	}
	return versions
}

// All agents are replaced with this build at once, and finish what the release had begun.
func TestOpensDataOfEveryRelease(t *testing.T) {
	t.Parallel()
	for _, version := range releasedVersions(t) {
		t.Run(version, func(t *testing.T) {
			t.Parallel()
			if *updateData {
				saveInterruptedRollout(t, releasedDataFile(version))
				return
			}
			for _, gone := range []string{"nobody", "the leader", "the primary"} {
				t.Run("without "+gone, func(t *testing.T) { resumeInterruptedRollout(t, releasedDataFile(version), gone) })
			}
		})
	}
}

func resumeInterruptedRollout(t *testing.T, file, gone string) {
	c, was := unpackSavedCluster(t, smallDemo{}, file)
	absent := map[string]string{"the leader": was.Leader, "the primary": was.State.Members[was.State.Primary.Node].Name}[gone]
	c.startSavedHosts(t, was, absent)
	r := c.await(t, "a leader is elected", harness.AnyReport)
	checkSameCluster(t, r.State, was.State)
	// A node without the tail cannot be elected with the vote of the node that has it.
	frozen := r.State.Frozen != nil
	if gone == "the leader" && !frozen || gone == "the primary" && frozen {
		t.Errorf("without %s, the freeze is %s\n%s", gone, asJSON(r.State.Frozen), harness.EventLog(r))
	}
	if frozen {
		// A request whose leader was lost may have been committed, and is then refused.
		c.await(t, "the freeze ends", func(r model.Report) error {
			if r.State.Frozen == nil {
				return nil
			}
			return c.Cluster.Request(t.Context(), model.Request{Kind: model.RequestUnfreeze, By: "a test"})
		})
	}
	c.await(t, "a primary accepts writes", harness.Holds(func(r model.Report) bool {
		n := r.View.Nodes[r.State.Primary.Node]
		db, _ := n.Status.Service(r.State.Primary.Slot)
		return n.Reachable && db.Instance.Writable
	}))
	c.checkSavedKeys(t, was)

	if absent != "" {
		c.startHost(t, absent)
	}
	c.Writer.Start(t.Context(), "test")
	r = c.awaitRollout(t, model.PartComplete, c.Doc.Database.Version)
	if got, want := r.State.Rollout.Generation, was.State.Rollout.Generation; got != want {
		t.Errorf("the rollout of generation %d has completed, want %d", got, want)
	}
	c.await(t, "the state format is raised", harness.FormatIs(state.Format))
	c.checkWrites(t)
	c.checkSavedKeys(t, was)
}

// checkSameCluster compares the parts of the state that neither a failover nor a rollout's progress
// changes.
func checkSameCluster(t *testing.T, now, was model.State) {
	t.Helper()
	part, partWas := now.Rollout.Part(model.PartDatabase), was.Rollout.Part(model.PartDatabase)
	oldest := now.Events[0].Seq                        // new events displace old ones
	history := func(s model.State) (events []string) { // a replay words them as this build does
		for _, e := range s.Events {
			if e.Seq >= oldest && e.Seq <= was.Events[len(was.Events)-1].Seq {
				events = append(events, fmt.Sprint(e.Seq, e.Time.UnixNano(), e.Kind, e.Node))
			}
		}
		return events
	}
	for what, pair := range map[string][2]any{
		"cluster":          {now.Cluster, was.Cluster},
		"desired state":    {now.Accepted, was.Accepted},
		"rollout's origin": {part.From, partWas.From},
		"rollout's goal":   {part.To, partWas.To},
		"earlier rollouts": {now.Past[:min(len(now.Past), len(was.Past))], was.Past},
		"members":          {identities(now), identities(was)},
		"events":           {history(now), history(was)},
	} {
		if got, want := asJSON(pair[0]), asJSON(pair[1]); got != want {
			t.Errorf("%s: got %s\nwant %s", what, got, want)
		}
	}
	if len(part.Finished) < len(partWas.Finished) {
		t.Errorf("the rollout has updated the nodes %v, and had updated %v", part.Finished, partWas.Finished)
	}
}

// saveInterruptedRollout runs the released agent through writes, a rollout and a Raft snapshot,
// interrupts a second rollout, and saves the hosts' files.
func saveInterruptedRollout(t *testing.T, file string) {
	c := startReleasedCluster(t, relocatableDemo{})
	first, next, _ := c.Cluster.Engine.Versions()
	c.Doc.Database.Version = next
	c.publish(t)
	c.settle(t)
	c.forceRaftSnapshots(t, savedHosts)
	c.Writer.Stop()

	// A freeze holds the rollout however much later the data are opened; a bake time would not.
	c.Doc.Rollout = model.Policy{Canary: new(1), Bake: model.Duration(3 * time.Second), MinHealthy: c.Doc.Rollout.MinHealthy}
	c.Doc.Database.Version = first
	c.publish(t)
	updated := func(r model.Report) int { return len(r.State.Rollout.Part(model.PartDatabase).Finished) }
	c.await(t, "the canary is updated", harness.Holds(func(r model.Report) bool {
		return r.State.Rollout.Part(model.PartDatabase).To.Target.Version == first && updated(r) == 1
	}))
	c.submit(t, model.Request{Kind: model.RequestFreeze, By: "a test"})
	r := mixedAgents{localCluster: c}.awaitAgents(t)
	if r.State.Frozen == nil || updated(r) != 1 {
		t.Fatalf("the rollout was not frozen after its canary\n%s", harness.EventLog(r))
	}

	leader := harness.NameOf(r, r.View.Self)
	c.leaveUncommittedTail(t, leader)
	for _, name := range savedHosts {
		log := []byte(harness.ReadFile(t, filepath.Join(c.hostDir(name), "data", "raft", "raft.db")))
		if has := bytes.Contains(log, []byte(tailReason)); has != (name == leader) {
			t.Fatalf("the leader was %s; %s has the last request: %v", leader, name, has)
		}
	}
	c.pack(t, file, savedCluster{State: r.State, Leader: leader})
}

// leaveUncommittedTail has the leader store a request that no follower gets, and kills all hosts.
func (c *localCluster) leaveUncommittedTail(t *testing.T, leader string) {
	client, err := rpc.DialControl(c.Cluster.Socket(leader))
	if err == nil {
		defer client.Close()
		_, err = client.Local(t.Context()) // connect now, because the leader will soon step down
	}
	if err != nil {
		t.Fatal(err)
	}
	for _, name := range savedHosts {
		if name != leader {
			c.suspendAgentNow(t, name)
		}
	}
	ctx, cancel := context.WithTimeout(t.Context(), 300*time.Millisecond)
	defer cancel()
	if client.Request(ctx, model.Request{Kind: model.RequestUnfreeze, By: "a test", Reason: tailReason}) == nil {
		t.Fatal("the request was committed without a quorum")
	}
	for _, name := range savedHosts {
		c.killHost(t, name)
	}
}

// suspendAgentNow returns once a host's agent has stopped, which takes a moment after the signal.
func (c *localCluster) suspendAgentNow(t *testing.T, name string) {
	c.signal(t, name, syscall.SIGSTOP)
	stat := fmt.Sprintf("/proc/%d/stat", c.Cluster.Processes().Agent(name))
	harness.Wait{Timeout: time.Second, Interval: time.Millisecond}.Until(t, "the agent stops", func() error {
		if text := harness.ReadFile(t, stat); !strings.Contains(text, ") T ") {
			return errors.New(text)
		}
		return nil
	})
}
