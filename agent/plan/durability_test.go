package plan_test

import (
	"slices"
	"strings"
	"testing"
	"time"

	"ferryman/agent/plan"
	"ferryman/agent/state"
	"ferryman/model"
)

// withDurability returns a healthy cluster of three with the given durability and number of
// synchronous replicas.
func withDurability(d model.Durability, wanted, now int, replicas ...string) *sit {
	x := watched(3)
	x.document(func(doc *model.Document) {
		doc.Database.Durability, doc.Database.SyncReplicas = d, wanted
	})
	x.s.Primary.SyncReplicas, x.s.ManagesSync = now, d != ""
	for _, name := range []string{"n1", "n2", "n3"} {
		x.service(name, func(s *model.ServiceStatus) { s.Traits.Ops = append(slices.Clone(s.Traits.Ops), model.OpSync) })
	}
	return x.instance("n1", func(in *instance) {
		in.SyncReplicas, in.Replicas = now, nil
		if now > 0 {
			in.SyncOf = []string{"n1:5000", "n2:5000", "n3:5000"}
		}
		for _, name := range replicas {
			in.Replicas = append(in.Replicas, name+":5000")
		}
	})
}

func TestLeavingReplicaConfirmsCommitsWhileNoOtherCan(t *testing.T) {
	t.Parallel()
	alone := func() *sit {
		return withDurability(model.DurabilityRequired, 1, 1, "n3").document(nodes(2)).member("n3", leaving).silent("n2", 6*time.Second)
	}
	catchingUp := withDurability(model.DurabilityRequired, 1, 1, "n2", "n3").document(nodes(2)).member("n3", leaving).
		instance("n2", func(in *instance) { in.Position = 1 })
	try(t, []row{
		{"it stays while the other replica catches up", catchingUp, "retire-host n3", "leave"},
		{"a host that may be terminating does not", alone().member("n3", func(m *model.Member) { m.LeaveOnTerminate = true }), "retire-host n3; sync n1 1", ""},
		{"it stays in the synchronous set", alone(), "retire-host n3", "leave"},
		{"it returns to the set", alone().instance("n1", func(in *instance) { in.SyncOf = in.SyncOf[:2] }), "retire-host n3; sync n1 1", ""},
	})
}

// The other replica has been revoked while the removal was pending.
func TestLastReplicaLeavesOnlyWithConsent(t *testing.T) {
	t.Parallel()
	for name, tt := range map[string]struct {
		durability model.Durability
		again      model.Consent
		stays      bool
	}{
		"commits need it":                       {model.DurabilityRequired, "", true},
		"the server's own settings need it":     {"", "", true},
		"a second request has accepted that":    {model.DurabilityRequired, model.ConsentTo(model.CostBlockedCommits), false},
		"the durability has been lowered since": {model.DurabilityLocal, "", false},
	} {
		x := withDurability(tt.durability, 1, 1, "n3")
		x.v.Self = "n1"
		for _, consent := range []model.Consent{"", tt.again} {
			var err error
			leave := model.Request{Kind: model.RequestLeave, Node: "n3", By: "anna", Consent: consent}
			if x.s, _, err = state.Apply(x.s, state.Command{At: t0, Request: &leave}); err != nil {
				t.Fatal(err)
			}
		}
		delete(x.s.Members, "n2")
		delete(x.v.Raft, "n2")
		d := plan.Next(x.s, x.v, t0)
		stops := slices.ContainsFunc(d.Steps, func(st step) bool { return st.Node == "n3" && (st.Op == model.OpDrain || st.Op == model.OpStop) })
		explains := slices.ContainsFunc(d.Waits, func(w model.Wait) bool { return strings.Contains(w.Reason, "--accept blocked-commits") })
		if stops == tt.stays || explains != tt.stays {
			t.Errorf("%s: got %s and waits %+v, want staying = %t", name, acts(d), d.Waits, tt.stays)
		}
	}
}

func TestSynchronousReplicationFollowsTheDurabilitySetting(t *testing.T) {
	t.Parallel()
	const required, preferred, local = model.DurabilityRequired, model.DurabilityPreferred, model.DurabilityLocal
	behind := func(in *instance) { in.Position = 69 }
	busy := func(replicas uint64) *sit {
		at := func(in *instance) { in.Position = replicas }
		x := withDurability(preferred, 1, 0, "n2").instance("n2", at).instance("n3", at)
		x.v.Written = model.Written{Epoch: 3, History: "h", Position: 70, Previous: 69, At: t0}
		return x
	}
	newLeader := withDurability(preferred, 1, 1, "n3").neverReported("n3")
	newLeader.v.Since = t0
	try(t, []row{
		{"preferred: a new leader counts a connected replica that has not reported", newLeader, "", ""},
		{"required: nothing changes while the replicas are connected", withDurability(required, 1, 1, "n2", "n3"), "", "complete"},
		{"required: synchronous replication is enabled", withDurability(required, 0, 0, "n2", "n3"), "sync n1 1", "unprotected-writes"},
		{"required: writes block if no replica is connected", withDurability(required, 1, 1), "", "writes-wait"},
		{"required: writes block if one of two required replicas is connected", withDurability(required, 2, 2, "n2"), "", "writes-wait"},
		{"a new member is added to the synchronous set", withDurability(required, 1, 1, "n2", "n3").instance("n1", func(in *instance) { in.SyncOf = in.SyncOf[:2] }), "sync n1 1", ""},
		{"a leaving member is removed from the synchronous set", withDurability(required, 1, 1, "n2").member("n3", func(m *model.Member) { m.Want = model.WantLeaving }), "retire-host n3; sync n1 1; stop n3; request-hosts 4 remove [] lost []", ""},
		{"preferred: nothing changes while a replica is connected", withDurability(preferred, 1, 1, "n2"), "", "complete"},
		{"preferred: commits become asynchronous if no replica is connected", withDurability(preferred, 1, 1), "sync n1 0", ""},
		{"preferred: a primary that does not respond keeps its count",
			withDurability(preferred, 1, 1).instance("n1", func(in *instance) { in.Running, in.Healthy = false, false }), "", ""},
		{"preferred: the count is lowered to the number of connected replicas", withDurability(preferred, 2, 2, "n3"), "sync n1 1", ""},
		{"preferred: asynchronous commits are reported", withDurability(preferred, 1, 0), "", "unprotected-writes"},
		{"preferred: a replica that has caught up becomes synchronous again", withDurability(preferred, 1, 0, "n2"), "sync n1 1", "unprotected-writes"},
		{"preferred: a lagging replica stays asynchronous", withDurability(preferred, 1, 0, "n2").instance("n2", behind).instance("n3", behind), "", "unprotected-writes"},
		{"a busy primary is compared by its previous report", busy(69), "sync n1 1", "unprotected-writes"},
		{"a replica behind the primary's previous report stays asynchronous", busy(68), "", "unprotected-writes"},
		{"preferred: a replica that is unreachable for 6s stops being synchronous", withDurability(preferred, 1, 1, "n2").silent("n2", 6*time.Second), "sync n1 0", ""},
		{"preferred: a replica that is unreachable for 2s stays synchronous", withDurability(preferred, 1, 1, "n2").silent("n2", 2*time.Second), "", "complete"},
		{"a read-only primary without the setting is promoted with no separate sync step", withDurability(required, 1, 1).instance("n1", func(in *instance) { in.Writable, in.SyncReplicas = false, 0 }), "promote n1 epoch 3", ""},
		{"a fenced primary that has restarted as a replica keeps its committed count", durable(3).instance("n1", func(in *instance) {
			in.Writable, in.Fenced, in.Role, in.SyncReplicas = false, true, model.RoleReplica, 0
		}), "unfence n1 epoch 3", ""},
		{"a lower count is committed before an unfence makes the primary writable", durable(3).instance("n1", func(in *instance) {
			in.Writable, in.Fenced, in.SyncReplicas = false, true, 0
		}), "sync-replicas n1 epoch 3 0", ""},
		{"local: synchronous replication is disabled", withDurability(local, 0, 1, "n2", "n3"), "sync n1 0", ""},
		{"without a durability setting nothing changes", withDurability("", 0, 1, "n2", "n3"), "", "complete"},
		{"an engine without synchronous replication is reported", withDurability(required, 1, 0, "n2").service("n1", func(s *model.ServiceStatus) { s.Traits.Ops = nil }).
			with(func(s *model.State) { s.ManagesSync = false }), "", "durability"},
	})
	x := withDurability(required, 2, 2, "n2", "n3").instance("n1", func(in *instance) { in.Writable, in.Role = false, model.RoleReplica })
	for _, st := range plan.Next(x.s, x.v, t0).Steps {
		if s := st.Args.Sync; st.Op != model.OpPromote || s == nil || s.Replicas != 2 || strings.Join(s.Of, " ") != "n1:5000 n2:5000 n3:5000" {
			t.Errorf("got %s with %+v, want a promotion with 2 synchronous replicas among all nodes", st.Op, s)
		}
	}
}

func TestDurabilityIsNotRaisedWhileFerrymanRestartsTheReplicaThatItNeeds(t *testing.T) {
	t.Parallel()
	for _, tt := range []struct {
		name      string
		connected []string
		updating  bool
		want      bool
	}{
		{"the only replica is being updated", nil, true, false},
		{"another replica can confirm", []string{"n2"}, true, true},
		{"the replicas are down for other reasons", nil, false, true},
	} {
		x := withDurability(model.DurabilityRequired, 1, 0, tt.connected...)
		if tt.updating {
			x.upgrade().updating(model.PartDatabase, "n3")
		}
		steps := plan.Next(x.s, x.v, t0).Steps
		if got := slices.ContainsFunc(steps, func(st step) bool { return st.Op == model.OpSync }); got != tt.want {
			t.Errorf("%s: got a sync step: %v, want %v", tt.name, got, tt.want)
		}
	}
}

func TestReplicaInItsTurnStaysSynchronousWhileItIsNeeded(t *testing.T) {
	t.Parallel()
	for otherStreams, wantRemoved := range map[bool]bool{true: true, false: false} {
		x := withDurability(model.DurabilityRequired, 1, 1, "n2", "n3").asks("n2", model.TurnGranted, model.TurnRequest{}).
			instance("n3", func(in *instance) { in.Streaming = otherStreams })
		d := plan.Next(x.s, x.v, t0)
		removes := func(st step) bool { return st.Op == model.OpSync && !slices.Contains(st.Args.Sync.Of, "n2:5000") }
		if slices.ContainsFunc(d.Steps, removes) != wantRemoved {
			t.Errorf("the other replica streams: %t; got %q, want n2 removed: %t", otherStreams, acts(d), wantRemoved)
		}
	}
}

func TestPauseRecordsWhetherCommitsAreSynchronous(t *testing.T) {
	t.Parallel()
	for _, tt := range []struct{ committed, observed int }{{1, 0}, {0, 1}} {
		x := withDurability(model.DurabilityRequired, 1, tt.observed, "n2", "n3")
		x.s.Primary.SyncReplicas, x.s.Unmanaged = tt.committed, &model.Hold{}
		d := plan.Next(x.s, x.v, t0)
		if len(d.Steps) > 0 || len(d.Transitions) != 1 || d.Transitions[0].Kind != model.TransitionSyncReplicas ||
			d.Transitions[0].SyncReplicas != tt.observed {
			t.Errorf("%+v: got %q, want only the observed count to be committed", tt, acts(d))
		}
	}
}

func TestDurabilityOfAnUnobservablePrimary(t *testing.T) {
	t.Parallel()
	set := func(replicas int) func(*step) {
		return func(st *step) { st.Args.Sync = &model.Sync{Replicas: replicas} }
	}
	with := func(d model.Durability) *sit {
		x := calm(2).document(func(doc *model.Document) { doc.Database.Durability = d })
		x.s.ManagesSync = true
		return x.did(model.OpSync, "n1", set(1)).service("n1", func(s *model.ServiceStatus) {
			s.Traits.Ops, s.Instance.Unobservable = []model.Op{model.OpSync}, "login refused"
		})
	}
	const preferred = model.DurabilityPreferred
	try(t, []row{
		{"preferred: the count is kept while a replica streams", with(preferred), "", ""},
		{"preferred: the count is lowered when the last replica stops", with(preferred).stopped("n2"), "sync n1 0; start n2", ""},
		{"preferred: the count is lowered only once", with(preferred).stopped("n2").did(model.OpSync, "n1", set(0)), "start n2", ""},
		{"preferred: the count is not raised", with(preferred).did(model.OpSync, "n1", set(0)), "", ""},
		{"required: the count is kept when the last replica stops", with(model.DurabilityRequired).stopped("n2"), "start n2", ""},
	})
}

func TestScalingDownKeepsTheReplicaThatCommitsNeed(t *testing.T) {
	t.Parallel()
	x := withDurability(model.DurabilityRequired, 1, 1, "n2", "n3").set(model.NodeSettings{NeverSynchronous: true}, "n2").document(nodes(2))
	d := plan.Next(x.s, x.v, t0)
	if !slices.ContainsFunc(d.Transitions, func(m model.Transition) bool { return m.Want == model.WantLeaving && m.Node == "n2" }) {
		t.Errorf("got %s, want the asynchronous n2 to leave; waits: %s", acts(d), waits(d))
	}
}
