package state_test

//lint:file-ignore SA1019 This file tests the deprecated fields.

import (
	"encoding/json"
	"testing"

	"ferryman"
	"ferryman/agent/state"
)

func TestDeprecatedFieldsAreFilledButNotStored(t *testing.T) {
	before := ferryman.State{
		Cluster:  "orders",
		Past:     make([]ferryman.Rollout, 2),
		Failover: &ferryman.Failover{Proof: "lease expired"},
	}
	applied, _, err := state.Apply(before, state.Command{})
	if err != nil {
		t.Fatal(err)
	}
	stored, err := json.Marshal(before)
	if err != nil {
		t.Fatal(err)
	}
	var decoded ferryman.State
	if err := json.Unmarshal(stored, &decoded); err != nil {
		t.Fatal(err)
	}
	for name, s := range map[string]ferryman.State{"applied": applied, "decoded": decoded} {
		if len(s.History) != 2 || s.Failover.Fenced != "lease expired" {
			t.Errorf("%s: History has %d rollouts, Fenced is %q", name, len(s.History), s.Failover.Fenced)
		}
		if got, err := json.Marshal(s); err != nil || string(got) != string(stored) {
			t.Errorf("%s: encoded as %s, %v; want %s", name, got, err, stored)
		}
	}
}
