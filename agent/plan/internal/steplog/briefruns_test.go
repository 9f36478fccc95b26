package steplog

import (
	"testing"
	"time"

	"ferryman/model"
)

func TestRepeatedStartsAreACrashLoopWithoutAnExitStatus(t *testing.T) {
	t.Parallel()
	svc := model.ServiceStatus{Service: model.Service{Slot: "db"}, Traits: model.Traits{FenceStops: true}}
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
		for i := range maxBriefRuns + 3 {
			at := time.Unix(0, 0).Add(time.Duration(i) * tt.apart)
			for _, op := range []model.Op{model.OpStart, tt.between} {
				s.Ledger = append(s.Ledger, model.Step{Op: op, Node: "n1", Service: "db", Since: at,
					Outcome: &model.Outcome{Status: model.StatusDone, Ended: at}})
			}
		}
		if got := len(Of(&s, nil).CrashRestarts("n1", svc)); got != tt.want {
			t.Errorf("%s: got %d restarts, want %d", name, got, tt.want)
		}
	}
}
