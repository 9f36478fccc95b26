package dispatch

import (
	"testing"

	"ferryman"
)

func TestBackupStreamNeedsOpenStepOfCaller(t *testing.T) {
	s := ferryman.State{
		Members: map[ferryman.NodeID]ferryman.Member{"a": {ID: "a", Name: "n1"}, "b": {ID: "b", Name: "n2"}},
		Ledger: []ferryman.Step{
			{ID: 1, Op: ferryman.OpBackupCreate, Node: "a", Outcome: &ferryman.Outcome{Status: ferryman.StatusCancelled}},
			{ID: 2, Op: ferryman.OpFollow, Node: "a"},
			{ID: 3, Op: ferryman.OpBackupCreate, Node: "a"},
			{ID: 4, Op: ferryman.OpBackupCreate, Node: "removed"},
		},
	}
	for _, c := range []struct {
		name     string
		step     uint64
		caller   string
		accepted bool
	}{
		{"the caller's open backup", 3, "n1", true},
		{"another node's backup", 3, "n2", false},
		{"a finished backup", 1, "n1", false},
		{"another operation", 2, "n1", false},
		{"an uncommitted step", 9, "n1", false},
		{"no caller", 4, "", false},
	} {
		if _, err := backupStepOf(s, c.step, c.caller); (err == nil) != c.accepted {
			t.Errorf("%s: got error %v, want accepted = %t", c.name, err, c.accepted)
		}
	}
}
