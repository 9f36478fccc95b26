package main

import (
	"testing"

	"ferryman"
)

func TestRelocationKeepsWhatOnlyThePrimaryHas(t *testing.T) {
	t.Parallel()
	r := inPhase(ferryman.MajorComplete, ferryman.PartComplete)
	r.State.Accepted, r.State.Primary = &ferryman.Accepted{}, ferryman.Primary{Node: "a", Slot: "db", Epoch: 1}
	r.State.Members = map[ferryman.NodeID]ferryman.Member{"a": {ID: "a", Name: "n1"}, "b": {ID: "b", Name: "n2"}, "c": {ID: "c", Name: "n3"}}
	r.View.Nodes = map[ferryman.NodeID]ferryman.NodeView{"a": {Status: ferryman.NodeStatus{Services: []ferryman.ServiceStatus{{
		Service: ferryman.Service{Slot: "db"}, Instance: ferryman.Instance{Unreplicated: []string{"logical slot cdc"}},
	}}}}}
	checkExit(t, "the primary", checkRelocation(r, "n1", false), exitRefused, "would lose logical slot cdc")
	checkExit(t, "a replica", checkRelocation(r, "n2", false), exitOK, "")
}
