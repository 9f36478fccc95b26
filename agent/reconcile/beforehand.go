package reconcile

import (
	"slices"

	"ferryman"
)

// dependentPosition returns the position to send with st: the result of the step that st depends
// on, if that result is not committed yet. It returns false if st must wait.
func dependentPosition(s ferryman.State, st ferryman.Step, heard []ferryman.Outcome) (*ferryman.Place, bool) {
	before, ok := s.Step(st.After)
	if !ok || !before.Open() {
		// The node reads the committed result from its state.
		return nil, !ok || before.Outcome.Done()
	}
	o, ok := findOutcome(heard, before.ID)
	if !ok || !o.Done() {
		return nil, false
	}
	return &ferryman.Place{History: o.Result.History, Position: o.Result.Position}, true
}

// deferDependentOutcomes filters out the outcomes that must be committed with one that has not
// arrived yet: the outcome of a step that another depends on, while the dependent step's node is
// reachable, and the outcome of a step whose dependency has none. A fence and the proof that the
// switchover candidate has caught up thus need only one commit. The planner closes both steps if
// the wait is too long.
func deferDependentOutcomes(s ferryman.State, heard []ferryman.Outcome, answers func(ferryman.NodeID) bool) []ferryman.Outcome {
	for _, st := range s.Ledger {
		if !st.Open() {
			continue
		}
		before, ok := s.Step(st.After)
		if !ok || !before.Open() {
			continue
		}
		first, known := findOutcome(heard, before.ID)
		_, ended := findOutcome(heard, st.ID)
		early := uint64(0)
		switch {
		case !known:
			early = st.ID
		case first.Done() && !ended && answers(st.Node):
			early = before.ID
		}
		heard = slices.DeleteFunc(heard, func(o ferryman.Outcome) bool { return o.Step == early })
	}
	return heard
}

func findOutcome(heard []ferryman.Outcome, step uint64) (*ferryman.Outcome, bool) {
	i := slices.IndexFunc(heard, func(o ferryman.Outcome) bool { return o.Step == step && o.Status != ferryman.StatusRunning })
	if i < 0 {
		return nil, false
	}
	return &heard[i], true
}
