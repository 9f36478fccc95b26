package plan_test

import (
	"errors"
	"slices"
	"strings"
	"testing"
	"time"

	"ferryman/agent/plan"
	"ferryman/agent/state"
	"ferryman/model"
)

// byDefault returns a healthy cluster of three whose desired state has no durability. Its primary
// waits for count of the connected replicas.
func byDefault(count int, connected ...string) *sit {
	x := withDurability("", 0, count, connected...).format(state.Format).ownedBy(model.SyncByCluster)
	x.s.ManagesSync = true
	return x
}

func (x *sit) ownedBy(owner model.SyncOwner) *sit {
	return x.instance("n1", func(in *instance) { in.SyncOwner = owner })
}

func (x *sit) with(change func(*model.State)) *sit { change(&x.s); return x }

func TestDefaultDurability(t *testing.T) {
	t.Parallel()
	unmanaged := func(s *model.State) { s.ManagesSync = false }
	frozen := func(s *model.State) { s.Frozen = &model.Hold{} }
	paused := func(s *model.State) { s.Unmanaged, s.Primary.Lease = &model.Hold{}, nil }
	disconnected := func(in *instance) { in.Streaming = false }
	promoted := func(ago time.Duration) *sit {
		return byDefault(1).did(model.OpPromote, "n1", func(st *step) { st.Outcome.Ended = t0.Add(-ago) })
	}
	unset := func(s *model.State) { s.DurabilityUnset = true }
	withdrawn := func(st *step) { st.Args.Sync = &model.Sync{Default: true} }
	try(t, []row{
		{"it begins once the primary leaves the setting to the cluster", byDefault(0, "n2").with(unmanaged), "manage-sync", ""},
		{"it does not begin for a server with its own setting", byDefault(0, "n2").with(unmanaged).ownedBy(model.SyncByServer), "", "complete"},
		{"it does not begin for an engine that does not say", byDefault(0, "n2").with(unmanaged).ownedBy(""), "", "complete"},
		{"a replica that has caught up becomes synchronous", byDefault(0, "n2"), "sync n1 1", "unprotected-writes"},
		{"it is withdrawn when the server gets its own setting", byDefault(1, "n2").ownedBy(model.SyncByServer), "sync n1 0", ""},
		{"it ends once it is withdrawn", byDefault(0, "n2").ownedBy(model.SyncByServer).did(model.OpSync, "n1", withdrawn), "manage-sync", ""},
		{"the same count is set again for an explicit durability",
			byDefault(1, "n2").document(func(d *model.Document) { d.Database.Durability = model.DurabilityRequired }), "sync n1 1", ""},
		{"it replaces a durability that was unset", byDefault(1, "n2").with(unset).ownedBy(""), "sync n1 1", ""},
		{"it does so once", byDefault(1, "n2").with(unset).ownedBy("").did(model.OpSync, "n1", withdrawn), "", "complete"},
		{"it begins again for a new primary that still has that", byDefault(1, "n2").with(unset).with(unmanaged).ownedBy(""), "manage-sync", ""},
		{"it is local if no replica may be synchronous", byDefault(1, "n2").set(model.NodeSettings{NeverSynchronous: true}, "n2", "n3"), "sync n1 0", ""},
		{"commits continue without replicas", byDefault(1), "sync n1 0", ""},
		{"commits continue if the connected replicas confirm nothing",
			byDefault(1, "n2", "n3").instance("n1", func(in *instance) { in.CommitsStalled = true }), "sync n1 0", ""},
		{"a new primary waits for its replicas to connect", promoted(time.Second), "", ""},
		{"it waits only briefly", promoted(6 * time.Second), "sync n1 0", ""},
		{"a freeze keeps a replica that is connected", byDefault(1, "n2").with(frozen), "", "frozen"},
		{"a freeze does not wait for absent replicas", byDefault(1).with(frozen), "sync n1 0", "frozen"},
		{"a freeze lets a replica confirm again", byDefault(0, "n2").with(frozen), "sync n1 1", "frozen unprotected-writes"},
		{"a pause turns it off", byDefault(1, "n2", "n3").with(paused), "sync n1 0", "unmanaged"},
		{"a pause leaves the operator's own setting", byDefault(1, "n2", "n3").with(paused).ownedBy(model.SyncByServer), "", "unmanaged"},
	})

	// The primary's last report may predate its failure, which the replicas have already noticed.
	x := byDefault(1, "n2", "n3").instance("n2", disconnected).instance("n3", disconnected)
	if got := acts(plan.Next(x.s, x.v, t0)); strings.Contains(got, "sync n1") {
		t.Errorf("after the replicas' reports alone: got %q, want the count to stay", got)
	}
}

func TestDefaultDurabilityChoosesItsReplicas(t *testing.T) {
	t.Parallel()
	zone := func(name string) func(*model.Member) { return func(m *model.Member) { m.Zone = name } }
	zones := func(x *sit) *sit { return x.member("n1", zone("a")).member("n2", zone("a")).member("n3", zone("b")) }
	confirmedBy := func(of ...string) func(*instance) { return func(in *instance) { in.SyncOf = of } }
	farAhead := func(in *instance) { in.Position = 1 << 30 }
	stalled := func(in *instance) { in.CommitsStalled = true }
	fellBack := func(times int) *sit {
		all := []string{"n1:5000", "n2:5000", "n3:5000"}
		x := zones(byDefault(1, "n2", "n3").instance("n1", confirmedBy(all...)))
		for range times {
			for _, of := range [][]string{{"n1:5000", "n3:5000"}, all} {
				x.did(model.OpSync, "n1", func(st *step) { st.Since, st.Args.Sync = t0.Add(-10*time.Second), &model.Sync{Replicas: 1, Of: of} })
			}
		}
		return x
	}
	if x := fellBack(2); acts(plan.Next(x.s, x.v, t0)) != "" {
		t.Errorf("soon after a second failure of the other zone: got %q, want no change", acts(plan.Next(x.s, x.v, t0)))
	}
	readOnly := func(in *instance) { in.Writable, in.Healthy = false, false }
	for name, tt := range map[string]struct {
		x     *sit
		op    model.Op
		count int
		of    []string
	}{
		"only other zones confirm": {
			zones(byDefault(1, "n2", "n3").instance("n1", confirmedBy("n1:5000", "n2:5000", "n3:5000"))),
			model.OpSync, 1, []string{"n1:5000", "n3:5000"}},
		"the primary's zone confirms while the others cannot": {
			zones(byDefault(1, "n2").instance("n1", confirmedBy("n1:5000", "n3:5000"))),
			model.OpSync, 1, []string{"n1:5000", "n2:5000", "n3:5000"}},
		"another zone takes over again only when it has caught up": {
			zones(byDefault(0, "n2", "n3").instance("n1", confirmedBy("n1:5000", "n2:5000")).instance("n1", farAhead).instance("n2", farAhead)),
			model.OpSync, 1, []string{"n1:5000", "n2:5000", "n3:5000"}},
		"the primary's zone confirms if the others stall": {
			zones(byDefault(1, "n2", "n3").instance("n1", confirmedBy("n1:5000", "n3:5000")).instance("n1", stalled)),
			model.OpSync, 1, []string{"n1:5000", "n2:5000", "n3:5000"}},
		"another zone takes over again after its first failure": {
			fellBack(1), model.OpSync, 1, []string{"n1:5000", "n3:5000"}},
		"a replica whose database is down leaves the set": {
			byDefault(1, "n2").down("n3", 6*time.Second), model.OpSync, 1, []string{"n1:5000", "n2:5000"}},
		"an unreachable replica leaves the set": {
			byDefault(1, "n2").silent("n3", 6*time.Second), model.OpSync, 1, []string{"n1:5000", "n2:5000"}},
		"a promotion is synchronous if a replica can follow": {
			byDefault(1).instance("n1", readOnly), model.OpPromote, 1, []string{"n1:5000", "n2:5000", "n3:5000"}},
		"a promotion does not wait for replicas that are far behind": {
			byDefault(1).instance("n1", readOnly).instance("n1", farAhead),
			model.OpPromote, 0, []string{"n1:5000", "n2:5000", "n3:5000"}},
	} {
		d := plan.Next(tt.x.s, tt.x.v, t0)
		if !slices.ContainsFunc(d.Steps, func(st model.Step) bool {
			s := st.Args.Sync
			return st.Op == tt.op && s != nil && s.Default && s.Replicas == tt.count && slices.Equal(s.Of, tt.of)
		}) {
			t.Errorf("%s: got %q, want %s with %d of %v", name, acts(d), tt.op, tt.count, tt.of)
		}
	}
}

func TestFailoverNeedsProofWithoutSynchronousReplicas(t *testing.T) {
	t.Parallel()
	lost := func(count int) *sit {
		return fencedNow(byDefault(count).silent("n1", 6*time.Second).failing(nil)).says("n2", "h", 70).says("n3", "h", 70)
	}
	answered := func(position uint64, blockers ...string) *sit {
		return fencedNow(byDefault(0).failing(nil)).says("n1", "h", position, blockers...).says("n2", "h", 70).says("n3", "h", 70)
	}
	try(t, []row{
		{"synchronous replicas prove that nothing is lost", lost(1), "primary n3 epoch 4", ""},
		{"without them the failover waits", lost(0), "", "failover-candidate"},
		{"an operator may accept the loss", lost(0).with(func(s *model.State) { s.Failover.By = "anna" }), "primary n3 lost epoch 4", ""},
		{"a replica that has reached the old primary's position is chosen", answered(70), "primary n3 epoch 4", ""},
		{"an old primary that is ahead keeps its role", answered(71), "primary n1 epoch 4", ""},
		{"the writes of one that cannot be promoted are not given up", answered(71, "its disk is full"), "", "failover-candidate"},
	})

	x := lost(0)
	commit := model.Transition{Kind: model.TransitionPrimary, Node: "n3", Slot: x.s.Primary.Slot, Epoch: 4}
	_, _, err := state.Apply(x.s, state.Command{At: t0, Transitions: []model.Transition{commit}})
	if !errors.Is(err, model.ErrRefused) || !strings.Contains(err.Error(), "committing without a synchronous replica") {
		t.Errorf("Apply of a faulty leader's choice: got %v, want a refusal", err)
	}
}
