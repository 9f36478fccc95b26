package judge_test

import (
	"testing"

	"ferryman/agent/plan/judge"
	"ferryman/model"
	"ferryman/model/remedy"
)

func TestWaitsAdviseNoRequestThatWouldBeRefused(t *testing.T) {
	t.Parallel()
	w := model.Wait{Reason: "the disk is full"}.With(remedy.FixCause("n1"), remedy.RunFor(model.RequestSwitchover, "n2"))
	for want, c := range map[string]*cluster{
		"the disk is full; fix the cause, or run `ferryman switchover n2`": healthy(3),
		"the disk is full; fix the cause":                                  healthy(3).reinit("n2"),
		"the disk is full; fix the cause, or run `ferryman switchover n2 --accept different-primary`": healthy(3).
			instance("n2", func(in *instance) { in.Differs = []string{"sorts"} }),
	} {
		if got := judge.Waits(c.State, c.View, now, []model.Wait{*w}); got[0].Reason != want {
			t.Errorf("got %q, want %q", got[0].Reason, want)
		}
	}
}

func TestWaitsNameTheConsentToLoseWrites(t *testing.T) {
	t.Parallel()
	c := healthy(3)
	c.State.RetiredHosts = []model.RetiredHost{{Node: "n4", Name: "n4", Kept: "it was the primary"}}
	w := model.Wait{Reason: "n4 is kept"}.With(remedy.RunFor(model.RequestReleaseHost, "n4"))
	const want = "n4 is kept; run `ferryman hosts release n4 --accept lost-writes`"
	if got := judge.Waits(c.State, c.View, now, []model.Wait{*w}); got[0].Reason != want {
		t.Errorf("got %q, want %q", got[0].Reason, want)
	}
}
