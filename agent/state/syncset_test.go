package state_test

import (
	"errors"
	"testing"

	"ferryman"
	"ferryman/agent/state"
)

func TestSynchronousSet(t *testing.T) {
	t.Parallel()
	s := ferryman.State{Cluster: "test-1", Format: ferryman.FormatKeys, Members: map[ferryman.NodeID]ferryman.Member{},
		Primary: ferryman.Primary{Node: "n1", Slot: "db", Epoch: 1, SyncReplicas: 1}}
	for _, id := range []ferryman.NodeID{"n1", "n2", "n3"} {
		s.Members[id] = ferryman.Member{ID: id, Services: []ferryman.Service{{Slot: "db", Address: string(id)}}}
	}
	exclude := state.Command{Moves: []ferryman.Transition{{Kind: ferryman.MoveSyncReplicas,
		Node: "n1", Epoch: 1, SyncReplicas: 1, Asynchronous: []ferryman.NodeID{"n3"}}}}
	include := state.Command{Steps: []ferryman.Step{{Op: ferryman.OpSync, Node: "n1", Service: "db", Deadline: 1,
		Args: ferryman.Args{Sync: &ferryman.Sync{Replicas: 1, Of: []string{"n2", "n3"}}}}}}
	apply := func(what string, c state.Command, wantErr error, wantAnswers int) {
		t.Helper()
		var err error
		if s, _, err = state.Apply(s, c); !errors.Is(err, wantErr) || s.Required() != wantAnswers {
			t.Fatalf("%s: error %v, quorum %d; want %v, %d", what, err, s.Required(), wantErr, wantAnswers)
		}
	}
	apply("beside older agents", exclude, ferryman.ErrRefused, 2)
	s.Format = ferryman.FormatControls
	apply("exclude n3", exclude, nil, 1)
	apply("commit a step that names n3", include, nil, 2)
	apply("while that step is open", exclude, ferryman.ErrRefused, 2)
}
