package plan_test

import (
	"slices"
	"testing"
	"time"

	"ferryman/model"
)

// failedInEpoch adds failed attempts of op on the primary, the given time ago.
func (x *sit) failedInEpoch(op model.Op, times int, age time.Duration) *sit {
	for range times {
		x.failed(op, "n1", func(st *step) { st.Args.Epoch = 3; ago(age)(st) })
	}
	return x
}

func (x *sit) diskFull() *sit {
	return x.down("n1", time.Minute).instance("n1", func(in *instance) { in.Refuses, in.Healthy = "the disk is full", false })
}

func (x *sit) primaryReadOnly() *sit {
	return x.instance("n1", func(in *instance) { in.Role, in.Writable = model.RoleReplica, false })
}

func TestFailingStepsEscalate(t *testing.T) {
	t.Parallel()
	preparing := func() *sit {
		return calm(3).switching(nil).candidateChecked().service("n1", func(s *model.ServiceStatus) {
			s.Traits.FenceStops, s.Traits.Ops = true, append(slices.Clone(s.Traits.Ops), model.OpCheckpoint)
		})
	}
	declaredDead := func(x *sit) *sit { return x.failing(func(f *model.Failover) { f.By, f.Dead = "root", true }) }
	const fence, promote = model.OpFence, model.OpPromote
	try(t, []row{
		{"a failed checkpoint is skipped", preparing().failed(model.OpCheckpoint, "n1", nil), "fence n1 epoch 3", ""},
		{"no checkpoint on a full disk", preparing().diskFull(), "fence n1 epoch 3", ""},
		{"a switchover is retried after one failed fence", watched(3).diskFull().failedInEpoch(fence, 1, 6*time.Second), "begin-switchover n3", ""},
		{"a failover begins after two failed fences", watched(3).diskFull().failedInEpoch(fence, 2, 6*time.Second), "begin-failover n1", ""},
		{"a failover begins after two failed fences of an unobservable primary", watched(3).diskFull().failedInEpoch(fence, 2, 6*time.Second).
			instance("n1", func(in *instance) { in.Unobservable = "no space left" }), "begin-failover n1", ""},
		{"a promotion is retried after two failures", watched(3).primaryReadOnly().failedInEpoch(promote, 2, 0), "", "backoff"},
		{"a failover begins after three failed promotions", watched(3).primaryReadOnly().failedInEpoch(promote, 3, 0), "begin-failover n1", ""},
		{"failed promotions begin no failover in manual mode", calm(3).primaryReadOnly().failedInEpoch(promote, 3, 0), "", "primary-down"},
		{"an aborted switchover ends after three failures to unfence", watched(3).primaryReadOnly().switching(func(sw *switchover) { sw.Back = "failed" }).
			did(fence, "n1", nil).failedInEpoch(model.OpUnfence, 3, 0), "end-switchover", ""},
		{"a live primary that is declared dead is fenced", declaredDead(calm(3).diskFull()), "fence n1 epoch 3 kill", "step"},
		{"a primary that is declared dead is not elected again", fencedNow(declaredDead(calm(3).diskFull())).
			says("n1", "h", 71).says("n2", "h", 70).says("n3", "h", 70), "primary n2 lost epoch 4", ""},
	})
}

func TestAutomaticSwitchoverFromALeavingOrFailingPrimary(t *testing.T) {
	t.Parallel()
	leaves := func() *sit { return calm(4).document(nodes(3)).member("n1", leaving) }
	withSlot := func(in *instance) { in.Unreplicated = []string{"logical replication slot cdc"} }
	stalled := func(v *model.NodeView) { v.StalledSince = t0.Add(-6 * time.Second) }
	try(t, []row{
		{"a leaving primary begins a switchover", leaves(), "begin-switchover n2; vote n4", ""},
		{"a stalled replica is not the candidate", leaves().view("n2", stalled), "begin-switchover n3; vote n4", ""},
		{"no switchover begins if it would lose a replication slot", leaves().instance("n1", withSlot), "vote n4", "switchover-candidate"},
		{"primaryUpdate switchover permits the loss of a replication slot", leaves().instance("n1", withSlot).
			document(func(d *model.Document) { d.Rollout.PrimaryUpdate = model.PrimaryUpdateSwitchover }),
			"begin-switchover n2; vote n4", ""},
		{"a rollout checks for replication slots again before the fence", calm(3).instance("n1", withSlot).
			switching(func(sw *switchover) { sw.By = "rollout" }), "back-switchover", ""},
		{"a full disk permits the loss of a replication slot", watched(3).diskFull().instance("n1", withSlot), "begin-switchover n3", ""},
		{"the next attempt waits after failed fences", leaves().failedInEpoch(model.OpFence, 2, 19*time.Second), "vote n4", "switchover-candidate"},
		{"after the backoff another candidate is tried", leaves().failedInEpoch(model.OpFence, 2, 20*time.Second).
			failed(model.OpVerify, "n2", nil), "begin-switchover n3; vote n4", ""},
	})
}

func TestPrimaryWaitsForManuallyPromotedReplica(t *testing.T) {
	t.Parallel()
	swapped := func(writable bool) *sit {
		x := watched(3).primaryReadOnly()
		x.v.Written = model.Written{Epoch: 3, History: "h", Position: 70}
		return x.instance("n1", func(in *instance) { in.History, in.Position, in.Following = "x", 79, "n2:5000" }).
			instance("n2", func(in *instance) {
				in.Role, in.History, in.Position, in.Writable, in.Fenced = model.RolePrimary, "x", 80, writable, !writable
				in.Following, in.Streaming = "", false
			})
	}
	try(t, []row{
		{"a writable replica is fenced first", swapped(true), "fence n2 epoch 3", "stray-primary"},
		{"the primary waits while the replica's fence is running", swapped(false).open(model.OpFence, "n2", nil), "", "stray-primary"},
		{"the replica is killed if its fence keeps failing", swapped(true).failed(model.OpFence, "n2", ago(time.Minute)).
			failed(model.OpFence, "n2", ago(time.Minute)).failed(model.OpFence, "n2", ago(time.Minute)),
			"fence n2 epoch 3 kill", "stray-primary"},
		{"the primary waits while the replica is being killed", swapped(true).open(model.OpFence, "n2", func(st *step) { st.Args.Kill, st.Since = true, t0 }),
			"", "stray-primary"},
		{"the primary is promoted once the replica is fenced", swapped(false), "promote n1 epoch 3", ""},
		{"the primary waits if it streams from a replica that has not reported its promotion", watched(3).primaryReadOnly().
			instance("n1", func(in *instance) { in.History, in.Position, in.Following, in.Streaming = "x", 79, "n2:5000", true }),
			"", "stray-primary"},
		{"the replica is also fenced after an aborted switchover", swapped(true).switching(func(sw *switchover) { sw.Back = "failed" }).
			did(model.OpFence, "n1", nil), "fence n2 epoch 3", "stray-primary"},
	})
}

func TestSingleRaftVoteMovesToThePrimary(t *testing.T) {
	t.Parallel()
	pair := func(leader string, primary model.Suffrage) *sit {
		x := calm(2).lead(leader)
		x.v.Raft["n1"], x.v.Raft["n2"] = primary, model.Voter
		return x
	}
	try(t, []row{
		{"the primary gets a vote", pair("n2", model.Nonvoter), "vote n1", ""},
		{"leadership is transferred once the primary votes", pair("n2", model.Voter), "transfer n2 to n1", ""},
		{"the replica is demoted once the primary leads", pair("n1", model.Voter), "demote n2", ""},
		{"a failing primary gets no vote", pair("n2", model.Nonvoter).diskFull(), "", "refuses-writes"},
	})
}

func TestPlannedRestartsAreNotCrashes(t *testing.T) {
	t.Parallel()
	x := watched(3).stopped("n1")
	for range 3 {
		x.did(model.OpStop, "n1", nil).did(model.OpStart, "n1", func(st *step) { st.Rule = model.RuleRepair })
	}
	try(t, []row{{"the first crash gets a restart", x, "start n1", ""}})
}
