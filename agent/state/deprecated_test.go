package state_test

//lint:file-ignore SA1019 This file tests the deprecated fields.

import (
	"encoding/json"
	"testing"

	"ferryman/agent/state"
	"ferryman/model"
)

func TestDeprecatedFieldsAreFilledButNotStored(t *testing.T) {
	before := model.State{
		Cluster:  "orders",
		Past:     make([]model.Rollout, 2),
		Failover: &model.Failover{Proof: "lease expired"},
	}
	applied, _, err := state.Apply(before, state.Command{})
	if err != nil {
		t.Fatal(err)
	}
	stored, err := json.Marshal(before)
	if err != nil {
		t.Fatal(err)
	}
	var decoded model.State
	if err := json.Unmarshal(stored, &decoded); err != nil {
		t.Fatal(err)
	}
	for name, s := range map[string]model.State{"applied": applied, "decoded": decoded} {
		if len(s.History) != 2 || s.Failover.Fenced != "lease expired" {
			t.Errorf("%s: History has %d rollouts, Fenced is %q", name, len(s.History), s.Failover.Fenced)
		}
		if got, err := json.Marshal(s); err != nil || string(got) != string(stored) {
			t.Errorf("%s: encoded as %s, %v; want %s", name, got, err, stored)
		}
	}
}
