package reconcile_test

import (
	"math/rand/v2"
	"testing"
	"time"

	"ferryman"
)

// firstWithRequests is the seed, within each kind, from which the operator also restarts and
// reinitializes nodes and schedules switchovers. Try them with -world.from 500000000000.
const firstWithRequests = kinds / 2

// wrequests is the operator who makes those requests.
type wrequests struct {
	operator *rand.Rand // nil if the world has none
}

func (w *world) chooseOperator(seed uint64) {
	if seed%kinds >= firstWithRequests {
		w.operator = rand.New(rand.NewPCG(seed, 16))
	}
}

// operate occasionally makes a request. It skips the checks of the CLI, which the planner must
// repeat anyway.
func (w *world) operate() {
	if w.operator == nil || w.leader == nil || w.state.Format < ferryman.FormatControls || w.operator.IntN(25) > 0 {
		return
	}
	choices := []ferryman.RequestKind{
		ferryman.RequestRestartNode, ferryman.RequestRestartNode, ferryman.RequestCancelRestart,
		ferryman.RequestReinit, ferryman.RequestReinit, ferryman.RequestCancelReinit,
		ferryman.RequestScheduleSwitchover, ferryman.RequestCancelSwitchover,
	}
	r := ferryman.Request{
		Kind: choices[w.operator.IntN(len(choices))],
		Node: w.nodes[w.operator.IntN(len(w.nodes))].name,
		By:   "an operator",
	}
	if r.Kind == ferryman.RequestScheduleSwitchover {
		r.At = w.now.Add(time.Duration(1+w.operator.IntN(20)) * time.Second)
		if w.operator.IntN(2) == 0 {
			r.Node = ""
		}
	}
	w.ask(r)
}

// noteRequests counts the requests that a commit has finished.
func (w *world) noteRequests(before ferryman.State) {
	for id, r := range before.NodeRequests {
		if _, pending := w.state.NodeRequests[id]; !pending {
			w.struck["requests to "+r.Command()+" a node"]++
		}
	}
	if before.Scheduled != nil && w.state.Scheduled == nil && before.Switchover == nil && w.state.Switchover != nil {
		w.struck["scheduled switchovers"]++
	}
}

// pendingRequest describes a request that has not finished, or returns "".
func (w *world) pendingRequest() string {
	switch {
	case len(w.state.NodeRequests) > 0:
		return "a restart or reinit is pending"
	case w.state.Scheduled != nil:
		return "a switchover is scheduled"
	}
	return ""
}

func TestWorldWithRequests(t *testing.T) {
	t.Parallel()
	struck := map[string]int{}
	for i := range 40 {
		seed := seedOf(firstWithRequests + i)
		w, err := runWorld(seed, false, "")
		if err != nil {
			t.Errorf("seed %d: %v", seed, err)
		}
		for what, count := range w.struck {
			struck[what] += count
		}
	}
	for _, what := range []string{"requests to restart a node", "requests to reinit a node", "scheduled switchovers"} {
		if struck[what] == 0 {
			t.Errorf("no seed had any %s", what)
		}
	}
}
