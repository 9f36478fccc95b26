package notify

import (
	"maps"
	"testing"
	"time"

	"ferryman/model"
)

func TestEnginesLearnTheApplyDelaysOfOtherMembers(t *testing.T) {
	t.Parallel()
	const delay = model.Duration(time.Hour)
	s := model.State{Members: map[model.NodeID]model.Member{}, Accepted: &model.Accepted{}}
	s.Accepted.Document.NodeSettings = map[string]model.NodeSettings{"n2": {ApplyDelay: delay}}
	for id, name := range map[model.NodeID]string{"a": "n1", "b": "n2"} {
		s.Members[id] = model.Member{
			ID: id, Name: name, Services: []model.Service{{Slot: "db", Address: name + ":5432"}},
		}
	}
	want := map[string]model.Duration{"n2:5432": delay}
	if got := fromState(s, "a", "db").ApplyDelays; !maps.Equal(got, want) {
		t.Errorf("got %v, want %v", got, want)
	}
}

func TestEpochIsPublishedAfterTheSwitchover(t *testing.T) {
	t.Parallel()
	s := model.State{Switchover: &model.Switchover{Committed: true}}
	s.Primary.Slot, s.Primary.Epoch = "db", 5
	if got := fromState(s, "a", "db").Epoch; got != 4 {
		t.Errorf("during the promotion: got epoch %d, want 4", got)
	}
	s.Switchover = nil
	if got := fromState(s, "a", "db").Epoch; got != 5 {
		t.Errorf("afterwards: got epoch %d, want 5", got)
	}
}

func TestRolesLearnOfARollbackAndARestore(t *testing.T) {
	t.Parallel()
	ended := time.Unix(1e9, 0)
	s := model.State{
		Topology: &model.Topology{Services: []model.Placement{{ID: 1, Node: "a", Slot: "data", Role: "data"}}},
		Restore:  &model.Restore{Phase: model.RestoreComplete, Since: ended},
		Rollout: &model.Rollout{Updates: map[model.NodeID]model.NodeUpdate{"a": {Part: model.PartDatabase, Service: "data",
			Goal: model.Goal{Target: model.Target{Version: "2", Versions: map[string]string{"data": "1"}}}}}},
	}
	if info := fromState(s, "a", "data"); info.NextVersion != "1" || info.Restored != ended {
		t.Errorf("got %+v", info)
	}
	s.Restore.Phase = model.RestoreFailed
	if info := fromState(s, "a", "sql"); info.NextVersion != "" || !info.Restored.IsZero() {
		t.Errorf("got %+v for another service, after a failed restore", info)
	}
}

func TestOnlyTheLeavingNodeIsReportedAsLeaving(t *testing.T) {
	t.Parallel()
	s := model.State{Members: map[model.NodeID]model.Member{
		"a": {Want: model.WantActive}, "b": {Want: model.WantMaintenance}, "c": {Want: model.WantLeaving},
	}}
	for id := range s.Members {
		if got := fromState(s, id, "db").Leaving; got != (id == "c") {
			t.Errorf("%s: got Leaving %t", id, got)
		}
	}
}
