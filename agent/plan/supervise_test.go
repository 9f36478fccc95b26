package plan_test

import (
	"testing"
	"time"

	"ferryman/model"
)

func TestSuperviseSteps(t *testing.T) {
	t.Parallel()
	newLeader := func(x *sit) *sit { x.v.Since = t0.Add(-time.Second); return x }
	frozen := func(x *sit) *sit { x.s.Frozen = &model.Hold{By: "an operator"}; return x }
	try(t, []row{
		{"a step stays open until its deadline", calm(3).open(model.OpStage, "n2", nil), "", ""},
		{"a step times out at its deadline", calm(3).open(model.OpStage, "n2", ago(time.Minute)), "close 101 timed out", ""},
		{"a new leader restarts the deadline", newLeader(calm(3).open(model.OpStage, "n2", ago(time.Hour))), "", ""},
		{"a step also times out during a freeze", frozen(calm(3).open(model.OpStage, "n2", ago(time.Minute))), "close 101 timed out", "frozen"},
		{"a freeze stops repair", frozen(calm(3).stopped("n2")), "", "frozen"},
		{"progress of the service extends the deadline", calm(3).open(model.OpStart, "n2", func(st *step) { st.Since = t0.Add(-time.Hour) }).
			view("n2", func(v *model.NodeView) { v.Moved = t0.Add(-59 * time.Second) }), "", ""},
		{"a step times out a full deadline after the last progress", calm(3).open(model.OpStart, "n2", func(st *step) { st.Since = t0.Add(-time.Hour) }).
			view("n2", func(v *model.NodeView) { v.Moved = t0.Add(-60 * time.Second) }), "close 101 timed out", ""},
		{"a step on an unreachable node is reported", calm(3).silent("n2", time.Second).open(model.OpStage, "n2", nil), "", "unreachable"},
		{"a step that the leader runs does not wait for the node", calm(3).silent("n2", time.Second).open(model.OpDemote, "n2", nil), "", ""},
		{"a verification of a stopped server is cancelled to allow its start", calm(3).stopped("n2").open(model.OpVerify, "n2", nil), "close 101 cancelled", "busy"},
		{"a verification of a running server continues", calm(3).open(model.OpVerify, "n2", nil), "", ""},
		{"a start waits for another open step on the service", calm(3).stopped("n2").open(model.OpCheckpoint, "n2", nil), "", "busy"},
	})
}
