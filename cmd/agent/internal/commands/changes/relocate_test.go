package changes

import (
	"testing"

	"ferryman/cmd/agent/internal/cli"
	"ferryman/model"
)

func TestRelocationRefusesToLoseUnreplicatedData(t *testing.T) {
	t.Parallel()
	r := inPhase(model.MajorComplete, model.PartComplete)
	r.State.Accepted, r.State.Primary = &model.Accepted{}, model.Primary{Node: "a", Slot: "db", Epoch: 1}
	r.State.Members = map[model.NodeID]model.Member{"a": {ID: "a", Name: "n1"}, "b": {ID: "b", Name: "n2"}, "c": {ID: "c", Name: "n3"}}
	r.View.Nodes = map[model.NodeID]model.NodeView{"a": {Status: model.NodeStatus{Services: []model.ServiceStatus{{
		Slot: "db", Instance: model.Instance{Unreplicated: []string{"logical slot cdc"}},
	}}}}}
	for id, m := range r.State.Members {
		m.Services = []model.Service{{Slot: "db"}}
		r.State.Members[id] = m
	}
	checkExit(t, "the primary", checkRelocation(r, "n1", false), cli.ExitRefused, "would lose logical slot cdc")
	checkExit(t, "a replica", checkRelocation(r, "n2", false), cli.ExitOK, "")
}

func TestRelocationWaitsForTheFormerReserve(t *testing.T) {
	t.Parallel()
	s := model.State{
		Members: map[model.NodeID]model.Member{"a": {ID: "a", Name: "n1"}, "b": {ID: "b", Name: "n2"}},
		Major:   &model.MajorUpgrade{Phase: model.MajorComplete, Nodes: map[model.NodeID]model.MajorStage{"b": model.StageHalted}},
	}
	if isStillUpgrading(s, "n1") || !isStillUpgrading(s, "n2") {
		t.Error("only the node whose data are of the old version has to wait")
	}
}
