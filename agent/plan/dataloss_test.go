package plan_test

import (
	"strings"
	"testing"
	"time"

	"ferryman/agent/plan"
	"ferryman/model"
)

// TestDataLossIsReportedOnce checks that each loss of acknowledged writes causes one event, which
// names the node, the positions and the time.
func TestDataLossIsReportedOnce(t *testing.T) {
	t.Parallel()
	// n1 restarted at position 70 of history h, and was promoted onto history i.
	revived := func() *sit {
		x := calm(3).did(model.OpPromote, "n1", func(st *step) {
			st.Args, st.Since = model.Args{Epoch: 3, History: "h", Position: 70}, t0
			st.Outcome.Result = model.Result{History: "i", Position: 70}
		})
		x.s.Primary.Before, x.s.Primary.History = "h", "i"
		for _, n := range []string{"n1", "n2", "n3"} {
			x.instance(n, func(in *instance) { in.History = "i" })
		}
		return x
	}
	has := func(history string, position uint64) *sit {
		return revived().instance("n3", func(in *instance) { in.History, in.Position = history, position })
	}
	comesUp := func(history string, position, wrote uint64) *sit {
		x := calm(3).instance("n1", func(in *instance) { in.Writable, in.History, in.Position = false, history, position })
		x.v.Written = model.Written{Epoch: 3, History: "h", Position: wrote, At: t0}
		return x
	}
	told := func(x *sit, text string) *sit {
		x.s.Events = append(x.s.Events, model.Event{Kind: "data", Node: "n3", Bad: true, Text: text})
		return x
	}
	empties := func(in *instance) { *in = instance{Running: true} }
	more := "n3 had reached position 75 of history h, but the primary n1 continued from position 70 of history h"
	for name, tt := range map[string]struct {
		x          *sit
		node, want string
	}{
		"only an earlier leader saw the lost writes": {func() *sit {
			x := comesUp("h", 71, 75)
			x.s.Head, x.v.Written = x.v.Written, model.Written{}
			return x
		}(), "n1", "is resuming writes from position 71 of history h, but had reached position 75"},
		"a returning replica is ahead of the promotion point": {has("h", 75), "n3", more + " (time: 12:00:00 UTC); the writes in between may be MISSING"},
		"a replica was ahead before it resynchronized":        {has("i", 71).instance("n3", func(in *instance) { in.Before = &model.Place{History: "h", Position: 75} }), "n3", more},
		"the switchover candidate was ahead before it resynchronized": {has("i", 71).instance("n3", func(in *instance) { in.Before = &model.Place{History: "h", Position: 75} }).
			instance("n1", func(in *instance) { in.Writable = false }).switching(func(sw *switchover) { sw.To = "n3" }), "n3", more},
		"no loss if a resynchronized replica was at the promotion point":  {has("i", 71).instance("n3", func(in *instance) { in.Before = &model.Place{History: "h", Position: 70} }), "", ""},
		"an unreachable replica is ahead when the primary resumes writes": {comesUp("h", 70, 70).instance("n3", func(in *instance) { in.Position = 75 }).silent("n3", time.Minute/2), "n3", more},
		"a loss on a node in maintenance is recorded on the primary":      {has("h", 75).member("n3", maintenance(time.Hour)), "n1", more},
		"a replica's loss that an older agent reported is not repeated": {told(has("h", 75), "n3 held 75 of history h, and n1 went on from 70 of history h at 11:00:00 UTC: "+
			"what came after that may be MISSING; where the agent has a copy take its place on n3, an event says where it was set aside"), "", ""},
		"the primary's loss that an older agent reported is not repeated": {told(comesUp("h", 71, 75), "n1 accepts writes again with 71 of history h for certain, "+
			"and was seen to have written up to 75 of history h at 12:00:00 UTC: what came after the former may be MISSING"), "", ""},
		"an unknown history that an older agent reported is not repeated": {told(has("x", 9).instance("n3", func(in *instance) { in.Diverged = true }),
			"n3 holds history x, which no primary is known to have begun, up to position 8: what is in it may be MISSING; "+
				"where a copy takes its place it is set aside there"), "", ""},
		"the primary was promoted from a history older than the replica's": {func() *sit {
			x := has("h", 5)
			x.s.Steps[0].Args.History, x.s.Histories = "g", []string{"g"}
			return x
		}(), "n3", "n3 had reached position 5 of history h, but the primary n1 continued from position 70 of history g"},
		"a failed promotion was followed by one that kept the history": {func() *sit {
			x := has("h", 75).did(model.OpPromote, "n1", func(st *step) { st.Outcome.Result.History = "h" })
			x.s.Steps[0].Outcome = &model.Outcome{Status: model.StatusFailed}
			return x
		}(), "", ""},
		"a failed promotion may have started the history": {func() *sit {
			x := has("h", 75)
			x.s.Steps[0].Outcome = &model.Outcome{Status: model.StatusFailed}
			return x
		}(), "n3", more},
		"during a pause": {func() *sit {
			x := has("h", 75)
			x.s.Unmanaged = &model.Hold{}
			return x
		}(), "n3", more},
		"no loss if the replica is at the promotion point":                  {has("h", 70), "", ""},
		"no loss if the replica is on the primary's history":                {has("i", 99), "", ""},
		"no loss is reported for a history without a known promotion point": {has("g", 99), "", ""},
		"a replica has diverged onto an unknown history": {has("x", 9).instance("n3", func(in *instance) { in.Diverged = true }), "n3",
			"n3 has data up to position 9 of history x, written by a primary unknown to this cluster"},
		"the primary restarts behind its last observed position": {comesUp("h", 71, 75), "n1",
			"n1 is resuming writes from position 71 of history h, but had reached position 75 of history h (seen at 12:00:00 UTC)"},
		"no loss if the primary restarts on a newer history than last observed": {func() *sit {
			x := comesUp("h", 71, 75)
			x.v.Written.History, x.s.Primary.Before = "g", "g"
			return x
		}(), "", ""},
		"the primary restarts on an older history than last observed": {func() *sit {
			x := comesUp("g", 99, 75)
			x.s.Primary.Before = "g"
			return x.instance("n2", empties).instance("n3", empties)
		}(), "n1",
			"n1 is resuming writes from position 99 of history g, but had reached position 75 of history h"},
		"its promotion has just ended its replication from a node promoted by hand": {
			comesUp("x", 99, 75).open(model.OpPromote, "n1", nil), "", ""},
		"with all of it":                 {comesUp("h", 75, 75), "", ""},
		"with all, as it told in a step": {comesUp("h", 71, 75).did(model.OpPreflight, "n1", func(st *step) { st.Outcome.Result = model.Result{History: "h", Position: 75} }), "", ""},
		"which it told before it was started": {comesUp("h", 71, 75).did(model.OpPreflight, "n1", func(st *step) { st.Outcome.Result = model.Result{History: "h", Position: 75} }).
			primaryStarted(), "n1", "n1 is resuming writes from position 71"},
	} {
		d := plan.Next(tt.x.s, tt.x.v, t0)
		var lost []model.Transition
		for _, m := range d.Transitions {
			if m.Kind == model.TransitionWant {
				lost = append(lost, m)
			}
		}
		switch {
		case tt.want == "" && len(lost) == 0:
		case len(lost) != 1 || tt.want == "" || lost[0].Node != model.NodeID(tt.node) || !lost[0].Lost || lost[0].Want != model.WantActive || !strings.Contains(lost[0].Reason, tt.want):
			t.Errorf("%s: got %+v, want one data loss on %s with %q", name, lost, tt.node, tt.want)
		default:
			// The event suppresses the next report, whether or not the state stores its Loss.
			for _, loss := range []model.Loss{lost[0].Loss, {}} {
				s := tt.x.s
				s.Events = []model.Event{{Kind: "data", Code: model.EventDataLoss, Loss: loss, Text: lost[0].Reason}}
				if again := acts(plan.Next(s, tt.x.v, t0)); strings.Contains(again, "active lost") {
					t.Errorf("%s: reported again after %+v: %s", name, s.Events[0], again)
				}
			}
		}
	}

	d := plan.Next(comesUp("h", 71, 71).s, comesUp("h", 71, 71).v, t0)
	if len(d.Steps) != 1 || d.Steps[0].Args.History != "h" || d.Steps[0].Args.Position != 71 {
		t.Errorf("got steps %+v, want a promotion that records its starting position", d.Steps)
	}
}

// The promotion that replaces a regressed primary records its starting position, because a
// partitioned member may have been ahead of both nodes.
func TestPromotionRecordsItsStartingPosition(t *testing.T) {
	t.Parallel()
	for name, tt := range map[string]struct {
		since model.Op // what n1 did last
		want  model.Place
	}{
		"the position is recorded if the old primary had restarted":               {model.OpStart, model.Place{History: "h", Position: 70}},
		"no position is recorded if the old primary was promoted after its start": {model.OpPromote, model.Place{}},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			x := calm(3).did(model.OpStart, "n1", nil).did(tt.since, "n1", nil).switching(func(sw *switchover) { sw.Committed = true })
			x.s.Primary.Node, x.s.Primary.Epoch = "n2", 4
			d := plan.Next(x.s, x.v, t0)
			if len(d.Steps) != 1 || d.Steps[0].Op != model.OpPromote || d.Steps[0].Args.History != tt.want.History || d.Steps[0].Args.Position != tt.want.Position {
				t.Errorf("got %+v, want a promotion from %+v", d.Steps, tt.want)
			}
		})
	}
}

// With required durability, what the old primary wrote last was not acknowledged.
func TestUnacknowledgedWritesAreNotReportedAsDataLoss(t *testing.T) {
	t.Parallel()
	failed := func(d model.Durability) *sit {
		x := safe(3).document(func(doc *model.Document) { doc.Database.Durability = d })
		x.s.Primary.SyncReplicas = 1
		x.v.Written = model.Written{Epoch: 3, History: "h", Position: 75, Previous: 70, At: t0.Add(-time.Minute)}
		return x.service("n2", func(s *model.ServiceStatus) { s.Traits.Ops = []model.Op{model.OpSync} })
	}
	both := func(x *sit) *sit { return x.says("n2", "h", 70).says("n3", "h", 70) }
	forced, regressed := failed(model.DurabilityRequired), failed(model.DurabilityRequired)
	forced.s.Failover.By = "anna"
	regressed.s.Written = model.Written{Epoch: 3, History: "h", Position: 72}
	// n3 is no longer a member, so the answer of n2 is enough for the failover.
	without := func(givenUp time.Duration) *sit {
		x := failed(model.DurabilityRequired).says("n2", "h", 70)
		delete(x.s.Members, "n3")
		x.s.Events = append(x.s.Events, model.Event{Code: model.EventMemberLeaving, Node: "n3", Bad: true, Time: t0.Add(-givenUp)})
		return x
	}
	recovered := without(time.Hour).restartedByItself("n2").member("n1", func(m *model.Member) { m.Want, m.Lost = model.WantLeaving, true })
	recovered.s.Recovered, recovered.v.Written = &model.Recovery{Node: "n2"}, model.Written{}
	for name, tt := range map[string]struct {
		x    *sit
		lost bool
	}{
		"no loss if a replica was given up while the primary was running":      {without(time.Hour), false},
		"a loss is reported if a replica was given up afterwards":              {without(time.Second), true},
		"a loss is reported after a recovery without the primary":              {recovered, true},
		"no loss if both replicas answer":                                      {both(failed(model.DurabilityRequired)), false},
		"a loss is reported if durability is only preferred":                   {both(failed(model.DurabilityPreferred)), true},
		"a loss is reported if a forced failover skips a replica":              {forced.silent("n3", time.Minute).says("n2", "h", 70), true},
		"a loss is reported if a replica has lost its disk":                    {empty(failed(model.DurabilityRequired), "n3").says("n2", "h", 70).says("n3", "", 0, "it has no data"), true},
		"a loss is reported if a replica has restarted":                        {both(failed(model.DurabilityRequired).restartedByItself("n3")), true},
		"a loss is reported if the replicas are behind the committed position": {both(regressed), true},
	} {
		d := plan.Next(tt.x.s, tt.x.v, t0)
		if len(d.Transitions) == 0 || d.Transitions[0].Kind != model.TransitionPrimary || d.Transitions[0].Lost != tt.lost {
			t.Errorf("%s: got moves %+v, want Lost = %t; waits %s", name, d.Transitions, tt.lost, waits(d))
			continue
		}

		// Later, the old primary returns with its last writes. Here it is n3.
		x := calm(3).did(model.OpPromote, "n1", func(st *step) {
			st.Args = model.Args{Epoch: 3, History: "h", Position: 70}
			st.Outcome.Result = model.Result{History: "i", Position: 70}
		}).instance("n1", func(in *instance) { in.History = "i" }).instance("n3", func(in *instance) { in.Position = 75 })
		x.s.Primary.Before, x.s.Primary.History = "h", "i"
		x.s.Events = []model.Event{{Code: model.EventPrimaryChosen, Epoch: 3, Text: d.Transitions[0].Reason}}
		if got := acts(plan.Next(x.s, x.v, t0)); strings.Contains(got, "active lost") != tt.lost {
			t.Errorf("%s: after the old primary's return, got %q, want a loss = %t", name, got, tt.lost)
		}
	}
}

// The hosts were stopped one by one. n2 was stopped first, so it is behind, and it returns first.
func TestFailoverAfterRestartOfAllHosts(t *testing.T) {
	t.Parallel()
	// answered is a failover that began when this leader was elected, d ago. Only n2 has answered.
	answered := func(x *sit, d time.Duration) *sit {
		x.neverReported("n1").stopped("n3")
		x.v.Written, x.v.Since, x.s.Failover.Began = model.Written{}, t0.Add(-d), t0.Add(-d)
		return x.says("n2", "h", 70)
	}
	booted := func(d time.Duration) *sit { return answered(safe(3).restartedByItself("n2"), d) }
	beganAt := func(x *sit, at time.Time) *sit { x.s.Failover.Began = at; return x }
	source := func(x *sit, address *string) *sit {
		return x.service("n2", func(s *model.ServiceStatus) { s.StreamedFrom = address })
	}
	forced, watched := booted(0), booted(0)
	forced.s.Failover.By = "anna"
	watched.v.Written = model.Written{Epoch: 3, History: "h", Position: 70, At: t0}
	for name, tt := range map[string]struct {
		x     *sit
		waits bool
	}{
		"waits for the other nodes during the first 30s":              {booted(29 * time.Second), true},
		"waits even if only the old primary is missing":               {booted(0).says("n3", "h", 70), true},
		"proceeds after 30s":                                          {booted(30 * time.Second), false},
		"proceeds if an operator requested the failover":              {forced, false},
		"proceeds if the leader has seen the last writes":             {watched, false},
		"proceeds if the replica has kept running":                    {answered(safe(3), 0), false},
		"waits if an earlier leader started the replica":              {booted(0).did(model.OpStart, "n2", ago(time.Minute)), true},
		"waits if the replica booted long before the other nodes":     {booted(0).processStarted("n2", 30*time.Minute), true},
		"waits if the replica has streamed only from another replica": {source(booted(0), new("n3:5000")), true},
		"waits although an earlier leader's clock was behind":         {beganAt(booted(0), t0.Add(-time.Hour)), true},
		"proceeds although an earlier leader's clock was ahead":       {beganAt(booted(30*time.Second), t0.Add(time.Hour)), false},
		"waits if the agent reports no replication source":            {source(booted(0), nil), true},
	} {
		d := plan.Next(tt.x.s, tt.x.v, t0)
		if promotes := len(d.Transitions) > 0 && d.Transitions[0].Kind == model.TransitionPrimary; promotes == tt.waits {
			t.Errorf("%s: got moves %+v and waits %s, want waiting = %t", name, d.Transitions, waits(d), tt.waits)
		}
	}
}

// A restart outside Ferryman invalidates the results of earlier steps, as a restart by Ferryman
// does.
func TestExternalRestartInvalidatesStepResults(t *testing.T) {
	t.Parallel()
	at := func(x *sit, name string, position uint64) *sit {
		return x.instance(name, func(in *instance) {
			in.Role, in.Writable, in.Streaming, in.Position = model.RoleReplica, false, false, position
		})
	}
	surveyed := func() *sit { return at(safe(3).says("n2", "h", 75).says("n3", "h", 70), "n2", 60) }
	verified := func() *sit {
		x := calm(3).did(model.OpVerify, "n1", func(st *step) { st.Args.History, st.Args.Position = "h", 70 })
		return at(at(at(x, "n1", 60), "n2", 70), "n3", 60)
	}
	chosen := func() *sit {
		x := at(calm(3).says("n1", "h", 70), "n1", 70).silent("n2", time.Second)
		x.s.Primary.History, x.s.Primary.Since = "", t0
		return x
	}
	try(t, []row{
		{"a survey answer overrides an older status report", surveyed().processStarted("n2", 2*time.Hour), "primary n2 lost epoch 4", ""},
		{"a replica that restarted after its answer is surveyed again", surveyed().restartedByItself("n2"), "preflight n2 alone", ""},
		{"a verified position overrides an older status report", verified().processStarted("n1", 2*time.Hour), "promote n1 epoch 3", ""},
		{"a restart of the primary invalidates its verified position", verified().restartedByItself("n1"), "begin-switchover n2", ""},
		{"an elected primary is not compared with the replicas again", chosen().processStarted("n1", 2*time.Hour), "promote n1 epoch 3", ""},
		{"an elected primary that restarted is compared with the replicas again", chosen().restartedByItself("n1"), "", "comparing"},
	})
}

// An operator may be wrong about the old primary. A replica that keeps receiving its writes after
// the survey also confirms them, so they are acknowledged.
func TestWritesOfAPrimaryThatWasDeclaredDeadAreReported(t *testing.T) {
	t.Parallel()
	for name, tt := range map[string]struct {
		dead         bool
		surveyedIn   uint64 // the epoch of the failover in which n3 answered
		answer, held uint64
		lost         bool
	}{
		"a replica has advanced since its answer":             {true, 3, 70, 75, true},
		"no loss if the new primary has what it received":     {true, 3, 65, 70, false},
		"no loss if it did not answer, like the old primary":  {true, 2, 70, 75, false},
		"no loss if the old primary was proven to be stopped": {false, 3, 70, 75, false},
	} {
		failing := sync(safe(3), 1).document(func(doc *model.Document) { doc.Database.Durability = model.DurabilityRequired }).
			service("n2", func(s *model.ServiceStatus) { s.Traits.Ops = []model.Op{model.OpSync} }).
			says("n2", "h", 70).says("n3", "h", 70)
		failing.s.Failover.By, failing.s.Failover.Dead = "anna", tt.dead
		d := plan.Next(failing.s, failing.v, t0)
		if len(d.Transitions) == 0 || d.Transitions[0].Kind != model.TransitionPrimary || d.Transitions[0].Lost {
			t.Fatalf("%s: got moves %+v, want a new primary without a loss; waits %s", name, d.Transitions, waits(d))
		}
		if strings.Contains(d.Transitions[0].Reason, "if the old primary is really down") != tt.dead {
			t.Errorf("%s: the event says %q", name, d.Transitions[0].Reason)
		}

		x := calm(3).did(model.OpPreflight, "n3", func(st *step) {
			st.Args = model.Args{Epoch: tt.surveyedIn, Alone: true}
			st.Outcome.Result = model.Result{History: "h", Position: tt.answer}
		}).did(model.OpPromote, "n1", func(st *step) {
			st.Args = model.Args{Epoch: 3, History: "h", Position: 70}
			st.Outcome.Result = model.Result{History: "i", Position: 70}
		}).instance("n1", func(in *instance) { in.History = "i" }).instance("n3", func(in *instance) { in.Position = tt.held })
		x.s.Primary.Before, x.s.Primary.History = "h", "i"
		for _, e := range []model.Event{{Kept: d.Transitions[0].Kept}, {Text: d.Transitions[0].Reason}} { // the latter of format 5
			e.Code, e.Epoch = model.EventPrimaryChosen, 3
			x.s.Events = []model.Event{e}
			if got := acts(plan.Next(x.s, x.v, t0)); strings.Contains(got, "active lost") != tt.lost {
				t.Errorf("%s, after %+v: got %q, want a loss = %t", name, e, got, tt.lost)
			}
		}
	}
}

func TestNewNodeNeitherDelaysAFailoverNorCastsDoubtOnIt(t *testing.T) {
	t.Parallel()
	failing := func() *sit {
		return sync(safe(4), 1).document(func(doc *model.Document) { doc.Database.Durability = model.DurabilityRequired }).
			service("n2", func(s *model.ServiceStatus) { s.Traits.Ops = []model.Op{model.OpSync} }).
			instance("n4", func(in *instance) { in.Initialised, in.Streaming, in.History, in.Position = false, false, "", 0 }).
			says("n2", "h", 70).says("n3", "h", 70).member("n4", func(m *model.Member) { m.Joined = t0 })
	}
	x := failing().open(model.OpClone, "n4", nil)
	if d := plan.Next(x.s, x.v, t0); len(d.Cancel) != 1 {
		t.Errorf("got %s, waits %s; want the clone cancelled", acts(d), waits(d))
	}
	for name, tt := range map[string]struct {
		x      *sit
		proven bool
	}{
		"its first clone has failed": {failing().failed(model.OpClone, "n4", nil), true},
		"it has lost its data":       {failing().did(model.OpClone, "n4", nil).failed(model.OpClone, "n4", nil), false},
	} {
		x := tt.x.says("n4", "", 0, "it has no data")
		d := plan.Next(x.s, x.v, t0)
		if len(d.Transitions) == 0 || d.Transitions[0].Kind != model.TransitionPrimary || d.Transitions[0].Kept.Proven() != tt.proven {
			t.Errorf("%s: got %+v, waits %s; want proof = %t", name, d.Transitions, waits(d), tt.proven)
		}
	}
}
