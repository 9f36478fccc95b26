package cluster_test

import (
	"context"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"

	"ferryman/agent/cluster"
)

// Both addresses reach the follower, so replication works while its address changes. The race
// detector checks that raft does not read its record of the follower meanwhile.
func TestAddressChangesDuringReplication(t *testing.T) {
	t.Parallel()
	var anonymous, snapshots atomic.Int32
	creds := mutualTLS(t)
	var hosts [2]*host
	for i, id := range []string{"n1", "n2"} {
		h := &host{id: id, dir: t.TempDir(), creds: creds, cfg: patient(), anonymous: &anonymous, snapshots: &snapshots}
		h.start(t)
		t.Cleanup(func() { h.halt(t) })
		hosts[i] = h
	}
	first, follower := hosts[0], hosts[1]
	if err := first.node.Bootstrap(cluster.Server{ID: first.id, Address: first.address}); err != nil {
		t.Fatal(err)
	}
	var leader cluster.Leader
	eventually(t, "a leader", func() (ok bool) { leader, ok = first.node.Leader(); return ok })

	ctx, stop := context.WithCancel(t.Context())
	var proposing sync.WaitGroup
	defer proposing.Wait()
	defer stop()
	proposing.Go(func() {
		for ctx.Err() == nil {
			if _, _, err := leader.Propose(ctx, []byte("x")); err != nil && ctx.Err() == nil {
				t.Errorf("a proposal failed: %v", err)
				return
			}
		}
	})
	alternate := func(change func(address string) error) {
		t.Helper()
		for range 20 {
			for _, address := range []string{"passthrough:///" + follower.address, follower.address} {
				if err := change(address); err != nil {
					t.Fatal(err)
				}
				if got := first.node.AddressOf(follower.id); got != address {
					t.Fatalf("the follower's address is %s, want %s", got, address)
				}
			}
		}
	}
	alternate(func(address string) error {
		index, err := leader.AddNonvoter(ctx, follower.id, address)
		if err != nil {
			return err
		}
		return follower.node.WaitApplied(ctx, index)
	})
	if _, err := leader.AddVoter(ctx, follower.id); err != nil {
		t.Fatal(err)
	}
	alternate(func(address string) error { return first.node.SetAddress(ctx, follower.id, address) })
}

// interrupted is a snapshot store that calls interrupt when a snapshot arrives.
type interrupted struct {
	raft.SnapshotStore
	interrupt func()
}

func (s interrupted) Create(
	version raft.SnapshotVersion, index, term uint64, c raft.Configuration, at uint64, transport raft.Transport,
) (raft.SnapshotSink, error) {
	s.interrupt()
	return s.SnapshotStore.Create(version, index, term, c, at, transport)
}

// Requests to the old address that get no response must not delay the change.
func TestAddressChangeDoesNotWaitForTheOldAddress(t *testing.T) {
	for name, duringSnapshot := range map[string]bool{"log entries": false, "a snapshot": true} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				cfg := cluster.NewConfig()
				cfg.SnapshotThreshold, cfg.SnapshotInterval = 20, 100*time.Millisecond
				g := newPacedGroup(t, cfg, 4, 3)
				at, leader := g.leader()
				for range 100 {
					g.propose(leader, "x")
				}
				g.until("the log is compacted", func() bool { first, _ := at.stores.Logs.FirstIndex(); return first > 20 })

				moved, old := g.members[3], g.members[3].address
				disconnect := func() { g.network.Isolate(old) }
				if duringSnapshot {
					g.halt(moved)
					moved.stores.Snapshots = interrupted{moved.stores.Snapshots, sync.OnceFunc(disconnect)}
					g.start(moved)
				}
				if _, err := leader.AddNonvoter(t.Context(), moved.id, old); err != nil {
					t.Fatal(err)
				}
				time.Sleep(5 * time.Second)
				disconnect()
				g.propose(leader, "unanswered")
				synctest.Wait()

				ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
				defer cancel()
				began := time.Now()
				if err := at.node.SetAddress(ctx, moved.id, "moved:7400"); err != nil || time.Since(began) > 0 {
					t.Fatalf("the change returned %v after %s of virtual time", err, time.Since(began))
				}
				g.halt(moved)
				moved.address = "moved:7400"
				g.start(moved)
				g.until("the moved node catches up", func() bool { return moved.machine.has("unanswered") })
			})
		})
	}
}
