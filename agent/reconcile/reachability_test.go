package reconcile

import (
	"errors"
	"fmt"
	"testing"
	"time"

	"ferryman"
	"ferryman/agent/state"
)

func TestUnreachableNodeCausesOneEvent(t *testing.T) {
	t.Parallel()
	began := time.Date(2026, 1, 1, 12, 0, 0, 0, time.UTC)
	up, down := ferryman.NodeView{Known: true, Reachable: true}, ferryman.NodeView{Known: true, Contact: began, Error: "timeout"}
	var s ferryman.State
	reset := func(format uint32, want ferryman.Want) {
		s = ferryman.State{Cluster: "c", Format: format,
			Members: map[ferryman.NodeID]ferryman.Member{"a": {ID: "a", Name: "n1", Want: want}}}
	}
	turn := func(node ferryman.NodeView, seconds int, want string) {
		t.Helper()
		v := ferryman.View{Since: began, Nodes: map[ferryman.NodeID]ferryman.NodeView{"a": node}}
		cmd := state.Command{At: began.Add(time.Duration(seconds) * time.Second)}
		cmd.Reachability = reachabilityChanges(s, v, cmd.At)
		next, events, err := state.Apply(s, cmd)
		got := ""
		for _, e := range events {
			got += fmt.Sprint(e.NodeName, " ", e.Code)
		}
		if s = next; err != nil || got != want || cmd.Empty() != (want == "") {
			t.Fatalf("after %d s: got %q, %v; want %q", seconds, got, err, want)
		}
	}
	reset(ferryman.FormatOperations, ferryman.WantActive)
	turn(up, 0, "")
	turn(down, 9, "")
	turn(down, 10, "n1 node-unreachable")
	turn(down, 11, "")
	turn(ferryman.NodeView{}, 12, "") // a new leader
	turn(ferryman.NodeView{Error: "timeout"}, 60, "")
	for range 20 {
		turn(up, 61, "n1 node-reachable")
		turn(up, 62, "")
		turn(down, 63, "n1 node-unreachable")
	}
	if len(s.Events) > 4 {
		t.Errorf("a flapping node left %d events", len(s.Events))
	}

	reset(ferryman.FormatOperations, ferryman.WantMaintenance)
	turn(down, 600, "")
	s.Rollout = &ferryman.Rollout{Passages: map[ferryman.NodeID]ferryman.Passage{"a": {Part: ferryman.PartAgents}}}
	turn(down, 20, "")
	turn(down, 30, "n1 node-unreachable")

	for format := uint32(1); format < ferryman.FormatOperations; format++ {
		reset(format, ferryman.WantActive)
		turn(down, 600, "")
		_, _, err := state.Apply(s, state.Command{Reachability: []state.Reachability{{Node: "a"}}})
		if !errors.Is(err, ferryman.ErrRefused) {
			t.Errorf("format %d: got %v, want a refusal", format, err)
		}
	}
}
