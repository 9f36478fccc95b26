package model

import "testing"

func TestFailoverWhenPossibleFollowsTheClusterSize(t *testing.T) {
	for _, tt := range []struct {
		nodes   int
		witness bool
		want    FailoverMode
	}{
		{1, false, FailoverManual}, {1, true, FailoverManual}, {2, false, FailoverManual},
		{2, true, FailoverAutomatic}, {3, false, FailoverAutomatic},
	} {
		doc := Document{Generation: 1, Nodes: tt.nodes, Database: Database{Failover: FailoverPolicy{Mode: FailoverWhenPossible}}}
		s := State{Accepted: &Accepted{Document: doc}, Members: map[NodeID]Member{"a": {}, "b": {Witness: tt.witness}}}
		if got := s.FailoverMode(); got != tt.want {
			t.Errorf("%+v: got %s", tt, got)
		}
	}
}
