package state_test

import (
	"testing"

	"ferryman"
)

// The successor is asked with the fence's own entry, and its answer proves what the fence came to
// and nothing else, in whatever order the two are told.
func TestBeforehand(t *testing.T) {
	t.Parallel()
	var (
		fencing = apply(t, switching(t), steps(step(ferryman.OpFence, "n1")))
		fence   = fencing.LastStep
		after   = func(s ferryman.Step, id uint64) ferryman.Step { s.After = id; return s }
		asks    = after(step(ferryman.OpVerify, "n2"), fence)
		asked   = apply(t, fencing, steps(asks))
		verify  = asked.LastStep
		stopped = done(fence, ferryman.Result{Position: 7, History: "h"})
		failed  = ferryman.Outcome{Step: fence, Status: ferryman.StatusFailed, Reason: "it hangs"}
		holds   = func(position uint64, history string) ferryman.Outcome {
			o := done(verify, ferryman.Result{})
			o.Told = &ferryman.Place{Position: position, History: history}
			return o
		}
		outcomes = func(o ...ferryman.Outcome) command { return command{Outcomes: o} }
		handOver = func(o ...ferryman.Outcome) command { return command{Outcomes: o, Moves: []change{commit}} }
		older    = func(s ferryman.State) ferryman.State { s.Format = ferryman.FormatKeys - 1; return s }
		fenced   = apply(t, asked, outcomes(stopped))
	)
	try(t, []row{
		{"asked with the fence", switching(t), steps(step(ferryman.OpFence, "n1"), asks), ""},
		{"unsupported by older agents", older(fencing), steps(asks), "cannot be scheduled to follow another until all agents are upgraded"},
		{"another is asked", fencing, steps(after(step(ferryman.OpVerify, "n3"), fence)), "only the check of a switchover candidate"},
		{"something is done beforehand", fencing, steps(after(with(step(ferryman.OpFollow, "n2"), ferryman.Args{Epoch: 1}), fence)), "only the check of a switchover candidate"},
		{"asked without a switchover", running(t), steps(asks), "only the check of a switchover candidate"},
		{"asked without a fence", switching(t), steps(asks), "operation 2, which is not a running fence of the primary n1"},
		{"asked when the fence has ended", apply(t, fencing, outcomes(stopped)), steps(asks), "operation 2, which is not a running fence of the primary n1"},
		{"asked for a position of somebody's choice", fencing, steps(after(with(step(ferryman.OpVerify, "n2"), ferryman.Args{Position: 1, History: "h"}), fence)), "not one of its own"},

		{"both are told, and the epoch is committed at once", asked, handOver(stopped, holds(7, "h")), ""},
		{"one after the other", fenced, handOver(holds(7, "h")), ""},
		{"the answer alone", asked, outcomes(holds(7, "h")), "operation 2 (fence)"},
		{"the answer comes first", asked, outcomes(holds(7, "h"), stopped), "operation 2 (fence)"},
		{"the fence alone proves nothing", asked, handOver(stopped), "n2 has not confirmed that it has all writes of n1"},
		{"an answer about less", asked, handOver(stopped, holds(6, "h")), "n2 has not confirmed that it has all writes of n1"},
		{"an answer about more", asked, handOver(stopped, holds(8, "h")), "n2 has not confirmed that it has all writes of n1"},
		{"an answer about another history", asked, handOver(stopped, holds(7, "g")), "n2 has not confirmed that it has all writes of n1"},
		{"an answer about nothing", asked, handOver(stopped, done(verify, ferryman.Result{Position: 7, History: "h"})), "n2 has not confirmed that it has all writes of n1"},
		{"the fence failed", asked, handOver(failed, holds(7, "h")), "n1 is not fenced"},
	})
	for name, s := range map[string]ferryman.State{
		"the fence failed":         apply(t, asked, outcomes(failed)),
		"the switchover goes back": apply(t, asked, moves(change{Kind: ferryman.MoveBackSwitchover, Reason: "slow"})),
	} {
		if st, _ := s.Step(verify); st.Open() || st.Outcome.Status != ferryman.StatusCancelled {
			t.Errorf("%s: the question ended as %+v, want cancelled", name, st.Outcome)
		}
	}
	if st, _ := fenced.Step(verify); st.Args.Position != 7 || st.Args.History != "h" {
		t.Errorf("after the fence the question is %+v, want 7 of h", st.Args)
	}
}
