package plan_test

import (
	"slices"
	"strings"
	"testing"
	"time"

	"ferryman/agent/plan"
	"ferryman/model"
)

const second = model.Duration(time.Second)

// automatic returns a healthy cluster, led by n2, in which automatic failover with a 5s lease is
// configured but not active yet.
func automatic(nodes int) *sit {
	x := calm(nodes).document(mode(model.FailoverAutomatic))
	x.v.Self = "n2"
	return x
}

func mode(m model.FailoverMode) func(*model.Document) {
	return func(d *model.Document) {
		d.Database.Failover.Mode, d.Database.Failover.LeaseTTL = m, 5*second
	}
}

// lease commits a lease whose length has been stable for an hour. It was renewed a second ago.
func (x *sit) lease(length, longest model.Duration, enforced bool) *sit {
	x.s.Primary.Lease = &model.Lease{Length: length, Longest: longest, Enforced: enforced}
	x.v.Lease = model.LeaseView{Epoch: x.s.Primary.Epoch, Quiet: second, Steady: 3600 * second, Length: length}
	return x
}

// holdsLease makes the primary's agent report that it holds a lease.
func (x *sit) holdsLease(epoch uint64, length model.Duration) *sit {
	return x.view("n1", func(v *model.NodeView) { v.Status.Lease = &model.LeaseStatus{Epoch: epoch, Length: length} })
}

// minimalDesiredState returns a healthy cluster whose desired state is only {"NumberReplicas": n}.
func minimalDesiredState(n int) *sit {
	x := calm(n)
	x.s.Accepted = &model.Accepted{Document: model.Document{Generation: 1, Nodes: n}, Implicit: true}
	for _, p := range model.Parts {
		x.s.Rollout.Parts[p] = model.PartProgress{Status: model.PartComplete, To: x.s.Desired(p)}
		x.s.Complete[p] = x.s.Desired(p)
	}
	return x
}

// watched returns a cluster with automatic failover active and a primary on history h.
func watched(nodes int) *sit {
	x := automatic(nodes).lease(5*second, 5*second, true).holdsLease(3, 5*second)
	x.s.Primary.History = "h"
	return x
}

func (x *sit) lead(name string) *sit { x.v.Self = model.NodeID(name); return x }

func (x *sit) leaseStableFor(d time.Duration) *sit { x.v.Lease.Steady = model.Duration(d); return x }

func TestLeaseIsOfferedEnforcedAndReleased(t *testing.T) {
	t.Parallel()
	offered := func() *sit { return automatic(3).lease(5*second, 5*second, false) }
	held := func() *sit { return offered().holdsLease(3, 5*second) }
	ttl := func(x *sit, d model.Duration) *sit {
		return x.document(func(doc *model.Document) { doc.Database.Failover.LeaseTTL = d })
	}
	agents := func(x *sit) *sit {
		return x.rollout(func(d *model.Document) { d.Agent.RestartGeneration = 1 })
	}
	frozen := func(x *sit) *sit { return x.with(func(s *model.State) { s.Frozen = &model.Hold{} }) }
	bare := calm(3).lease(5*second, 5*second, true)
	bare.s.Accepted = nil
	t.Run("activation", func(t *testing.T) {
		t.Parallel()
		try(t, []row{
			{"a freeze does not keep the lease from being offered", frozen(automatic(3)), "lease n1 5s of 5s", "frozen"},
			{"a freeze does not keep the lease from being enforced", frozen(held()), "lease n1 5s of 5s enforced", "frozen"},
			{"a freeze does not keep a returned agent in maintenance", frozen(automatic(3)).member("n1", maintenance(time.Hour)).view("n1", func(v *model.NodeView) { v.Status.BootID = "b2" }), "want n1 active", "frozen"},
			{"manual mode offers no lease", calm(3), "", "complete"},
			{"manual mode releases an existing lease", calm(3).lease(5*second, 5*second, true), "lease", ""},
			{"the lease is kept without a desired state", bare, "", "no-document"},
			{"automatic mode offers a lease", automatic(3), "lease n1 5s of 5s", ""},
			{"the lease has the configured length", ttl(automatic(3), 20*second), "lease n1 20s of 20s", ""},
			{"Longest covers a grant from before a period in manual mode", func() *sit { x := automatic(3); x.s.Primary.Granted = 30 * second; return x }(), "lease n1 5s of 30s", ""},
			{"a minimal desired state enables automatic failover", minimalDesiredState(3), "lease n1 5s of 5s", ""},
			{"a desired state with database settings does not enable automatic failover", minimalDesiredState(3).document(func(d *model.Document) { d.Database.Failover.LeaseTTL = 5 * second }), "", ""},
			{"a desired state with an explicit generation does not enable automatic failover", func() *sit { x := minimalDesiredState(3); x.s.Accepted.Implicit = false; return x }(), "", ""},
			{"a minimal desired state with two nodes reports too few voters", minimalDesiredState(2), "", "two-voters"},
			{"a minimal desired state with one node gets no lease", minimalDesiredState(1), "", ""},
			{"no lease is offered with two voters", voters(automatic(3), "n1", "n2"), "", "two-voters"},
			{"a witness counts as a voter", voters(automatic(3).member("n3", func(m *model.Member) { m.Witness, m.Services = true, nil }).document(nodes(2)), "n1", "n2", "n3"), "lease n1 5s of 5s", ""},
			{"no lease is offered before there is a primary", func() *sit { x := withoutPrimary().document(mode(model.FailoverAutomatic)); return x }(), "primary n2 1 epoch 1", ""},
			{"the lease is enforced once the primary holds it", held(), "lease n1 5s of 5s enforced", ""},
			{"the lease is not enforced before the primary holds it", offered(), "", "lease"},
			{"the lease is not enforced if the primary holds one from another epoch", offered().holdsLease(2, 5*second), "", "lease"},
			{"the lease is not enforced while the primary is unreachable", held().silent("n1", time.Second), "", "lease"},
			{"the lease is not enforced while the primary is read-only", held().instance("n1", func(in *instance) { in.Writable = false }), "promote n1 epoch 3", "lease"},
			{"the lease is not enforced while the primary is being promoted", held().open(model.OpPromote, "n1", nil), "", "lease"},
			{"the lease is not enforced while the primary is being unfenced", held().open(model.OpUnfence, "n1", nil), "", "lease"},
			{"a promotion step on another node does not delay enforcement", held().open(model.OpPromote, "n3", nil), "lease n1 5s of 5s enforced", ""},
		})
	})
	t.Run("length", func(t *testing.T) {
		t.Parallel()
		stops := func(until time.Duration) *sit { return watched(3).member("n1", maintenance(until)) }
		alone := func(x *sit) *sit { return x.instance("n2", stopReplicating).instance("n3", stopReplicating) }
		follows := "follow n2 epoch 3 from n1:5000; follow n3 epoch 3 from n1:5000"
		try(t, []row{
			{"a lease at its configured length is unchanged", watched(3), "", "complete"},
			{"a higher leaseTTL extends the lease", ttl(watched(3), 20*second), "lease n1 20s of 20s enforced", ""},
			{"a lower leaseTTL shortens the lease and keeps Longest", ttl(watched(3), 2*second), "lease n1 2s of 5s enforced", ""},
			{"a lease that is not enforced yet follows leaseTTL", ttl(offered(), 20*second), "lease n1 20s of 20s", "lease"},
			{"Longest is lowered once the longer grants have expired", watched(3).lease(5*second, 30*second, true).leaseStableFor(33 * time.Second), "lease n1 5s of 5s enforced", ""},
			{"Longest is kept while a longer grant may be valid", watched(3).lease(5*second, 30*second, true).leaseStableFor(33*time.Second - 1), "", ""},
			{"the lease is extended for an update of the primary's agent", agents(watched(3)).updating(model.PartAgents, "n1"), "lease n1 30s of 30s enforced", "passage"},
			{"a lease that is long enough is not extended for an agent update", agents(ttl(watched(3).lease(40*second, 40*second, true).holdsLease(3, 40*second), 40*second)).updating(model.PartAgents, "n1"), "exit n1", ""},
			{"the agent exits once it holds the extended lease", agents(watched(3).lease(30*second, 30*second, true).holdsLease(3, 30*second)).updating(model.PartAgents, "n1"), "exit n1", ""},
			{"the lease returns to leaseTTL after the agent update", watched(3).lease(30*second, 30*second, true), "lease n1 5s of 30s enforced", ""},
			{"an update of a replica's agent does not extend the lease", agents(watched(3)).updating(model.PartAgents, "n3"), "exit n3", ""},

			{"a primary whose agent is stopping switches over", stops(15 * time.Minute), "begin-switchover n3", "maintenance"},
			{"without a candidate the lease is extended for the whole maintenance period", alone(stops(15 * time.Minute)), "lease n1 15m0s of 15m0s enforced; " + follows, "maintenance switchover-candidate"},
			{"the extension waits briefly for replicas that are about to reconnect", alone(stops(15*time.Minute)).member("n1", func(m *model.Member) { m.Maintenance.Began = t0.Add(-time.Second) }), follows, "maintenance switchover-candidate"},
			{"the extension waits for reconnecting replicas for only 5s", alone(stops(15*time.Minute)).member("n1", func(m *model.Member) { m.Maintenance.Began = t0.Add(-5 * time.Second) }), "lease n1 15m0s of 15m0s enforced; " + follows, "maintenance switchover-candidate"},
			{"the extended lease is not shortened during maintenance", alone(stops(time.Minute).lease(900*second, 900*second, true)), follows, "maintenance"},
			{"the lease is not extended once the agent is unreachable", stops(15*time.Minute).silent("n1", time.Second), "", "maintenance"},
			{"the lease is unchanged while the agent's return is recorded", stops(15*time.Minute).lease(900*second, 900*second, true).view("n1", func(v *model.NodeView) { v.Status.BootID = "b2" }), "want n1 active", ""},
			{"the lease is not extended during a switchover", stops(15*time.Minute).switching(nil).open(model.OpFence, "n1", nil), "verify n2 :0", "maintenance"},
			{"a lease that is not enforced yet is also extended for maintenance", stops(15*time.Minute).lease(5*second, 5*second, false), "lease n1 15m0s of 15m0s enforced", "maintenance"},
		})
	})
	t.Run("suspension", func(t *testing.T) {
		t.Parallel()
		current := func(x *sit) *sit { x.s.Format = model.FormatSafeDefaults; return x }
		stopping := func(x *sit, names ...string) *sit {
			for _, name := range names {
				x.member(name, maintenance(15*time.Minute))
			}
			return current(x)
		}
		hostStays := func(x *sit) *sit {
			return x.view("n1", func(v *model.NodeView) { v.Status.DatabasesStay = true })
		}
		alone := func(x *sit) *sit { return x.instance("n2", stopReplicating).instance("n3", stopReplicating) }
		unpolled := func(x *sit) *sit { return x.view("n3", func(v *model.NodeView) { *v = model.NodeView{} }) }
		for _, tt := range []struct {
			name string
			x    *sit
			want string
		}{
			{"one of three agents stops", stopping(watched(3), "n2"), "kept"},
			{"two of three agents stop", stopping(watched(3), "n2", "n3"), "removed"},
			{"two of five agents stop", stopping(watched(5), "n2", "n3"), "kept"},
			{"an agent stops while another is down", stopping(watched(3), "n2").silent("n3", time.Second), "removed"},
			{"a new leader has not polled the other agent", unpolled(stopping(watched(3), "n2")), "kept"},
			{"the primary is unreachable", stopping(watched(3), "n2").silent("n1", time.Second), "kept"},
			{"the primary's agent stops without a candidate", hostStays(alone(stopping(watched(3), "n1"))), "removed"},
			{"the primary's agent stops with a candidate", hostStays(stopping(watched(3), "n1")), "kept"},
			{"the primary's host stops without a candidate", alone(stopping(watched(3), "n1")), "changed"},
			{"the agents are still stopping", stopping(automatic(3), "n2", "n3"), "kept"},
			{"a new leader does not know of a quorum", unpolled(stopping(automatic(3), "n2")), "kept"},
			{"the primary's agent is still stopping", stopping(automatic(3), "n1"), "kept"},
			{"a majority is back", stopping(automatic(3), "n3"), "changed"},
		} {
			got := "kept"
			for _, change := range plan.Next(tt.x.s, tt.x.v, t0).Transitions {
				if change.Kind == model.TransitionLease && change.Lease == nil {
					got = "removed"
				} else if change.Kind == model.TransitionLease {
					got = "changed"
				}
			}
			if got != tt.want {
				t.Errorf("%s: the lease is %s, want it %s", tt.name, got, tt.want)
			}
		}
	})
	t.Run("Raft leadership", func(t *testing.T) {
		t.Parallel()
		try(t, []row{
			{"leadership is transferred away from the primary's node", watched(3).lead("n1"), "transfer n1 to n2", ""},
			{"leadership stays in manual mode", calm(3), "", "complete"},
			{"leadership stays until the lease is enforced", offered().lead("n1"), "", "lease"},
			{"leadership stays during a node update", agents(watched(3)).lead("n1").updating(model.PartAgents, "n3"), "exit n3", ""},
			{"leadership stays during a switchover", watched(3).lead("n1").switching(nil).open(model.OpFence, "n1", nil), "verify n2 :0", "step"},
			{"the transfer skips a voter that has not caught up", watched(3).lead("n1").view("n2", func(v *model.NodeView) { v.CaughtUp = false }), "transfer n1 to n3", ""},
			{"leadership stays if no voter has caught up", watched(3).lead("n1").view("n2", func(v *model.NodeView) { v.CaughtUp = false }).view("n3", func(v *model.NodeView) { v.CaughtUp = false }), "", "complete"},
			{"a failed transfer is retried only after a backoff", watched(3).lead("n1").failed(model.OpTransfer, "n1", nil), "", "backoff"},
		})
	})

	t.Run("the wait names the problem on the primary's node", func(t *testing.T) {
		t.Parallel()
		x := offered().view("n1", func(v *model.NodeView) { v.Status.Problems = []string{"the guard does not answer"} })
		if d := plan.Next(x.s, x.v, t0); !strings.Contains(waits(d), "the guard does not answer") {
			t.Errorf("waits %s", waits(d))
		}
	})
}

func TestSyncReplicaCountIsCommittedOnceReplicasCatchUp(t *testing.T) {
	t.Parallel()
	syncs := func(x *sit, n int) *sit {
		return x.instance("n1", func(in *instance) { in.SyncReplicas = n })
	}
	committed := func(n int) *sit { x := watched(3); x.s.Primary.SyncReplicas = n; return syncs(x, n) }
	behind := func(in *instance) { in.Position = 69 }
	other := func(in *instance) { in.History = "g" }
	try(t, []row{
		{"an unchanged count is not committed again", committed(1), "", "complete"},
		{"a higher observed count is committed", syncs(watched(3), 1), "sync-replicas n1 epoch 3 1", ""},
		{"a higher count is not committed while a step may change it", syncs(watched(3), 1).open(model.OpConfigure, "n1", nil), "", ""},
		{"a count of one is committed if one replica has caught up", syncs(watched(3), 1).instance("n2", behind), "sync-replicas n1 epoch 3 1", ""},
		{"a count of one is not committed while both replicas lag", syncs(watched(3), 1).instance("n2", behind).instance("n3", behind), "", "complete"},
		{"a count of two is not committed while one replica lags", syncs(watched(3), 2).instance("n2", behind), "", "complete"},
		{"a count of two is committed if both replicas have caught up", syncs(watched(3), 2), "sync-replicas n1 epoch 3 2", ""},
		{"a replica that is not streaming does not count", syncs(watched(3), 2).instance("n2", func(in *instance) { in.Streaming = false }), "", ""},
		{"a replica on another history does not count", syncs(watched(3), 2).instance("n2", other), "", "complete"},
		{"the primary's history is committed before the count", func() *sit { x := syncs(watched(3), 1); x.s.Primary.History = ""; return x }(), "history n1 epoch 3", ""},
		{"a changed history is committed before the count", syncs(watched(3), 1).instance("n1", other).instance("n2", other).instance("n3", other), "history n1 epoch 3", ""},
		{"a lower count is committed immediately", syncs(committed(2), 1), "sync-replicas n1 epoch 3 1", ""},
		{"a lower count is committed regardless of the replicas' positions", syncs(committed(1), 0).instance("n2", behind).instance("n3", other), "sync-replicas n1 epoch 3 0", ""},
		{"the count is unchanged while the primary is unreachable", syncs(committed(1), 0).silent("n1", time.Second), "", "primary-lost"},
		{"a primary that restarted with a lower count is not promoted before that is committed", syncs(committed(1), 0).instance("n1", func(in *instance) { in.Writable = false }), "sync-replicas n1 epoch 3 0", ""},
		{"the count is unchanged during a switchover", syncs(committed(1), 0).switching(nil).open(model.OpFence, "n1", nil), "verify n2 :0", "step"},
	})
}

// With a fence that shuts it down, the old primary stays down while its agent is stopped, and
// cannot confirm the new primary's commits.
func TestNoSwitchoverFromAStoppingPrimaryIfCommitsWouldBlock(t *testing.T) {
	t.Parallel()
	stopping := func(fenceStops bool) *sit {
		x := sync(watched(3), 1).member("n1", maintenance(15*time.Minute))
		x.document(func(d *model.Document) { d.Database.Durability = model.DurabilityRequired })
		return x.service("n1", func(s *model.ServiceStatus) {
			s.Traits.FenceStops = fenceStops
			s.Instance.SyncReplicas, s.Instance.Replicas = 1, []string{"n2:5000", "n3:5000"}
		})
	}
	try(t, []row{
		{"the primary switches over if another replica can confirm commits", stopping(true), "begin-switchover n3", ""},
		{"the primary stays if the other replica's agent is also stopping", stopping(true).member("n2", maintenance(time.Hour)),
			"lease n1 15m0s of 15m0s enforced", "switchover-candidate"},
		{"the primary switches over if its fence leaves it running", stopping(false).member("n2", maintenance(time.Hour)), "begin-switchover n3", ""},
	})
}

func TestPostponedFailoverNamesItsCommandAndCost(t *testing.T) {
	t.Parallel()
	for _, streaming := range []bool{false, true} { // with a stream, only the agent has stopped
		x := watched(3).lease(seconds(900), seconds(900), true).instance("n1", withSlot).
			member("n1", maintenance(14*time.Minute)).silent("n1", time.Minute)
		for _, name := range []string{"n2", "n3"} {
			x.instance(name, func(in *instance) { in.Streaming = streaming })
		}
		d := plan.Next(x.s, x.v, t0)
		d.Waits = slices.DeleteFunc(d.Waits, func(w model.Wait) bool { return w.Code != "failover-postponed" })
		got := waits(d)
		for _, want := range []string{"failover-postponed", "would lose logical replication slot cdc", "to accept possible data loss"} {
			if strings.Contains(got, want) == streaming {
				t.Errorf("streaming is %t, and the waits are %s; check %q", streaming, got, want)
			}
		}
	}
}

func TestOnlyAPrimaryThatDependsOnAnotherVoterIsWarnedOfAFence(t *testing.T) {
	t.Parallel()
	for _, tt := range []struct {
		x      *sit
		fenced bool
	}{{voters(watched(2), "n1"), false}, {voters(watched(2), "n2"), true}, {voters(watched(2), "n1", "n2"), true}} {
		got := waits(plan.Next(tt.x.s, tt.x.v, t0))
		if !strings.Contains(got, "Raft has only") || strings.Contains(got, "fenced") != tt.fenced {
			t.Errorf("with the voters %v: got %q", tt.x.v.Raft, got)
		}
	}
}

// voters makes the named nodes the only Raft voters.
func voters(x *sit, names ...string) *sit {
	for name := range x.v.Raft {
		x.v.Raft[name] = model.Nonvoter
	}
	for _, name := range names {
		x.v.Raft[model.NodeID(name)] = model.Voter
	}
	x.v.Limits.MaxVoters = 0 // prevents new votes during the test
	return x
}
