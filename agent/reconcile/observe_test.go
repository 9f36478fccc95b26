package reconcile_test

import (
	"testing"
	"time"

	"ferryman/agent/reconcile"
	"ferryman/model"
)

func TestCaughtUpNeedsTwoReportsUnderThisLeader(t *testing.T) {
	t.Parallel()
	const barrier, term = 100, 7
	good := model.NodeStatus{BootID: "a", Applied: barrier, Term: term, Leader: "n1"}
	with := func(change func(*model.NodeStatus)) model.NodeStatus {
		s := good
		change(&s)
		return s
	}
	missed := model.NodeStatus{BootID: "missed"}
	tests := []struct {
		name    string
		answers []model.NodeStatus
		index   uint64 // known to the leader at each answer
		want    bool
	}{
		{"no report", nil, barrier, false},
		{"one report", []model.NodeStatus{good}, barrier, false},
		{"two reports", []model.NodeStatus{good, good}, barrier, true},
		{"a wiped node that has applied nothing", []model.NodeStatus{
			with(func(s *model.NodeStatus) { s.Applied = 0 }), with(func(s *model.NodeStatus) { s.Applied = 0 })}, barrier, false},
		{"reports from an older term", []model.NodeStatus{
			with(func(s *model.NodeStatus) { s.Term-- }), with(func(s *model.NodeStatus) { s.Term-- })}, barrier, false},
		{"reports that name another leader", []model.NodeStatus{
			with(func(s *model.NodeStatus) { s.Leader = "n2" }), with(func(s *model.NodeStatus) { s.Leader = "n2" })}, barrier, false},
		{"two reports that are not consecutive", []model.NodeStatus{good, with(func(s *model.NodeStatus) { s.Leader = "" }), good}, barrier, false},
		{"a missed report in between", []model.NodeStatus{good, missed, good}, barrier, false},
		{"one report after a restart", []model.NodeStatus{good, good, with(func(s *model.NodeStatus) { s.BootID = "b" })}, barrier, false},
		{"two reports after a restart", []model.NodeStatus{good, good,
			with(func(s *model.NodeStatus) { s.BootID = "b" }), with(func(s *model.NodeStatus) { s.BootID = "b" })}, barrier, true},
		{"reports behind the leader's index", []model.NodeStatus{good, good}, barrier + 20, false},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			t.Parallel()
			var judge reconcile.CaughtUp
			got := false
			for _, a := range test.answers {
				if a.BootID == missed.BootID {
					judge.RecordMissedReport()
					got = false
					continue
				}
				got = judge.RecordReport(a, "n1", test.index, barrier, term)
			}
			if got != test.want {
				t.Errorf("caught up = %v, want %v", got, test.want)
			}
		})
	}
}

func TestHealthySince(t *testing.T) {
	t.Parallel()
	before, now := t0.Add(-time.Hour), t0
	status := func(healthy bool, start string) model.NodeStatus {
		return model.NodeStatus{Services: []model.ServiceStatus{{
			Slot:     "db",
			Instance: model.Instance{Running: true, Healthy: healthy},
			Unit:     model.UnitState{Active: true, StartID: start},
		}}}
	}
	tests := []struct {
		name string
		old  model.NodeView
		next model.NodeStatus
		want time.Time
	}{
		{"becomes healthy", model.NodeView{Status: status(false, "1")}, status(true, "1"), now},
		{"stays healthy", model.NodeView{Status: status(true, "1"), HealthySince: before}, status(true, "1"), before},
		{"becomes unhealthy", model.NodeView{Status: status(true, "1"), HealthySince: before}, status(false, "1"), time.Time{}},
		{"has restarted", model.NodeView{Status: status(true, "1"), HealthySince: before}, status(true, "2"), now},
		{"a witness is always healthy", model.NodeView{}, model.NodeStatus{}, now},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			t.Parallel()
			if got := reconcile.HealthySince(test.old, test.next, now); !got.Equal(test.want) {
				t.Errorf("healthy since %v, want %v", got, test.want)
			}
		})
	}
}

// A crash may fall between two polls, so only the boot ID shows it.
func TestAgentSinceFollowsTheBootID(t *testing.T) {
	t.Parallel()
	var seen model.NodeView
	for i, poll := range []struct {
		bootID string
		want   int // the poll that first saw it
	}{{"a", 0}, {"a", 0}, {"b", 2}, {"b", 2}} {
		at := func(i int) time.Time { return t0.Add(time.Duration(i) * time.Second) }
		seen = reconcile.See(&model.View{}, model.Primary{}, "n1", seen, model.NodeStatus{BootID: poll.bootID}, at(i))
		if !seen.AgentSince.Equal(at(poll.want)) {
			t.Errorf("poll %d: the agent runs since %v, want %v", i, seen.AgentSince, at(poll.want))
		}
	}
}

// Replicas' positions are compared with Written.Previous, an earlier position of the primary. That
// position must be reset when the primary's replicas or synchronous settings change.
func TestPreviousPositionIsResetWhenDurabilityChanges(t *testing.T) {
	t.Parallel()
	type report = model.Instance
	for _, test := range []struct {
		name    string
		reports []report
		want    uint64
	}{
		{"the first report", []report{{Position: 5}}, 0},
		{"writes", []report{{Position: 5}, {Position: 6}, {Position: 7}}, 6},
		{"a repeated report", []report{{Position: 5}, {Position: 6}, {Position: 6}}, 5},
		{"a lower position", []report{{Position: 5}, {Position: 6}, {Position: 4}}, 0},
		{"a new count", []report{{Position: 5}, {Position: 6}, {Position: 6, SyncReplicas: 1}}, 0},
		{"new candidates", []report{{Position: 5}, {Position: 6, SyncOf: []string{"n2"}}}, 0},
		{"a replica disconnects", []report{{Position: 5, Replicas: []string{"n2"}}, {Position: 6}}, 0},
		{"an incomplete report", []report{{Position: 5, Unobservable: "refused"}, {Position: 6}}, 0},
	} {
		primary := model.Primary{Node: "n1", Slot: "db", Epoch: 1}
		var view model.View
		var old model.NodeView
		for _, in := range test.reports {
			in.Running, in.Writable, in.Epoch, in.History = true, true, 1, "h"
			status := model.NodeStatus{Services: []model.ServiceStatus{
				{Slot: "db", Instance: in},
			}}
			reconcile.See(&view, primary, "n1", old, status, time.Time{})
			old = model.NodeView{Reachable: true, Status: status}
		}
		if got := view.Written.Previous; got != test.want {
			t.Errorf("%s: got previous position %d, want %d", test.name, got, test.want)
		}
	}
}
