package plan_test

import (
	"strings"
	"testing"
	"time"

	"ferryman/agent/plan/internal/disruption"
	"ferryman/agent/plan/internal/facts"
	"ferryman/model"
)

// TestBudgetAdmit asks the budget directly, because the rules that use it have gates of their own
// that would hide its mistakes.
func TestBudgetAdmit(t *testing.T) {
	t.Parallel()
	const repair, update, request = disruption.Repair, disruption.Update, disruption.Request
	fencing := func(stops bool) *sit {
		return calm(3).service("n1", func(s *model.ServiceStatus) { s.Traits.FenceStops = stops }).open(model.OpFence, "n3", nil)
	}
	held := calm(3).stopped("n3")
	held.s.Major = &model.MajorUpgrade{Committed: t0, Nodes: map[model.NodeID]model.MajorStage{"n3": ""}}
	synchronous := func(nodes, required int) *sit {
		return calm(nodes).instance("n1", func(in *model.Instance) { in.SyncReplicas = required })
	}
	unobservable := func(in *model.Instance) { in.Unobservable = "login refused" }
	disconnected := func(in *model.Instance) { in.Streaming, in.Healthy = false, false }
	recovering := running(t).instance("n1", func(in *model.Instance) { in.Healthy, in.Work = false, &model.Work{What: "is starting"} }).
		view("n1", func(v *model.NodeView) { v.Moved = t0 })
	singleCopy := running(t)
	singleCopy.s.Topology.Services = singleCopy.s.Topology.Services[1:]
	for _, tt := range []struct {
		name    string
		in      *sit
		node    model.NodeID
		slot    string
		purpose disruption.Purpose
		refusal string // empty if the stop is admitted
	}{
		{"a fence that stops the server counts against the budget", fencing(true), "n2", "db", repair, "maxUnavailable"},
		{"a fence that leaves the server running does not count", fencing(false), "n2", "db", repair, ""},
		{"a drain counts against the budget", calm(3).open(model.OpDrain, "n3", nil), "n2", "db", repair, "maxUnavailable"},
		{"a stop by an earlier leader counts against the budget", calm(3).open(model.OpStop, "n3", nil).neverReported("n3"), "n2", "db", repair, "maxUnavailable"},
		{"a node stopped by a major upgrade counts against the budget", held, "n2", "db", update, "maxUnavailable"},
		{"one timeout does not make a stop free", calm(3).silent("n3", time.Minute).unresponsive("n2", time.Second), "n2", "db", update, "failed to respond"},
		{"nor does it skip the checks of a running server", calm(3).unresponsive("n2", time.Second), "n2", "db", request, "failed to respond"},
		{"a primary that has not come up is free to stop", calm(3).unresponsive("n1", time.Second).
			instance("n1", func(in *model.Instance) { in.Writable = false }), "n1", "db", update, ""},
		{"a hung server is free to stop", calm(3).silent("n3", time.Minute).unresponsive("n2", time.Minute), "n2", "db", update, ""},
		{"so is a hung primary", calm(3).silent("n3", time.Minute).unresponsive("n1", time.Minute), "n1", "db", update, ""},
		{"but not beside a node that Ferryman has stopped", calm(3).open(model.OpStop, "n3", nil).unresponsive("n1", time.Minute), "n1", "db", update, "maxUnavailable"},
		{"except in a rollback", calm(3).upgrade().database(func(pp *model.PartProgress) { pp.Status = model.PartReverting }).
			open(model.OpStop, "n3", nil).unresponsive("n1", time.Minute), "n1", "db", update, ""},
		{"the primary is not stopped if its switchover would block commits", synchronous(2, 1), "n1", "db", request, "commits would block"},
		{"a disconnected replica may stop if commits are already blocked", synchronous(3, 2).instance("n2", disconnected), "n2", "db", request, ""},
		{"no replica stops while the primary's replicas are unknown", synchronous(3, 1).instance("n1", unobservable), "n2", "db", request, "cannot be queried"},

		{"a recovery is not interrupted", recovering, "n1", "data", repair, "is starting"},
		{"one timeout on a host that has been unhealthy is no hang", running(t).unresponsive("n1", time.Hour).
			view("n1", func(v *model.NodeView) { v.TimedOut = t0 }), "n1", "data", update, "failed to respond"},
		{"the only copy of the data is not stopped", singleCopy, "n2", "data", update, "the only copy"},
		{"no service stops while a node group is being added", running(t).open(model.OpAddGroup, "n5", nil), "n6", "sql", update, "being added"},
	} {
		gate := disruption.Preview(facts.New(tt.in.s, tt.in.v, t0), disruption.Action{Node: tt.node, Slot: tt.slot, Purpose: tt.purpose})
		if gate.Open() != (tt.refusal == "") || !strings.Contains(gate.Reason, tt.refusal) {
			t.Errorf("%s: got %q, want %q", tt.name, gate.Reason, tt.refusal)
		}
	}
}

func TestStalledSwitchoverDoesNotBlameTheRelease(t *testing.T) {
	t.Parallel()
	x := calm(3).upgrade().runs("n2", "2").runs("n3", "2").updating(model.PartDatabase, "n1").
		database(func(pp *model.PartProgress) { pp.Progress = t0.Add(-time.Hour) })
	update := x.s.Rollout.Updates["n1"]
	update.Began = t0.Add(-time.Hour)
	x.s.Rollout.Updates["n1"] = update
	try(t, []row{{"the primary has not been stopped", x, "part database halted", ""}})
}

// A lower durability would not admit the update, because maxUnavailable holds it too.
func TestUpdateThatWouldBlockCommitsAdvisesRecoveryOfTheAbsentReplica(t *testing.T) {
	t.Parallel()
	x := calm(3).instance("n1", func(in *model.Instance) { in.SyncReplicas = 1 }).silent("n3", time.Minute)
	gate := disruption.Preview(facts.New(x.s, x.v, t0), disruption.Action{Node: "n2", Slot: "db", Purpose: disruption.Update})
	got := gate.Reason
	if !strings.Contains(got, "commits would block") || !strings.Contains(got, "bring n3 back") || strings.Contains(got, "durability") {
		t.Errorf("got %q, want only the advice to recover n3", got)
	}
}
