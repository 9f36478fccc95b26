package clusterinfo

import (
	"maps"
	"testing"
	"time"

	"ferryman"
)

func TestEnginesLearnTheApplyDelaysOfOtherMembers(t *testing.T) {
	t.Parallel()
	const delay = ferryman.Duration(time.Hour)
	s := ferryman.State{Members: map[ferryman.NodeID]ferryman.Member{}, Accepted: &ferryman.Accepted{}}
	s.Accepted.Document.NodeSettings = map[string]ferryman.NodeSettings{"n2": {ApplyDelay: delay}}
	for id, name := range map[ferryman.NodeID]string{"a": "n1", "b": "n2"} {
		s.Members[id] = ferryman.Member{
			ID: id, Name: name, Services: []ferryman.Service{{Slot: "db", Address: name + ":5432"}},
		}
	}
	want := map[string]ferryman.Duration{"n2:5432": delay}
	if got := fromState(s, "a", "db").ApplyDelays; !maps.Equal(got, want) {
		t.Errorf("got %v, want %v", got, want)
	}
}

func TestEpochIsPublishedAfterTheSwitchover(t *testing.T) {
	t.Parallel()
	s := ferryman.State{Switchover: &ferryman.Switchover{Committed: true}}
	s.Primary.Slot, s.Primary.Epoch = "db", 5
	if got := fromState(s, "a", "db").Epoch; got != 4 {
		t.Errorf("during the promotion: got epoch %d, want 4", got)
	}
	s.Switchover = nil
	if got := fromState(s, "a", "db").Epoch; got != 5 {
		t.Errorf("afterwards: got epoch %d, want 5", got)
	}
}

func TestOnlyTheLeavingNodeIsMarked(t *testing.T) {
	t.Parallel()
	s := ferryman.State{Members: map[ferryman.NodeID]ferryman.Member{
		"a": {Want: ferryman.WantActive}, "b": {Want: ferryman.WantMaintenance}, "c": {Want: ferryman.WantLeaving},
	}}
	for id := range s.Members {
		if got := fromState(s, id, "db").Leaving; got != (id == "c") {
			t.Errorf("%s: got Leaving %t", id, got)
		}
	}
}
