package plan_test

import (
	"slices"
	"strings"
	"testing"
	"time"

	"ferryman"
	"ferryman/agent/plan"
)

type (
	switchover = ferryman.Switchover
	instance   = ferryman.Instance
	step       = ferryman.Step
)

// unborn returns a cluster whose database has no primary yet.
func unborn() *sit {
	x := calm(3)
	x.s.Primary, x.s.Founder = ferryman.Primary{}, "n2"
	for _, n := range []string{"n1", "n2", "n3"} {
		x.instance(n, func(in *instance) {
			*in = instance{Running: true, Initialised: x.s.Initialised && n == "n2", Version: "1", Healthy: true}
		})
	}
	return x
}

func TestPrimary(t *testing.T) {
	t.Parallel()
	notWritable := func(in *instance) { in.Writable = false }
	another := func(in *instance) { in.History = "g" }
	unrecorded := func(x *sit) *sit { x.s.Primary.History = ""; return x }
	try(t, []row{
		{"nothing is to be done", calm(3), "", "complete"},
		{"the initialised node is the first primary", unborn(), "primary n2 1 epoch 1", ""},
		{"also when it leaves", unborn().document(nodes(2)).member("n2", leaving), "primary n2 1 epoch 1", "no-primary"},
		{"the initialised node does not answer", unborn().silent("n2", time.Second), "", "no-primary"},
		{"a stray primary is fenced at its own epoch",
			calm(3).instance("n3", func(in *instance) { in.Writable, in.Epoch = true, 2 }), "fence n3 epoch 2", "stray-primary"},
		{"a stray primary that does not answer cannot be",
			calm(3).instance("n3", func(in *instance) { in.Writable = true }).silent("n3", time.Second), "", ""},
		{"the primary is promoted again in place", calm(3).instance("n1", notWritable), "promote n1 epoch 3", ""},
		{"after a delay if that failed", calm(3).instance("n1", notWritable).failed(ferryman.OpPromote, "n1", inEpoch3), "", "backoff"},
		{"at once if its parameters have changed since", calm(3).instance("n1", notWritable).
			failed(ferryman.OpPromote, "n1", inEpoch3).did(ferryman.OpConfigure, "n1", nil), "promote n1 epoch 3", ""},
		{"an adopted one that takes writes is told that it is the primary", calm(3).instance("n1", func(in *instance) { in.Epoch, in.Adoption = 0, &ferryman.Adoption{} }), "promote n1 epoch 3", ""},
		{"also where a replica was seen later, with more", calm(3).instance("n1", func(in *instance) { in.Epoch, in.Adoption, in.Position = 0, &ferryman.Adoption{}, in.Position-1 }), "promote n1 epoch 3", ""},
		{"the primary is freed of a fence", calm(3).instance("n1", func(in *instance) { in.Writable, in.Fenced = false, true }), "unfence n1 epoch 3", ""},
		{"the primary began another history by itself", calm(3).instance("n1", another), "history n1 epoch 3", ""},
		{"or nobody recorded the one that it has", unrecorded(calm(3)), "history n1 epoch 3", ""},
		{"a primary that does not answer may have", calm(3).instance("n1", another).silent("n1", time.Second), "", "primary-lost"},
		{"what does not accept writes is not the primary's", calm(3).instance("n1", another).instance("n1", notWritable), "promote n1 epoch 3", ""},
		{"nor that of another epoch", calm(3).instance("n1", another).instance("n1", func(in *instance) { in.Epoch = 2 }), "promote n1 epoch 3", ""},
		{"a promotion that runs will tell", unrecorded(calm(3)).open(ferryman.OpPromote, "n1", nil), "", "complete"},
		{"nobody has any data", empty(empty(empty(calm(3), "n1"), "n2"), "n3"), "", "primary-empty"},
		{"the primary is started like any other", calm(3).stopped("n1"), "start n1", ""},
		{"nobody takes the place of a primary that does not answer",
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
		in.Healthy, in.Streaming, in.History, in.Position, in.Work = false, false, "", 0, &ferryman.Work{What: "loads its data", Done: 5}
	}
	fencedOnly := func(in *instance) { in.Fenced, in.Role = true, ferryman.RolePrimary }
	unproven := func(n ferryman.Bytes) func(*instance) { return func(in *instance) { in.Unproven = n } }
	keyed := func(x *sit) *sit { x.s.Format = ferryman.FormatKeys; return x }
	promoted := "promote n1 epoch 3"
	try(t, []row{
		{"it has all", up(70, "h"), promoted, ""},
		{"it has more", up(71, "h"), promoted, ""},
		{"another has more", has(up(70, "h"), "n2", "h", 71), "begin-switchover n2", ""},
		{"the replicas lack some of its unproven data", up(60, "h").instance("n1", unproven(11)), promoted, ""},
		{"the replicas have all of its unproven data", up(60, "h").instance("n1", unproven(9)), "begin-switchover n2", ""},
		{"it is on a foreign history at a lower position", up(50, "x").
			service("n1", func(s *ferryman.ServiceStatus) { s.Traits.TellsDown = true }), "", "foreign-history"},
		{"another has more, and the cluster is frozen", func() *sit {
			x := up(60, "h")
			x.s.Format, x.s.Frozen = ferryman.FormatControls, &ferryman.Hold{By: "root", At: t0}
			return x
		}(), "", "frozen primary-behind"},
		{"two have, one more than the other", has(has(up(70, "h"), "n2", "h", 71), "n3", "h", 72), "begin-switchover n3", ""},
		{"two have the same, and one refuses writes", has(has(up(70, "h"), "n2", "h", 71), "n3", "h", 71).instance("n3", func(in *instance) { in.Refuses = "its disk is full" }), "begin-switchover n2", ""},
		{"it has an older history", up(99, "g"), "begin-switchover n2", ""},
		{"another has an older one", has(up(7, "h"), "n2", "g", 99), "begin-switchover n3", ""},
		{"all have an older one", has(has(up(69, "g"), "n2", "g", 70), "n3", "f", 99), "begin-switchover n2", ""},
		{"another has one that nobody knows", has(has(up(70, "h"), "n2", "x", 99), "n3", "h", 70), promoted, ""},
		{"it has one that it began a moment ago", up(70, "x"), promoted, ""},
		{"it has the first, which nobody recorded", up(3, "e"), "begin-switchover n2", ""},
		{"it has no data", empty(up(0, ""), "n1"), "begin-switchover n2", ""},
		{"it is fenced, and another has more", has(up(70, "h"), "n2", "h", 71).instance("n1", func(in *instance) { in.Fenced = true }), "begin-switchover n2", ""},
		{"who has more leaves: it is the primary until others have that too", keyed(has(up(70, "h"), "n2", "h", 71)).member("n2", leaving).document(nodes(2)), "begin-switchover n2 lost", ""},
		{"which agents of before do not know", has(up(70, "h"), "n2", "h", 71).member("n2", leaving).document(nodes(2)), "", "primary-behind leave"},
		{"who has more is in maintenance", keyed(has(up(70, "h"), "n2", "h", 71)).member("n2", maintenance(time.Hour)), "", "primary-behind"},
		{"who has more could not take its place a moment ago", has(up(70, "h"), "n2", "h", 71).failed(ferryman.OpVerify, "n2", nil), "", "primary-behind"},
		{"then it is tried again", has(up(70, "h"), "n2", "h", 71).failed(ferryman.OpVerify, "n2", ago(5*time.Second)), "begin-switchover n2", ""},
		{"another has more than was seen here, and not than was proven here",
			has(up(70, "h"), "n2", "h", 71).did(ferryman.OpVerify, "n1", func(st *step) { st.Args = ferryman.Args{History: "h", Position: 71} }), promoted, ""},
		{"who was to take its place does not hold more any longer", up(70, "h").instance("n2", func(in *instance) { in.Streaming = false }).switching(nil), "back-switchover", ""},
		{"another has not been heard yet", up(70, "h").unheard("n3"), "", "comparing"},
		{"but it was chosen a moment ago, by what those hold that answer", func() *sit {
			x := up(70, "g").silent("n3", time.Second)
			x.s.Primary.History, x.s.Primary.Since = "", t0.Add(-time.Second)
			return x.instance("n2", func(in *instance) { in.History = "g" })
		}(), promoted, ""},
		{"unless one that has just gone silent had more", func() *sit {
			x := has(has(up(70, "g"), "n2", "g", 70), "n3", "g", 71).silent("n3", time.Second)
			x.s.Primary.History, x.s.Primary.Since = "", t0.Add(-time.Second)
			return x
		}(), "", "comparing"},
		{"and need not be, as it was only fenced and ran on", up(70, "h").unheard("n3").instance("n1", fencedOnly), "unfence n1 epoch 3", ""},
		{"for long", func() *sit { x := up(70, "h").unheard("n3"); x.v.Since = t0.Add(-5 * time.Second); return x }(), promoted, ""},
		{"another does not answer just now", up(70, "h").silent("n3", time.Second), "", "comparing"},
		{"another's database is about to start", up(70, "h").stopped("n3").down("n3", time.Second), "start n3", "comparing"},
		{"it does not for long", up(70, "h").stopped("n3").down("n3", 5*time.Second), promoted + "; start n3", ""},
		{"a replica that was disconnected for long has just stopped", up(70, "h").stopped("n3").down("n3", time.Minute).
			view("n3", func(v *ferryman.NodeView) { v.StoppedAt = t0.Add(-time.Second) }), "start n3", "comparing"},
		{"another loads its data", up(70, "h").instance("n3", loads).down("n3", time.Second), "", "comparing"},
		{"it loads them itself", up(70, "h").instance("n1", loads), "", "working"},
		{"others may hold what was acknowledged", sync(has(up(70, "h"), "n2", "h", 71).silent("n3", time.Minute/2), 1), "", "primary-behind"},
		{"enough of them have said it", sync(has(up(70, "h"), "n2", "h", 71).silent("n3", time.Minute/2), 2), "begin-switchover n2", ""},
	})
}

func TestPrimaryRejectsWrites(t *testing.T) {
	t.Parallel()
	full := func(x *sit) *sit {
		return x.instance("n1", func(in *instance) { in.Healthy, in.Refuses = false, "its disk is full" })
	}
	try(t, []row{
		{"for two leases", full(watched(3)).down("n1", 10*time.Second), "begin-switchover n3", ""},
		{"for less", full(watched(3)).down("n1", 10*time.Second-1), "", "refuses-writes"},
		{"in manual mode", full(calm(3)).down("n1", time.Hour), "", "refuses-writes"},
		{"and so would another", full(watched(3)).down("n1", time.Hour).instance("n3", func(in *instance) { in.Refuses = "its disk is full" }).
			view("n3", func(v *ferryman.NodeView) { v.HealthySince = time.Time{} }), "begin-switchover n2", ""},
		{"and all would", full(watched(3)).down("n1", time.Hour).member("n2", maintenance(time.Hour)).member("n3", maintenance(time.Hour)), "", "refuses-writes"},
		{"and could not hand over a moment ago", full(watched(3)).down("n1", time.Hour).failed(ferryman.OpFence, "n1", nil), "", "refuses-writes"},
	})
}

// Promoting a node that lacks writes which the primary was seen to make is reported as data loss.
func TestFailoverReportsDataLoss(t *testing.T) {
	t.Parallel()
	for _, tt := range []struct {
		wrote ferryman.Written
		want  string
	}{
		{ferryman.Written{Epoch: 3, History: "h", Position: 75, At: t0}, "5 positions that n1 wrote after position 70 of history h (last seen at 12:00:00 UTC) are MISSING"},
		{ferryman.Written{Epoch: 3, History: "i", Position: 75, At: t0}, "the writes that n1 made up to position 75 of history i (last seen at 12:00:00 UTC) are MISSING"},
		{ferryman.Written{Epoch: 3, History: "h", Position: 70, At: t0}, ""},
		{ferryman.Written{Epoch: 2, History: "h", Position: 75, At: t0}, "the last writes of n1 may be MISSING"},
		{ferryman.Written{}, "the amount is unknown because the current Raft leader, elected at 11:00:00 UTC"},
	} {
		x := safe(3).says("n2", "h", 70).says("n3", "h", 70)
		x.v.Written = tt.wrote
		d := plan.Next(x.s, x.v, t0)
		if len(d.Moves) != 1 || d.Moves[0].Kind != ferryman.MovePrimary || d.Moves[0].Lost != (tt.want != "") || !strings.Contains(d.Moves[0].Reason, tt.want) {
			t.Errorf("wrote %+v: moves %+v, want %q", tt.wrote, d.Moves, tt.want)
		}
	}
}

// A leader that never saw the primary write reports a possible loss unless the answers rule it out.
func TestUnobservedWritesAreReportedAsPossibleLoss(t *testing.T) {
	t.Parallel()
	asked := func(sync int, by, to string) *sit {
		x := safe(3)
		x.s.Primary.SyncReplicas, x.s.Failover.By, x.s.Failover.To = sync, by, ferryman.NodeID(to)
		return x
	}
	back := func() *sit { return fencedNow(watched(3).failing(nil)) }
	proof := func(st *step) { st.Args = ferryman.Args{Position: 70, History: "h"} }
	fenced := func(x *sit) *sit {
		return x.switching(nil).did(ferryman.OpFence, "n1", func(st *step) { st.Outcome.Result = ferryman.Result{Position: 70, History: "h"} }).did(ferryman.OpVerify, "n2", proof)
	}
	for name, tt := range map[string]struct {
		x    *sit
		lost bool
	}{
		"replication is asynchronous":                    {asked(0, "", "").says("n2", "h", 70).says("n3", "h", 70), true},
		"each write is on one more, and both answer":     {asked(1, "", "").says("n2", "h", 70).says("n3", "h", 70), false},
		"a person takes the only one that answers":       {asked(1, "anna", "").silent("n3", time.Minute).says("n2", "h", 70), true},
		"a person takes the one that holds less":         {asked(1, "anna", "n3").says("n2", "h", 71).says("n3", "h", 70), true},
		"the old primary answers and holds no more":      {back().says("n1", "h", 70).says("n2", "h", 70).says("n3", "h", 70), false},
		"the old primary answers, and lost what it held": {back().says("n1", "", 0).says("n2", "h", 70).says("n3", "h", 70), true},
		"a switchover proved it":                         {fenced(calm(3)), false},
		"it was started, and came up with less":          {fenced(calm(3).did(ferryman.OpStart, "n1", nil)), true},
	} {
		tt.x.v.Written = ferryman.Written{}
		d := plan.Next(tt.x.s, tt.x.v, t0)
		if len(d.Moves) == 0 || d.Moves[0].Kind != ferryman.MovePrimary || d.Moves[0].Lost != tt.lost || strings.Contains(d.Moves[0].Reason, "the last writes of n1 may be MISSING") != tt.lost {
			t.Errorf("%s: moves %+v, lost is to be %t; %s", name, d.Moves, tt.lost, waits(d))
		}
	}
}

func empty(x *sit, name string) *sit {
	return x.instance(name, func(in *instance) { in.Writable, in.Initialised, in.History, in.Position = false, false, "", 0 })
}

func TestSwitchover(t *testing.T) {
	t.Parallel()
	position := func(st *step) { st.Outcome.Result = ferryman.Result{Position: 71, History: "h"} }
	proof := func(st *step) { st.Args = ferryman.Args{Position: 71, History: "h"} }
	fenced := func(x *sit) *sit {
		return x.did(ferryman.OpFence, "n1", position).instance("n1", func(in *instance) { in.Writable, in.Fenced = false, true })
	}
	verified := func(x *sit) *sit { return fenced(x).did(ferryman.OpVerify, "n2", proof) }
	loads := func(in *instance) {
		in.Healthy, in.History, in.Position, in.Work = false, "", 0, &ferryman.Work{What: "replays its log"}
	}
	committed := func(x *sit) *sit {
		verified(x)
		x.s.Switchover.Committed, x.s.Primary.Node, x.s.Primary.Epoch = true, "n2", 4
		return x
	}
	promoted := func(x *sit) *sit {
		return committed(x).did(ferryman.OpPromote, "n2", nil).instance("n2", func(in *instance) {
			in.Writable, in.Role, in.Following, in.Streaming, in.Epoch = true, ferryman.RolePrimary, "", false, 4
		})
	}
	begun := func() *sit { return calm(3).switching(nil) }
	long := func() *sit {
		return calm(3).switching(func(sw *switchover) { sw.Began = t0.Add(-10 * time.Minute) })
	}
	back := func() *sit { return calm(3).switching(func(sw *switchover) { sw.Back = "it was too slow" }) }
	newLeader := func(x *sit) *sit { x.v.Since = t0.Add(-time.Second); return x }
	keyed := func(x *sit) *sit { x.s.Format = ferryman.FormatKeys; return x }
	frozen := func(x *sit) *sit { x.s.Frozen = &ferryman.Hold{By: "a person"}; return x }
	paused := func(x *sit) *sit { x.s.Paused = &ferryman.Hold{By: "a person"}; return x }
	wrote := func(x *sit, position uint64) *sit {
		x.v.Written = ferryman.Written{Epoch: 3, History: "h", Position: position, At: t0}
		return x
	}
	past := func(x *sit) *sit {
		for i := range x.s.Ledger {
			x.s.Ledger[i].Since = t0.Add(-time.Minute)
		}
		return x
	}

	t.Run("forward", func(t *testing.T) {
		t.Parallel()
		try(t, []row{
			{"first the old primary is fenced", begun().checked(), "fence n1 epoch 3", ""},
			{"a primary that restarted without data has no position", func() *sit {
				x := empty(calm(3), "n1").did(ferryman.OpStart, "n1", nil).switching(nil).did(ferryman.OpFence, "n1", nil)
				x.s.Format = ferryman.FormatControls
				return x.instance("n1", func(in *instance) { in.Writable, in.Fenced = false, true })
			}(), "verify n2 h:70", ""},
			{"the fence runs", begun().open(ferryman.OpFence, "n1", nil), "", "step"},
			{"the successor is asked beforehand", keyed(begun().open(ferryman.OpFence, "n1", nil)), "verify n2 :0", "step"},
			{"once", keyed(begun().open(ferryman.OpFence, "n1", nil).open(ferryman.OpVerify, "n2", nil)), "", "step"},
			{"then the successor proves that it has everything", fenced(begun()), "verify n2 h:71", ""},
			{"the proof runs", fenced(begun()).open(ferryman.OpVerify, "n2", proof), "", "step"},
			{"then the epoch is committed", wrote(verified(begun()), 71), "primary n2 epoch 4", ""},
			{"unless another holds more than the old primary came up with", verified(begun()).instance("n3", func(in *instance) { in.Position = 72 }), "back-switchover", ""},
			{"a proof of another position is none", fenced(begun()).did(ferryman.OpVerify, "n2", func(st *step) { st.Args = ferryman.Args{Position: 70, History: "h"} }),
				"back-switchover", ""},
			{"then the successor is promoted", committed(begun()), "promote n2 epoch 4", "no-primary"},
			{"others follow when it accepts writes", promoted(begun()), "end-switchover; follow n1 epoch 4 from n2:5000; follow n3 epoch 4 from n2:5000", ""},
			{"after the commit it only goes forward, whatever it takes", past(committed(long())), "promote n2 epoch 4", ""},
			{"a successor whose lease ran out meanwhile is freed of the fence", committed(begun()).instance("n2", func(in *instance) { in.Fenced, in.Epoch = true, 4 }), "unfence n2 epoch 4", ""},
			{"a successor that came up without its data gives way again", committed(begun()).instance("n2", func(in *instance) { in.Initialised = false }), "end-switchover", ""},
			{"but not one that proved to have everything, and was seen before", committed(verified(begun())).instance("n2", func(in *instance) { in.Position = 69 }), "promote n2 epoch 4", ""},
			{"a successor that replays its log is promoted", committed(begun()).instance("n2", loads).silent("n1", 9*time.Second).silent("n3", 9*time.Second), "promote n2 epoch 4", ""},
			{"unless it has restarted", committed(begun()).did(ferryman.OpStart, "n2", nil).instance("n2", loads), "", "working"},
			{"a candidate whose agent is stopping is given up", begun().member("n2", maintenance(time.Hour)), "back-switchover", ""},
			{"after the commit a lost successor is waited for", committed(begun()).silent("n2", time.Hour), "promote n2 epoch 4", "primary-lost"},
			{"after the commit a failed promotion is tried again",
				committed(begun()).failed(ferryman.OpPromote, "n2", ago(2*time.Second)), "promote n2 epoch 4", ""},
			{"not at once", committed(begun()).failed(ferryman.OpPromote, "n2", nil), "", "backoff"},
			{"a freeze does not stop it", frozen(fenced(begun())), "verify n2 h:71", ""},
			{"but everything else", frozen(calm(3).upgrade().preflighted(ferryman.Result{}).switching(nil).open(ferryman.OpFence, "n1", nil).document(nodes(5))), "", "frozen"},
			{"it brings up the database that it needs", frozen(committed(begun()).stopped("n2")), "start n2", "frozen primary-down"},
			{"a pause does not stop it", paused(fenced(begun())), "verify n2 h:71", ""},
			{"the old primary is not fenced once more for an old report",
				committed(begun()).instance("n1", func(in *instance) { in.Writable = true }), "promote n2 epoch 4", ""},
		})
	})
	t.Run("back", func(t *testing.T) {
		t.Parallel()
		try(t, []row{
			{"it waits for a successor that does not stream", begun().instance("n2", func(in *instance) { in.Streaming = false }), "", "switchover-candidate"},
			{"or streams from another", begun().instance("n2", func(in *instance) { in.Following = "n3:5000" }), "follow n2 epoch 3 from n1:5000", "switchover-candidate"},
			{"the successor leaves", begun().member("n2", leaving).document(nodes(2)), "back-switchover; stop n2", ""},
			{"but not one that hands over what the old primary lacks", begun().instance("n1", func(in *instance) { in.Writable, in.Position = false, 60 }).member("n2", leaving).document(nodes(2)),
				"fence n1 epoch 3", "leave"},
			{"the successor is gone", func() *sit { x := begun(); x.s.Switchover.To = "n9"; return x }(), "back-switchover", ""},
			{"the old primary does not answer", begun().silent("n1", time.Second), "back-switchover", ""},
			{"the fence failed", begun().failed(ferryman.OpFence, "n1", nil), "back-switchover", ""},
			{"the proof failed", fenced(begun()).failed(ferryman.OpVerify, "n2", proof), "back-switchover", ""},
			{"the old primary was seen to write more than its fence says", wrote(verified(begun()), 72), "back-switchover", ""},
			{"switchoverTimeout", long(), "back-switchover", ""},
			{"switchoverTimeout is the leader's own", newLeader(long().checked()), "fence n1 epoch 3", ""},
			{"writeBudget before the fence ended", begun().open(ferryman.OpFence, "n1", ago(5*time.Second)), "back-switchover", ""},
			{"writeBudget before the proof", past(fenced(begun())), "back-switchover", ""},
			{"writeBudget is the leader's own", newLeader(past(fenced(begun()))), "verify n2 h:71", ""},
			{"back before anything happened", back(), "end-switchover", ""},
			{"back while the fence runs", back().open(ferryman.OpFence, "n1", nil), "", "step"},
			{"back takes the fence away", fenced(back()), "unfence n1 epoch 3", ""},
			{"back after a fence that may have worked", back().failed(ferryman.OpFence, "n1", nil), "unfence n1 epoch 3", ""},
			{"back waits for a primary that does not answer", fenced(back()).silent("n1", time.Second), "", "unreachable"},
			{"back ends when the fence is away", fenced(back()).did(ferryman.OpUnfence, "n1", nil), "end-switchover", ""},
			{"back ends when the primary crashes after its restart", fenced(back()).did(ferryman.OpStart, "n1", nil).stopped("n1"), "end-switchover; start n1", ""},
			{"back ends when the primary hangs", fenced(back()).failed(ferryman.OpUnfence, "n1", nil).instance("n1", func(in *instance) { in.Running = false }), "end-switchover", ""},
			{"a primary that restarted with less is replaced after an aborted attempt",
				wrote(verified(calm(3).did(ferryman.OpStart, "n1", nil).did(ferryman.OpUnfence, "n1", nil).switching(nil)), 72), "primary n2 lost epoch 4", ""},
			{"back never promotes the successor", verified(back()), "unfence n1 epoch 3", ""},
		})
	})
	t.Run("one at a time", func(t *testing.T) {
		t.Parallel()
		try(t, []row{
			{"a primary that leaves asks for one", calm(3).member("n1", leaving).document(nodes(2)), "begin-switchover n2", ""},
			{"a primary that leaves waits for the one that runs", fenced(begun()).member("n1", leaving).document(nodes(2)), "verify n2 h:71", ""},
			{"so does a primary that is carried",
				fenced(calm(3).upgrade().preflighted(ferryman.Result{}).carrying(ferryman.PartDatabase, "n1").switching(nil)), "verify n2 h:71", "switchover"},
		})
	})
}

func inEpoch3(st *ferryman.Step) { st.Args.Epoch = 3 }

func TestRestartedPrimaryWaitsOnlyForAnUpdateThatRuns(t *testing.T) {
	t.Parallel()
	for _, test := range []struct {
		name  string
		hold  func(*sit)
		waits bool
	}{
		{"running", func(*sit) {}, true},
		{"frozen", func(x *sit) { x.s.Frozen = &ferryman.Hold{By: "root", At: t0} }, false},
		{"halted", func(x *sit) {
			x.database(func(p *ferryman.PartProgress) { p.Status = ferryman.PartHalted })
		}, false},
	} {
		x := calm(3).upgrade().carrying(ferryman.PartDatabase, "n3").did(ferryman.OpStart, "n1", nil).
			instance("n1", func(in *instance) { in.Writable = false }).
			service("n3", func(s *ferryman.ServiceStatus) {
				s.Traits.TellsDown, s.Unit.Active = true, false
				s.Instance = instance{Initialised: true, History: "h", Position: 75}
			}).down("n3", time.Minute)
		x.s.Format = ferryman.FormatControls
		test.hold(x)
		next := plan.Next(x.s, x.v, t0)
		promoted := slices.ContainsFunc(next.Steps, func(st step) bool { return st.Op == ferryman.OpPromote })
		explained := slices.ContainsFunc(next.Waits, func(w ferryman.Wait) bool {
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

func TestRestartedPrimaryYieldsOnFinalPositions(t *testing.T) {
	t.Parallel()
	restarted := func(d time.Duration) *sit {
		return calm(3).did(ferryman.OpStart, "n1", ago(d)).
			instance("n1", func(in *instance) { in.Writable, in.Position = false, 10 }).
			instance("n2", func(in *instance) { in.Streaming, in.Position = false, 71 })
	}
	final := func(in *instance) { in.Streaming, in.Position = false, 72 }
	try(t, []row{
		{"a report from before the crash is not trusted", restarted(0), "", "comparing"},
		{"the next one decides", restarted(0).instance("n3", final), "begin-switchover n3", ""},
		{"a replica that keeps streaming is not waited for", restarted(3 * time.Second), "begin-switchover n2", ""},
	})
}
