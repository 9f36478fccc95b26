package steplog_test

import (
	"testing"
	"time"

	"ferryman/agent/plan/internal/steplog"
	"ferryman/model"
)

func TestCrashRestartsIgnoreCleanShutdowns(t *testing.T) {
	t.Parallel()
	svc := model.ServiceStatus{Slot: "db", Traits: model.Traits{FenceStops: true}}
	for name, tt := range map[string]struct {
		exit   model.ProcessExit
		reason string
		want   int
	}{
		"clean shutdown with a reason":     {model.ExitNormal, "it had been shut down", 0},
		"crash without a reason":           {model.ExitAbnormal, "", 1},
		"clean shutdown, older agent":      {"", "", 0},
		"crash reported by an older agent": {"", "it had ended with signal", 1},
	} {
		s := model.State{Steps: []model.Step{{
			ID: 1, Op: model.OpStart, Node: "n1", Service: "db",
			Outcome: &model.Outcome{Status: model.StatusDone, PriorExit: tt.exit, Reason: tt.reason},
		}}}
		if got := len(steplog.Of(&s, nil).CrashRestarts("n1", svc)); got != tt.want {
			t.Errorf("%s: got %d restarts, want %d", name, got, tt.want)
		}
	}
}

func TestRepeatedStartsAreACrashLoopWithoutAnExitStatus(t *testing.T) {
	t.Parallel()
	svc := model.ServiceStatus{Slot: "db", Traits: model.Traits{FenceStops: true}}
	for name, tt := range map[string]struct {
		apart   time.Duration
		between model.Op
		want    int
	}{
		"in quick succession":          {time.Second, model.OpPreflight, 2},
		"minutes apart":                {time.Minute, model.OpPreflight, 0},
		"the guard may have fenced it": {time.Second, model.OpPromote, 0},
		"a step has stopped it":        {time.Second, model.OpStop, 0},
	} {
		var s model.State
		for i := range 6 {
			at := time.Unix(0, 0).Add(time.Duration(i) * tt.apart)
			for _, op := range []model.Op{model.OpStart, tt.between} {
				s.Steps = append(s.Steps, model.Step{Op: op, Node: "n1", Service: "db", Since: at,
					Outcome: &model.Outcome{Status: model.StatusDone, Ended: at}})
			}
		}
		if got := len(steplog.Of(&s, nil).CrashRestarts("n1", svc)); got != tt.want {
			t.Errorf("%s: got %d restarts, want %d", name, got, tt.want)
		}
	}
}
