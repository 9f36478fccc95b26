package reconcile

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"ferryman/agent/state"
	"ferryman/model"
)

func TestOutageStartTimeSurvivesALeaderChange(t *testing.T) {
	t.Parallel()
	began := time.Date(2026, 1, 1, 12, 0, 0, 0, time.UTC)
	s := model.State{Cluster: "c", Format: state.Format,
		Primary:  model.Primary{Node: "n1", Epoch: 1},
		Complete: map[model.Part]model.Goal{model.PartDatabase: {}}}
	view := func(up bool) model.View {
		svc := model.ServiceStatus{Instance: model.Instance{Running: up, Writable: up}}
		return model.View{Nodes: map[model.NodeID]model.NodeView{
			"n1": {Reachable: true, Status: model.NodeStatus{Services: []model.ServiceStatus{svc}}}}}
	}
	turn := func(leader *outageTracker, v model.View, after time.Duration, commits bool) {
		t.Helper()
		now := began.Add(after)
		cmd := state.Command{At: now, Writes: leader.change(s, v, now)}
		var err error
		if s, _, err = state.Apply(s, cmd); err != nil || cmd.Empty() == commits {
			t.Fatalf("after %s: committed %+v, %v", after, cmd.Writes, err)
		}
	}
	var first, second outageTracker
	turn(&first, view(true), -time.Second, false)
	turn(&first, view(false), 0, false)
	turn(&first, view(false), recordOutageAfter, true)
	turn(&second, model.View{}, time.Minute, false)
	turn(&second, model.View{}, 2*time.Minute, false)
	turn(&second, view(false), time.Hour, false)
	if !second.last.Since.Equal(began) || second.last.OrEarlier {
		t.Errorf("the second leader reports %+v, want since %s", second.last, began)
	}
	turn(&second, view(true), 2*time.Hour, true)
}

// Each case has a new leader at second 30, which sees the primary as each letter says for a second.
func TestLeaderRecordsFinishedOutages(t *testing.T) {
	t.Parallel()
	at := func(second int) time.Time { return time.Date(2026, 1, 1, 12, 0, second, 0, time.UTC) }
	for _, tt := range []struct {
		name, seen       string // w: writable, d: down, ?: unreachable, x: unreachable with an expired lease
		primary, replica time.Time
		recorded         *model.Writes
		promoted         int // seconds after the bootstrap
		want             string
	}{
		{name: "only the agents were away", seen: "ww", replica: at(1)},
		{name: "a short outage", seen: "wdw", primary: at(1), want: "unavailable 31-32"},
		{name: "an agent restarts", seen: "w?w"},
		{name: "an agent is away", seen: "w???w", want: "unknown 31-34"},
		{name: "all hosts were down", seen: "dddw", primary: at(2), replica: at(1), want: "unavailable 2-33"},
		{name: "the primary does not return", seen: "???xw", replica: at(1), want: "unavailable 1-34"},
		{name: "the primary returns late", seen: "xxxdw", primary: at(2), want: "unavailable 2-34"},
		{name: "the primary saw writes only before its promotion", seen: "ddw", primary: at(1), promoted: 89, want: "unavailable 29-32"},
		{name: "no node knows the beginning", seen: "ddw", want: "unavailable 30-32 or earlier"},
		{name: "an earlier leader saw the beginning", seen: "ww", want: "unavailable 5-30",
			recorded: &model.Writes{Status: model.WritesUnavailable, Since: at(5)}},
		{name: "an earlier leader saw the bootstrap", seen: "dw", recorded: &model.Writes{Status: model.WritesUnavailable, Since: at(-60)}},
		{name: "unknown in between", seen: "wddd??ddw", want: "unavailable 31-34, unavailable 34-38"},
	} {
		s := model.State{Cluster: "c", Format: state.Format, Outage: tt.recorded,
			Members:  map[model.NodeID]model.Member{"n1": {}, "n2": {}},
			Primary:  model.Primary{Node: "n1", Epoch: 1 + uint64(min(tt.promoted, 1)), Since: at(tt.promoted - 60), Lease: &model.Lease{Enforced: true, Longest: 1}},
			Complete: map[model.Part]model.Goal{model.PartDatabase: {}}}
		var leader outageTracker
		for i, c := range tt.seen {
			now, svc := at(30+i), model.ServiceStatus{Instance: model.Instance{Running: c == 'w', Writable: c == 'w'}}
			v := model.View{Since: at(30), Nodes: map[model.NodeID]model.NodeView{"n2": {Reachable: true, Status: model.NodeStatus{WritesSeen: tt.replica}}}}
			if c == 'w' || c == 'd' {
				v.Nodes["n1"] = model.NodeView{Reachable: true, Status: model.NodeStatus{WritesSeen: tt.primary, Services: []model.ServiceStatus{svc}}}
			} else if c == 'x' {
				v.Lease.Quiet = 1
			}
			leader.observe(s, v, now) // for the report
			cmd := state.Command{At: now, Writes: leader.change(s, v, now)}
			cmd.Outages = leader.finished(s, now)
			var err error
			if s, _, err = state.Apply(s, cmd); err != nil {
				t.Fatalf("%s: %v", tt.name, err)
			}
			if again := leader.change(s, v, now); again != nil || len(leader.finished(s, now)) > 0 {
				t.Errorf("%s: the leader repeats its record at second %d", tt.name, 30+i)
			}
		}
		var got []string
		for _, o := range s.Outages {
			if blamed := strings.Contains(o.Reason, "no quorum"); blamed != (o.From.Second() < 5) {
				t.Errorf("%s: the outage from second %d has the cause %q", tt.name, o.From.Second(), o.Reason)
			}
			got = append(got, fmt.Sprintf("%s %d-%d%s", o.Status, o.From.Second(), o.To.Second(), map[bool]string{true: " or earlier"}[o.OrEarlier]))
		}
		if strings.Join(got, ", ") != tt.want {
			t.Errorf("%s: got %q, want %q", tt.name, got, tt.want)
		}
	}
}

func TestReplicaIsStalledOnlyIfBehindAndNotAdvancing(t *testing.T) {
	t.Parallel()
	node := model.NodeView{Contact: time.Unix(0, 0)}
	for i, tt := range []struct {
		replica, primary uint64
		stalled          bool
	}{
		{10, 10, false}, {10, 10, false}, {10, 10, false}, // idle
		{10, 20, false}, {10, 20, true},
		{11, 30, false}, {12, 40, false}, // slow, but receiving
	} {
		in := model.Instance{Role: model.RoleReplica, Position: tt.replica}
		seen := statusResult{at: node.Contact.Add(time.Minute)}
		seen.status.Services = []model.ServiceStatus{{Instance: in}}
		since := stalledSince(node, seen, model.Primary{}, model.Written{Position: tt.primary})
		node = model.NodeView{Status: seen.status, Contact: seen.at, StalledSince: since}
		if node.Stalled() != tt.stalled {
			t.Errorf("sample %d: stalled is %t", i, node.Stalled())
		}
	}
}
