package plan_test

import (
	"slices"
	"strings"
	"testing"
	"time"

	"ferryman/agent/plan"
	"ferryman/model"
)

type (
	switchover = model.Switchover
	instance   = model.Instance
	step       = model.Step
)

// withoutPrimary returns a cluster whose database has no primary yet.
func withoutPrimary() *sit {
	x := calm(3)
	x.s.Primary, x.s.Founder = model.Primary{}, "n2"
	for _, n := range []string{"n1", "n2", "n3"} {
		x.instance(n, func(in *instance) {
			*in = instance{Running: true, Initialised: x.s.Initialised && n == "n2", Version: "1", Healthy: true}
		})
	}
	return x
}

func TestExactlyOnePrimaryIsKeptWritable(t *testing.T) {
	t.Parallel()
	notWritable := func(in *instance) { in.Writable = false }
	another := func(in *instance) { in.History = "g" }
	unrecorded := func(x *sit) *sit { x.s.Primary.History = ""; return x }
	try(t, []row{
		{"a healthy cluster needs no action", calm(3), "", "complete"},
		{"the initialised node is the first primary", withoutPrimary(), "primary n2 1 epoch 1", ""},
		{"a leaving bootstrap node is still the first primary", withoutPrimary().document(nodes(2)).member("n2", leaving), "primary n2 1 epoch 1; retire-host n2", "no-primary"},
		{"the first primary is not chosen while the bootstrap node is unreachable", withoutPrimary().silent("n2", time.Second), "", "no-primary"},
		{"a stray primary is fenced at its own epoch",
			calm(3).instance("n3", func(in *instance) { in.Writable, in.Epoch = true, 2 }), "fence n3 epoch 2", "stray-primary"},
		{"an unreachable stray primary is not fenced",
			calm(3).instance("n3", func(in *instance) { in.Writable = true }).silent("n3", time.Second), "", ""},
		{"a read-only primary is promoted again in place", calm(3).instance("n1", notWritable), "promote n1 epoch 3", ""},
		{"a failed promotion is retried only after a backoff", calm(3).instance("n1", notWritable).failed(model.OpPromote, "n1", inEpoch3), "", "backoff"},
		{"a failed promotion is retried immediately after a parameter change", calm(3).instance("n1", notWritable).
			failed(model.OpPromote, "n1", inEpoch3).did(model.OpConfigure, "n1", nil), "promote n1 epoch 3", ""},
		{"an adopted writable primary is promoted to give it the epoch", calm(3).instance("n1", func(in *instance) { in.Epoch, in.Adoption = 0, &model.Adoption{} }), "promote n1 epoch 3", ""},
		{"an adopted primary is promoted even if a replica's report is ahead of it", calm(3).instance("n1", func(in *instance) { in.Epoch, in.Adoption, in.Position = 0, &model.Adoption{}, in.Position-1 }), "promote n1 epoch 3", ""},
		{"a fenced primary is unfenced", calm(3).instance("n1", func(in *instance) { in.Writable, in.Fenced = false, true }), "unfence n1 epoch 3", ""},
		{"a new history of the primary is recorded", calm(3).instance("n1", another), "history n1 epoch 3", ""},
		{"an unrecorded history of the primary is recorded", unrecorded(calm(3)), "history n1 epoch 3", ""},
		{"the history of an unreachable primary is not recorded", calm(3).instance("n1", another).silent("n1", time.Second), "", "primary-lost"},
		{"the history of a read-only primary is not recorded", calm(3).instance("n1", another).instance("n1", notWritable), "promote n1 epoch 3", ""},
		{"a history from another epoch is not recorded", calm(3).instance("n1", another).instance("n1", func(in *instance) { in.Epoch = 2 }), "promote n1 epoch 3", ""},
		{"the history is not recorded while a promotion is running", unrecorded(calm(3)).open(model.OpPromote, "n1", nil), "", "complete"},
		{"a cluster in which every node is empty is reported", empty(empty(empty(calm(3), "n1"), "n2"), "n3"), "", "primary-empty"},
		{"a stopped primary is started", calm(3).stopped("n1"), "start n1", ""},
		{"an unreachable primary is not replaced in manual mode",
			func() *sit { x := calm(3).silent("n1", time.Hour); x.v.Self = "n2"; return x }(), "", "primary-lost"},
	})
}

// A restarted primary accepts writes again only if no reachable replica is ahead of it.
func TestPrimaryRestartsWithLessData(t *testing.T) {
	t.Parallel()
	up := func(position uint64, history string) *sit {
		x := calm(3).instance("n1", func(in *instance) { in.Writable, in.Position, in.History = false, position, history })
		x.s.Primary.Before, x.s.Histories = "g", []string{"f"}
		return x
	}
	has := func(x *sit, name, history string, position uint64) *sit {
		return x.instance(name, func(in *instance) { in.History, in.Position = history, position })
	}
	loads := func(in *instance) {
		in.Healthy, in.Streaming, in.History, in.Position, in.Work = false, false, "", 0, &model.Work{What: "loads its data", Done: 5}
	}
	fencedOnly := func(in *instance) { in.Fenced, in.Role = true, model.RolePrimary }
	unproven := func(n model.Bytes) func(*instance) { return func(in *instance) { in.Unproven = n } }
	promoted := "promote n1 epoch 3"
	try(t, []row{
		{"a primary that is level with the replicas is promoted", up(70, "h"), promoted, ""},
		{"a primary that is ahead is promoted", up(71, "h"), promoted, ""},
		{"a replica that is ahead takes over", has(up(70, "h"), "n2", "h", 71), "begin-switchover n2", ""},
		{"the primary is promoted if the replicas lack some of its unproven data", up(60, "h").instance("n1", unproven(11)), promoted, ""},
		{"a running replica beyond the primary's unproven data takes over, with a possible loss", up(60, "h").instance("n1", unproven(9)),
			"want n1 active lost; begin-switchover n2", ""},
		{"a primary on a foreign history at a lower position waits", up(50, "x").
			service("n1", func(s *model.ServiceStatus) { s.Traits.TellsDown = true }), "", "foreign-history"},
		{"during a freeze a primary that is behind waits", func() *sit {
			x := up(60, "h")
			x.s.Frozen = &model.Hold{By: "root", At: t0}
			return x
		}(), "", "frozen primary-behind"},
		{"the more advanced of two replicas takes over", has(has(up(70, "h"), "n2", "h", 71), "n3", "h", 72), "begin-switchover n3", ""},
		{"a tie goes to the replica that would accept writes", has(has(up(70, "h"), "n2", "h", 71), "n3", "h", 71).instance("n3", func(in *instance) { in.Refuses = "its disk is full" }), "begin-switchover n2", ""},
		{"a replica takes over from a primary on an older history", up(99, "g"), "begin-switchover n2", ""},
		{"a replica on an older history is skipped", has(up(7, "h"), "n2", "g", 99), "begin-switchover n3", ""},
		{"if all nodes are on older histories, the most advanced on the latest takes over", has(has(up(69, "g"), "n2", "g", 70), "n3", "f", 99), "begin-switchover n2", ""},
		{"a replica on an unknown history is ignored", has(has(up(70, "h"), "n2", "x", 99), "n3", "h", 70), promoted, ""},
		{"a primary on a history that it has just begun is promoted", up(70, "x"), promoted, ""},
		{"a replica takes over from a primary on the unrecorded first history", up(3, "e"), "begin-switchover n2", ""},
		{"a replica takes over from an empty primary", empty(up(0, ""), "n1"), "begin-switchover n2", ""},
		{"a replica that is ahead takes over from a fenced primary", has(up(70, "h"), "n2", "h", 71).instance("n1", func(in *instance) { in.Fenced = true }), "begin-switchover n2", ""},
		{"a leaving replica that is ahead takes over", has(up(70, "h"), "n2", "h", 71).member("n2", leaving).document(nodes(2)), "begin-switchover n2 lost; retire-host n2", ""},
		{"the primary waits if the replica that is ahead is in maintenance", has(up(70, "h"), "n2", "h", 71).member("n2", maintenance(time.Hour)), "", "primary-behind"},
		{"the primary waits if the replica that is ahead has just failed to verify", has(up(70, "h"), "n2", "h", 71).failed(model.OpVerify, "n2", nil), "", "primary-behind"},
		{"the switchover is retried 5s after a failed verification", has(up(70, "h"), "n2", "h", 71).failed(model.OpVerify, "n2", ago(5*time.Second)), "begin-switchover n2", ""},
		{"the primary is promoted if it has verified the replica's position",
			has(up(70, "h"), "n2", "h", 71).did(model.OpVerify, "n1", func(st *step) { st.Args = model.Args{History: "h", Position: 71} }), promoted, ""},
		{"the switchover is aborted if the candidate is no longer ahead", up(70, "h").instance("n2", func(in *instance) { in.Streaming = false }).switching(nil), "back-switchover", ""},
		{"the primary waits for a replica that has not reported yet", up(70, "h").neverReported("n3"), "", "comparing"},
		{"a newly elected primary does not wait for an unreachable replica", func() *sit {
			x := up(70, "g").silent("n3", time.Second)
			x.s.Primary.History, x.s.Primary.Since = "", t0.Add(-time.Second)
			return x.instance("n2", func(in *instance) { in.History = "g" })
		}(), promoted, ""},
		{"a newly elected primary waits for an unreachable replica that was ahead", func() *sit {
			x := has(has(up(70, "g"), "n2", "g", 70), "n3", "g", 71).silent("n3", time.Second)
			x.s.Primary.History, x.s.Primary.Since = "", t0.Add(-time.Second)
			return x
		}(), "", "comparing"},
		{"a primary that was fenced without a restart does not wait for reports", up(70, "h").neverReported("n3").instance("n1", fencedOnly), "unfence n1 epoch 3", ""},
		{"the primary waits for a first report for only 5s", func() *sit { x := up(70, "h").neverReported("n3"); x.v.Since = t0.Add(-5 * time.Second); return x }(), promoted, ""},
		{"the primary waits for a briefly unreachable replica", up(70, "h").silent("n3", time.Second), "", "comparing"},
		{"the primary waits for a replica that is about to start", up(70, "h").stopped("n3").down("n3", time.Second), "start n3", "comparing"},
		{"the primary waits for a stopped replica for only 5s", up(70, "h").stopped("n3").down("n3", 5*time.Second), promoted + "; start n3", ""},
		{"the primary waits for a long-disconnected replica that has just stopped", up(70, "h").stopped("n3").down("n3", time.Minute).
			view("n3", func(v *model.NodeView) { v.StoppedAt = t0.Add(-time.Second) }), "start n3", "comparing"},
		{"the primary waits for a replica that is loading its data", up(70, "h").instance("n3", loads).down("n3", time.Second), "", "comparing"},
		{"a primary that is loading its data is not promoted", up(70, "h").instance("n1", loads), "", "working"},
		{"the switchover waits if an unreachable replica may have acknowledged writes", sync(has(up(70, "h"), "n2", "h", 71).silent("n3", time.Minute/2), 1), "", "primary-behind"},
		{"the switchover begins if a quorum of replicas has reported", sync(has(up(70, "h"), "n2", "h", 71).silent("n3", time.Minute/2), 2), "begin-switchover n2", ""},
	})
}

func TestPrimaryRejectsWrites(t *testing.T) {
	t.Parallel()
	full := func(x *sit) *sit {
		return x.instance("n1", func(in *instance) { in.Healthy, in.Refuses = false, "its disk is full" })
	}
	try(t, []row{
		{"a switchover begins after two lease periods", full(watched(3)).down("n1", 10*time.Second), "begin-switchover n3", ""},
		{"no switchover begins before two lease periods", full(watched(3)).down("n1", 10*time.Second-1), "", "refuses-writes"},
		{"no switchover begins in manual mode", full(calm(3)).down("n1", time.Hour), "", "refuses-writes"},
		{"a new replica is not tried before it has its certificate", func() *sit {
			x := full(watched(3)).down("n1", time.Hour).document(func(d *model.Document) { d.Database.TLS.Managed = true })
			x.s.DatabaseCA = &model.DatabaseCA{Nodes: map[model.NodeID]model.CertifiedNode{"n1": {Issuer: "ca"}}}
			justHealthy := func(v *model.NodeView) { v.HealthySince = t0.Add(-time.Second) }
			return x.view("n2", justHealthy).view("n3", justHealthy)
		}(), "", "refuses-writes"},
		{"a replica that would also reject writes is skipped", full(watched(3)).down("n1", time.Hour).instance("n3", func(in *instance) { in.Refuses = "its disk is full" }).
			view("n3", func(v *model.NodeView) { v.HealthySince = time.Time{} }), "begin-switchover n2", ""},
		{"no switchover begins if all replicas are in maintenance", full(watched(3)).down("n1", time.Hour).member("n2", maintenance(time.Hour)).member("n3", maintenance(time.Hour)), "lease", "refuses-writes"},
		{"no switchover begins just after a failed fence", full(watched(3)).down("n1", time.Hour).failed(model.OpFence, "n1", nil), "", "refuses-writes"},
	})
}

// Promoting a node that lacks writes which the primary was seen to make is reported as data loss.
func TestFailoverReportsDataLoss(t *testing.T) {
	t.Parallel()
	for _, tt := range []struct {
		wrote model.Written
		want  string
	}{
		{model.Written{Epoch: 3, History: "h", Position: 75, At: t0}, "5 positions that n1 wrote after position 70 of history h (last seen at 12:00:00 UTC) are MISSING"},
		{model.Written{Epoch: 3, History: "i", Position: 75, At: t0}, "the writes that n1 made up to position 75 of history i (last seen at 12:00:00 UTC) are MISSING"},
		{model.Written{Epoch: 3, History: "h", Position: 70, At: t0}, "any writes that n1 acknowledged after it was last seen, at 12:00:00 UTC, may be MISSING"},
		{model.Written{Epoch: 2, History: "h", Position: 75, At: t0}, "the last writes of n1 may be MISSING"},
		{model.Written{}, "the amount is unknown because the current Raft leader, elected at 11:00:00 UTC"},
	} {
		x := safe(3).says("n2", "h", 70).says("n3", "h", 70)
		x.v.Written = tt.wrote
		d := plan.Next(x.s, x.v, t0)
		if len(d.Transitions) != 1 || d.Transitions[0].Kind != model.TransitionPrimary || d.Transitions[0].Lost != (tt.want != "") || !strings.Contains(d.Transitions[0].Reason, tt.want) {
			t.Errorf("wrote %+v: moves %+v, want %q", tt.wrote, d.Transitions, tt.want)
		}
	}
}

func TestNewLeaderMeasuresDataLossFromTheRecordedPosition(t *testing.T) {
	t.Parallel()
	x := safe(3).says("n2", "h", 70).says("n3", "h", 70)
	x.v.Written, x.s.Head = model.Written{}, model.Written{Epoch: 3, History: "h", Position: 75, At: t0}
	if d := plan.Next(x.s, x.v, t0); len(d.Transitions) != 1 || !strings.Contains(d.Transitions[0].Reason, "5 positions that n1 wrote") {
		t.Errorf("got %+v, want the amount of the loss", d.Transitions)
	}
}

// A leader that never saw the primary write reports a possible loss unless the answers rule it out.
func TestUnobservedWritesAreReportedAsPossibleLoss(t *testing.T) {
	t.Parallel()
	asked := func(sync int, by, to string) *sit {
		x := safe(3)
		x.s.Primary.SyncReplicas, x.s.Failover.By, x.s.Failover.To = sync, by, model.NodeID(to)
		return x
	}
	back := func() *sit { return fencedNow(watched(3).failing(nil)) }
	proof := func(st *step) { st.Args = model.Args{Position: 70, History: "h"} }
	fenced := func(x *sit) *sit {
		return x.switching(nil).did(model.OpFence, "n1", func(st *step) { st.Outcome.Result = model.Result{Position: 70, History: "h"} }).did(model.OpVerify, "n2", proof)
	}
	for name, tt := range map[string]struct {
		x    *sit
		lost bool
	}{
		"replication is asynchronous":                        {asked(0, "", "").says("n2", "h", 70).says("n3", "h", 70), true},
		"one synchronous replica, and both replicas answer":  {asked(1, "", "").says("n2", "h", 70).says("n3", "h", 70), false},
		"an operator promotes the only replica that answers": {asked(1, "anna", "").silent("n3", time.Minute).says("n2", "h", 70), true},
		"an operator promotes the replica that is behind":    {asked(1, "anna", "n3").says("n2", "h", 71).says("n3", "h", 70), true},
		"the old primary answers and is not ahead":           {back().says("n1", "h", 70).says("n2", "h", 70).says("n3", "h", 70), false},
		"the old primary answers and has lost its data":      {back().says("n1", "", 0).says("n2", "h", 70).says("n3", "h", 70), true},
		"a switchover verified the position":                 {fenced(calm(3)), false},
		"the primary restarted before the switchover":        {fenced(calm(3).did(model.OpStart, "n1", nil)), true},
	} {
		tt.x.v.Written = model.Written{}
		d := plan.Next(tt.x.s, tt.x.v, t0)
		if len(d.Transitions) == 0 || d.Transitions[0].Kind != model.TransitionPrimary || d.Transitions[0].Lost != tt.lost || strings.Contains(d.Transitions[0].Reason, "the last writes of n1 may be MISSING") != tt.lost {
			t.Errorf("%s: got moves %+v, want Lost = %t; waits %s", name, d.Transitions, tt.lost, waits(d))
		}
	}
}

func empty(x *sit, name string) *sit {
	return x.instance(name, func(in *instance) { in.Writable, in.Initialised, in.History, in.Position = false, false, "", 0 })
}

func TestSwitchover(t *testing.T) {
	t.Parallel()
	position := func(st *step) { st.Outcome.Result = model.Result{Position: 71, History: "h"} }
	proof := func(st *step) { st.Args = model.Args{Position: 71, History: "h"} }
	fenced := func(x *sit) *sit {
		return x.did(model.OpFence, "n1", position).instance("n1", func(in *instance) { in.Writable, in.Fenced = false, true })
	}
	verified := func(x *sit) *sit { return fenced(x).did(model.OpVerify, "n2", proof) }
	loads := func(in *instance) {
		in.Healthy, in.History, in.Position, in.Work = false, "", 0, &model.Work{What: "replays its log"}
	}
	committed := func(x *sit) *sit {
		verified(x)
		x.s.Switchover.Committed, x.s.Primary.Node, x.s.Primary.Epoch = true, "n2", 4
		return x
	}
	promoted := func(x *sit) *sit {
		return committed(x).did(model.OpPromote, "n2", nil).instance("n2", func(in *instance) {
			in.Writable, in.Role, in.Following, in.Streaming, in.Epoch = true, model.RolePrimary, "", false, 4
		})
	}
	begun := func() *sit { return calm(3).switching(nil) }
	long := func() *sit {
		return calm(3).switching(func(sw *switchover) { sw.Began = t0.Add(-10 * time.Minute) })
	}
	back := func() *sit { return calm(3).switching(func(sw *switchover) { sw.Back = "it was too slow" }) }
	newLeader := func(x *sit) *sit { x.v.Since = t0.Add(-time.Second); return x }
	frozen := func(x *sit) *sit { x.s.Frozen = &model.Hold{By: "an operator"}; return x }
	paused := func(x *sit) *sit { x.s.Paused = &model.Hold{By: "an operator"}; return x }
	wrote := func(x *sit, position uint64) *sit {
		x.v.Written = model.Written{Epoch: 3, History: "h", Position: position, At: t0}
		return x
	}
	past := func(x *sit) *sit {
		for i := range x.s.Steps {
			x.s.Steps[i].Since = t0.Add(-time.Minute)
		}
		return x
	}

	t.Run("forward", func(t *testing.T) {
		t.Parallel()
		try(t, []row{
			{"first the old primary is fenced", begun().candidateChecked(), "fence n1 epoch 3", ""},
			{"a primary that restarted without data has no position", func() *sit {
				x := empty(calm(3), "n1").did(model.OpStart, "n1", nil).switching(nil).did(model.OpFence, "n1", nil)
				return x.instance("n1", func(in *instance) { in.Writable, in.Fenced = false, true })
			}(), "verify n2 h:70", ""},
			{"the candidate is checked while the fence runs", begun().open(model.OpFence, "n1", nil), "verify n2 :0", "step"},
			{"the candidate is checked only once while the fence runs", begun().open(model.OpFence, "n1", nil).open(model.OpVerify, "n2", nil), "", "step"},
			{"after the fence the candidate verifies the final position", fenced(begun()), "verify n2 h:71", ""},
			{"a running verification is awaited", fenced(begun()).open(model.OpVerify, "n2", proof), "", "step"},
			{"the epoch is committed after the verification", wrote(verified(begun()), 71), "primary n2 epoch 4", ""},
			{"the switchover is aborted if another replica is ahead of the fenced position", verified(begun()).instance("n3", func(in *instance) { in.Position = 72 }), "back-switchover", ""},
			{"the switchover is aborted if a different position was verified", fenced(begun()).did(model.OpVerify, "n2", func(st *step) { st.Args = model.Args{Position: 70, History: "h"} }),
				"back-switchover", ""},
			{"the candidate is promoted after the commit", committed(begun()), "promote n2 epoch 4", "no-primary"},
			{"the other nodes follow once the new primary is writable", promoted(begun()), "end-switchover; follow n1 epoch 4 from n2:5000; follow n3 epoch 4 from n2:5000", ""},
			{"timeouts do not abort a committed switchover", past(committed(long())), "promote n2 epoch 4", ""},
			{"a new primary whose lease has expired meanwhile is unfenced", committed(begun()).instance("n2", func(in *instance) { in.Fenced, in.Epoch = true, 4 }), "unfence n2 epoch 4", ""},
			{"the switchover ends if the new primary has restarted without data", committed(begun()).instance("n2", func(in *instance) { in.Initialised = false }), "end-switchover", ""},
			{"a verified candidate is promoted despite a stale report of a lower position", committed(verified(begun())).instance("n2", func(in *instance) { in.Position = 69 }), "promote n2 epoch 4", ""},
			{"a candidate that is replaying WAL is promoted", committed(begun()).instance("n2", loads).silent("n1", 9*time.Second).silent("n3", 9*time.Second), "promote n2 epoch 4", ""},
			{"a candidate that is replaying WAL after a restart is awaited", committed(begun()).did(model.OpStart, "n2", nil).instance("n2", loads), "", "working"},
			{"the switchover is aborted if the candidate's agent is stopping", begun().member("n2", maintenance(time.Hour)), "back-switchover", ""},
			{"after the commit an unreachable candidate is not replaced", committed(begun()).silent("n2", time.Hour), "promote n2 epoch 4", "primary-lost"},
			{"after the commit a failed promotion is tried again",
				committed(begun()).failed(model.OpPromote, "n2", ago(2*time.Second)), "promote n2 epoch 4", ""},
			{"a failed promotion is retried only after a backoff", committed(begun()).failed(model.OpPromote, "n2", nil), "", "backoff"},
			{"a freeze does not stop a switchover", frozen(fenced(begun())), "verify n2 h:71", ""},
			{"a freeze stops the other rules during a switchover", frozen(calm(3).upgrade().preflighted(model.Result{}).switching(nil).open(model.OpFence, "n1", nil).document(nodes(5))), "verify n2 :0", "frozen"},
			{"during a freeze a stopped candidate is started after the commit", frozen(committed(begun()).stopped("n2")), "start n2", "frozen primary-down"},
			{"a pause does not stop a switchover", paused(fenced(begun())), "verify n2 h:71", ""},
			{"a stale report does not cause a second fence of the old primary",
				committed(begun()).instance("n1", func(in *instance) { in.Writable = true }), "promote n2 epoch 4", ""},
		})
	})
	t.Run("abort", func(t *testing.T) {
		t.Parallel()
		try(t, []row{
			{"the switchover waits for a candidate that is not streaming", begun().instance("n2", func(in *instance) { in.Streaming = false }), "", "switchover-candidate"},
			{"the switchover waits for a candidate that streams from another replica", begun().instance("n2", func(in *instance) { in.Following = "n3:5000" }), "follow n2 epoch 3 from n1:5000", "switchover-candidate"},
			{"aborted if the candidate is leaving", begun().member("n2", leaving).document(nodes(2)), "back-switchover; retire-host n2; stop n2", ""},
			{"not aborted if the leaving candidate is ahead of the primary", begun().instance("n1", func(in *instance) { in.Writable, in.Position = false, 60 }).member("n2", leaving).document(nodes(2)),
				"retire-host n2; fence n1 epoch 3", "leave"},
			{"aborted if the candidate is not a member", func() *sit { x := begun(); x.s.Switchover.To = "n9"; return x }(), "back-switchover", ""},
			{"aborted if the old primary is unreachable", begun().silent("n1", time.Second), "back-switchover", ""},
			{"aborted if the fence fails", begun().failed(model.OpFence, "n1", nil), "back-switchover", ""},
			{"aborted if the verification fails", fenced(begun()).failed(model.OpVerify, "n2", proof), "back-switchover", ""},
			{"aborted if the primary was seen ahead of the fenced position", wrote(verified(begun()), 72), "back-switchover", ""},
			{"aborted after switchoverTimeout", long(), "back-switchover", ""},
			{"a new leader restarts switchoverTimeout", newLeader(long().candidateChecked()), "fence n1 epoch 3", ""},
			{"aborted if writeBudget expires during the fence", begun().open(model.OpFence, "n1", ago(5*time.Second)), "back-switchover", ""},
			{"aborted if writeBudget expires before the verification", past(fenced(begun())), "back-switchover", ""},
			{"a new leader restarts writeBudget", newLeader(past(fenced(begun()))), "verify n2 h:71", ""},
			{"an abort before any step ends immediately", back(), "end-switchover", ""},
			{"an abort waits for a running fence", back().open(model.OpFence, "n1", nil), "", "step"},
			{"an abort unfences the primary", fenced(back()), "unfence n1 epoch 3", ""},
			{"an abort unfences the primary after a failed fence", back().failed(model.OpFence, "n1", nil), "unfence n1 epoch 3", ""},
			{"an abort waits for an unreachable primary", fenced(back()).silent("n1", time.Second), "", "unreachable"},
			{"an abort ends once the primary is unfenced", fenced(back()).did(model.OpUnfence, "n1", nil), "end-switchover", ""},
			{"an abort ends if the primary crashes after its restart", fenced(back()).did(model.OpStart, "n1", nil).stopped("n1"), "end-switchover; start n1", ""},
			{"an abort ends if the primary hangs", fenced(back()).failed(model.OpUnfence, "n1", nil).instance("n1", func(in *instance) { in.Running = false }), "end-switchover", ""},
			{"a primary that restarted with less data is replaced after an aborted attempt",
				wrote(verified(calm(3).did(model.OpStart, "n1", nil).did(model.OpUnfence, "n1", nil).switching(nil)), 72), "primary n2 lost epoch 4", ""},
			{"an abort never promotes the candidate", verified(back()), "unfence n1 epoch 3", ""},
		})
	})
	t.Run("one at a time", func(t *testing.T) {
		t.Parallel()
		try(t, []row{
			{"a leaving primary begins a switchover", calm(3).member("n1", leaving).document(nodes(2)), "begin-switchover n2", ""},
			{"a leaving primary waits for the running switchover", fenced(begun()).member("n1", leaving).document(nodes(2)), "verify n2 h:71", ""},
			{"the primary's update waits for the running switchover",
				fenced(calm(3).upgrade().preflighted(model.Result{}).updating(model.PartDatabase, "n1").switching(nil)), "verify n2 h:71", "switchover"},
		})
	})
}

func inEpoch3(st *model.Step) { st.Args.Epoch = 3 }

func TestRestartedPrimaryWaitsOnlyForARunningUpdate(t *testing.T) {
	t.Parallel()
	for _, test := range []struct {
		name  string
		hold  func(*sit)
		waits bool
	}{
		{"running", func(*sit) {}, true},
		{"frozen", func(x *sit) { x.s.Frozen = &model.Hold{By: "root", At: t0} }, false},
		{"halted", func(x *sit) {
			x.database(func(p *model.PartProgress) { p.Status = model.PartHalted })
		}, false},
	} {
		x := calm(3).upgrade().updating(model.PartDatabase, "n3").primaryStarted().
			instance("n1", func(in *instance) { in.Writable = false }).
			service("n3", func(s *model.ServiceStatus) {
				s.Traits.TellsDown, s.Unit.Active = true, false
				s.Instance = instance{Initialised: true, History: "h", Position: 75}
			}).down("n3", time.Minute)
		test.hold(x)
		next := plan.Next(x.s, x.v, t0)
		promoted := slices.ContainsFunc(next.Steps, func(st step) bool { return st.Op == model.OpPromote })
		explained := slices.ContainsFunc(next.Waits, func(w model.Wait) bool {
			return strings.Contains(w.Reason, "n3, which is being updated")
		})
		if explained != test.waits {
			t.Errorf("%s update: got waits %v", test.name, next.Waits)
		}
		if promoted == test.waits {
			t.Errorf("%s update: the primary is promoted: %t, want %t", test.name, promoted, !test.waits)
		}
	}
}

// primaryStarted adds a start of n1, whose replicas have reported that they lost their connections.
func (x *sit) primaryStarted() *sit {
	for _, n := range x.v.Nodes {
		for i := range n.Status.Services {
			n.Status.Services[i].Instance.Streaming = false
		}
	}
	return x.did(model.OpStart, "n1", nil)
}

func TestRestartedPrimaryComparesFinalPositions(t *testing.T) {
	t.Parallel()
	restarted := func(d time.Duration) *sit {
		return calm(3).did(model.OpStart, "n1", ago(d)).
			instance("n1", func(in *instance) { in.Writable, in.Position = false, 10 }).
			instance("n2", func(in *instance) { in.Streaming, in.Position = false, 71 })
	}
	final := func(in *instance) { in.Streaming, in.Position = false, 72 }
	level := func() *sit { return restarted(0).instance("n1", func(in *instance) { in.Position = 71 }) }
	try(t, []row{
		{"an old report does not show that the primary has all writes", level(), "", "comparing"},
		{"an engine with its data on disk does not wait", level().service("n1", func(s *model.ServiceStatus) { s.Traits.TellsDown = true }), "promote n1 epoch 3", ""},
		{"a report from before the crash is not trusted", restarted(0), "", "comparing"},
		{"the replica's next report decides the candidate", restarted(0).instance("n3", final), "begin-switchover n3", ""},
		{"a replica that keeps streaming is not waited for", restarted(3 * time.Second), "begin-switchover n2", ""},
	})
}
