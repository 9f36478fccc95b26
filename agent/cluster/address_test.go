package cluster_test

import (
	"context"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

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

// A request to the old address that is still waiting for its response must not delay the change.
func TestAddressChangeDoesNotWaitForTheOldAddress(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := newGroup(t, 3, 3)
		at, leader := g.leader()
		moved := g.others(at)[0]
		g.network.Isolate(moved.address)
		g.propose(leader, "unanswered")
		synctest.Wait()

		began := time.Now()
		if err := at.node.SetAddress(t.Context(), moved.id, "moved:7400"); err != nil {
			t.Fatal(err)
		}
		if took := time.Since(began); took > 0 {
			t.Errorf("the change waited for %s of virtual time", took)
		}
		g.halt(moved)
		moved.address = "moved:7400"
		g.start(moved)
		g.until("the moved node catches up", func() bool { return moved.machine.has("unanswered") })
	})
}
