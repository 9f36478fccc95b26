package plan_test

import (
	"testing"
	"time"

	"ferryman"
)

// checked adds a switchover's preflight on n2.
func (x *sit) checked(blockers ...string) *sit {
	return x.did(ferryman.OpPreflight, "n2", func(st *step) { st.Args.Epoch, st.Outcome.Result.Blockers = 4, blockers })
}

func TestSwitchoverPreflight(t *testing.T) {
	t.Parallel()
	begun := func() *sit { return calm(3).switching(nil) }
	failed := func(attempt int) *sit {
		return begun().failed(ferryman.OpPreflight, "n2", func(st *step) {
			st.Args.Epoch, st.Attempt, st.Outcome.Ended = 4, attempt, t0.Add(-time.Second)
		})
	}
	busy := func(in *ferryman.Instance) { in.Blockers = []string{"a reason"} }
	invalid := func(in *ferryman.Instance) { busy(in); in.Warnings = in.Blockers }
	try(t, []row{
		{"the primary could not restart", begun().instance("n1", invalid), "back-switchover", ""},
		{"a replica could not reload", begun().instance("n3", invalid), "", "blocked"},
		{"a replica is only busy", begun().instance("n3", busy), "preflight n2 ", ""},
		{"precedes the fence", begun(), "preflight n2 ", ""},
		{"a blocker aborts", begun().checked("pg_hba.conf admits no replicas"), "back-switchover", ""},
		{"an error is retried", failed(1), "preflight n2 ", ""},
		{"repeated errors abort", failed(3), "back-switchover", ""},
		{"a rollout's preflight is no substitute", begun().did(ferryman.OpPreflight, "n2", nil), "preflight n2 ", ""},
		{"nor the reverse", calm(3).upgrade().checked(), "preflight n1 2; preflight n2 2; preflight n3 2", ""},
		{"another candidate is chosen next", calm(3).checked("no").member("n1", leaving).document(nodes(2)), "begin-switchover n3", ""},
	})
}
