package recovery_test

import (
	"fmt"
	"reflect"
	"strings"
	"testing"
	"time"

	"ferryman/agent/state/recovery"
	"ferryman/model"
)

var at = time.Date(2026, 1, 1, 0, 0, 0, 0, time.UTC)

// alone is the proposal of n1, one of three voters.
func alone() *recovery.Proposal {
	p := &recovery.Proposal{Silent: recovery.Silence, Voters: []model.NodeID{"n1", "n2", "n3"},
		Survivors: []recovery.Survivor{{ID: "n1", Name: "n1", Term: 2, HasDatabase: true}},
		State: model.State{Cluster: "orders-1", Members: map[model.NodeID]model.Member{}, LastEvent: 10,
			DatabaseCA: &model.DatabaseCA{Current: "old"}}}
	for _, id := range p.Voters {
		p.State.Members[id] = model.Member{ID: id, Name: string(id), Keys: []string{"key-" + string(id)}}
	}
	return p
}

func TestBothFormsNeedSilenceAndConsent(t *testing.T) {
	t.Parallel()
	for _, onNode := range []bool{false, true} {
		p := alone()
		p.OnNode = onNode
		v := recovery.Judge(recovery.Evidence{Proposal: p, Signs: []recovery.Sign{recovery.Reports("n1")}})
		if !v.Stands() || len(v.Costs) != 2 || v.Costs[0].Kind != model.CostLostWrites || v.Costs[1].Kind != model.CostSplitBrain {
			t.Errorf("with signs of the survivor only: got %+v", v)
		}
		for _, sign := range []recovery.Sign{recovery.Reports("n2"), recovery.RenewsHeartbeat("n4"), recovery.LeaderReports("n1")} {
			v := recovery.Judge(recovery.Evidence{Proposal: p, Signs: []recovery.Sign{sign}})
			if !strings.Contains(fmt.Sprint(v.Refusal), sign.Node+" "+sign.Fact) {
				t.Errorf("with %v: got %+v", sign, v)
			}
		}
		p.Silent -= time.Second
		if v := recovery.Judge(recovery.Evidence{Proposal: p}); v.Stands() || v.Wait != time.Second {
			t.Errorf("a second early: got %+v", v)
		}
	}
}

func TestPastRecoveryStopsOnlyAClusterThatHadNoQuorum(t *testing.T) {
	t.Parallel()
	before, later, returned := at.Add(-time.Minute), at.Add(time.Minute), at.Add(time.Hour)
	for _, tt := range []struct {
		name   string
		past   recovery.Past
		since  time.Time
		events []time.Time
		stops  bool
	}{
		{"it has returned", recovery.Past{At: at, Excludes: true}, returned, []time.Time{before, returned.Add(1)}, true},
		{"it has led throughout", recovery.Past{At: at, Excludes: true}, before, []time.Time{before}, false},
		{"it had another leader", recovery.Past{At: at, Excludes: true}, returned, []time.Time{before, later}, false},
		{"its events do not reach back", recovery.Past{At: at, Excludes: true}, returned, []time.Time{returned.Add(1)}, false},
		{"the node is a survivor", recovery.Past{At: at}, returned, nil, false},
		{"the node knows the recovery", recovery.Past{At: at, Excludes: true, Known: at}, returned, nil, false},
	} {
		var s model.State
		for _, at := range tt.events {
			s.Events = append(s.Events, model.Event{Seq: 9, Time: at})
		}
		v := recovery.Judge(recovery.Evidence{Past: &tt.past, Signs: recovery.SignsOfQuorum(s, tt.since, at)})
		if v.Stands() != tt.stops {
			t.Errorf("%s: got %+v", tt.name, v)
		}
	}
}

func TestFindMissed(t *testing.T) {
	t.Parallel()
	rotated := func(holder model.NodeID) map[model.Secret]model.Rotation {
		return map[model.Secret]model.Rotation{model.SecretPassword: {ID: "new", Began: at, Holders: []model.NodeID{holder}}}
	}
	stolen := []model.Outcast{{Name: "n3", Keys: []string{"key-n3"}}}
	for _, tt := range []struct {
		name   string
		change func(*model.State)
		want   recovery.Missed
	}{
		{"nothing", func(*model.State) {}, recovery.Missed{}},
		{"a password", func(s *model.State) { s.Rotations = rotated("n2") }, recovery.Missed{Secrets: rotated("n2")}},
		{"a password that the survivor has", func(s *model.State) { s.Rotations = rotated("n1") }, recovery.Missed{}},
		{"a revocation", func(s *model.State) { s.Outcasts = stolen }, recovery.Missed{Nodes: stolen}},
		{"the survivor's revocation", func(s *model.State) { s.Outcasts = []model.Outcast{{Keys: []string{"key-n1"}}} }, recovery.Missed{}},
		{"an open rotation of the keys", func(s *model.State) { s.Renewal = &model.Renewal{} }, recovery.Missed{Keys: true}},
		{"a finished one", func(s *model.State) { s.Members["n2"] = model.Member{Keys: []string{"new"}} },
			recovery.Missed{Keys: true, OldKeys: []string{"key-n2"}}},
		{"a new CA", func(s *model.State) { s.DatabaseCA.Next = "new" }, recovery.Missed{DatabaseCA: true}},
		{"a request for one", func(s *model.State) { s.DatabaseCA.Rotating = true }, recovery.Missed{DatabaseCA: true}},
		{"an older report", func(s *model.State) { s.DatabaseCA.Current, s.LastEvent = "older", 9 }, recovery.Missed{}},
		{"another cluster", func(s *model.State) { s.Cluster, s.Outcasts = "orders-2", stolen }, recovery.Missed{}},
	} {
		last := model.Report{State: alone().State, View: model.View{Term: 2}}
		tt.change(&last.State)
		got := alone().FindMissed(last)
		if fmt.Sprint(got) != fmt.Sprint(tt.want) || (len(got.Describe()) == 0) != reflect.ValueOf(tt.want).IsZero() {
			t.Errorf("%s: got %+v, described as %q", tt.name, got, got.Describe())
		}
	}
}
