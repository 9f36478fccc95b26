package state_test

import (
	"errors"
	"testing"

	"ferryman"
	"ferryman/agent/state"
)

func upkeep(s ferryman.State, name string, stops bool) ferryman.Step {
	task := ferryman.Upkeep{ID: "task", Stops: stops, Service: s.Primary.Slot}
	st := with(step(task.Op(), name), ferryman.Args{Upkeep: &task})
	st.Service, st.Rule = "", ferryman.RuleUpkeep
	return st
}

func TestUpkeepSteps(t *testing.T) {
	t.Parallel()
	s := enforced(t)
	s.Format = ferryman.FormatControls
	old, frozen, paused := s, s, s
	old.Format, frozen.Frozen, paused.Unmanaged = ferryman.FormatKeys, &ferryman.Hold{}, &ferryman.Hold{}
	drop, stop := upkeep(s, "n1", false), upkeep(s, "n2", true)
	disguised := stop
	disguised.Op = ferryman.OpUpkeep
	for name, tt := range map[string]struct {
		s       ferryman.State
		step    ferryman.Step
		refused bool
	}{
		"on the primary":                  {s, drop, false},
		"stops a replica":                 {s, stop, false},
		"not allowed to stop the primary": {s, upkeep(s, "n1", true), true},
		"stops a second replica":          {apply(t, s, steps(stop)), upkeep(s, "n3", true), true},
		"counts against a repair":         {apply(t, s, steps(stop)), step(ferryman.OpStop, "n3"), true},
		"does not block the fence":        {apply(t, s, steps(drop), moves(beginFailover)), kill, false},
		"hides that it stops":             {s, disguised, true},
		"has no task":                     {s, with(drop, ferryman.Args{}), true},
		"older format":                    {old, drop, true},
		"frozen":                          {frozen, drop, true},
		"paused":                          {paused, drop, true},
		"during a failover":               {apply(t, s, moves(beginFailover)), stop, true},
	} {
		_, _, err := state.Apply(tt.s, steps(tt.step))
		if errors.Is(err, ferryman.ErrRefused) != tt.refused {
			t.Errorf("%s: got %v, want refused: %t", name, err, tt.refused)
		}
	}
}

func TestNotesBecomeEvents(t *testing.T) {
	t.Parallel()
	for format, want := range map[uint32]int{ferryman.FormatKeys: 0, ferryman.FormatControls: 1} {
		s := promoted(t)
		s.Format = format
		s = apply(t, s, steps(with(step(ferryman.OpFollow, "n2"), ferryman.Args{Epoch: 1})))
		outcome := done(s.LastStep, ferryman.Result{Notes: []string{"resumed WAL replay"}})
		_, events, err := state.Apply(s, command{Outcomes: []ferryman.Outcome{outcome}})
		if err != nil || len(events) != want || want > 0 && events[0].Text != "n2: resumed WAL replay" {
			t.Errorf("format %d: got %+v, %v; want %d events", format, events, err, want)
		}
	}
}
