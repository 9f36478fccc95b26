package plan_test

import (
	"strings"
	"testing"
	"time"

	"ferryman/agent/plan"
	"ferryman/model"
)

func TestFailoverIsAnnouncedOnlyIfItCanBegin(t *testing.T) {
	t.Parallel()
	for name, change := range map[string]func(*model.State){
		"automatic": func(*model.State) {},
		"suspended": func(s *model.State) { s.Failovers = []time.Time{t0, t0, t0} },
		"manual":    func(s *model.State) { s.Accepted.Document.Database.Failover.Mode = model.FailoverManual },
		"paused":    func(s *model.State) { s.Unmanaged = &model.Hold{} },
		"frozen":    func(s *model.State) { s.Frozen = &model.Hold{} },
	} {
		x := watched(3).silent("n1", time.Second)
		change(&x.s)
		if got := waits(plan.Next(x.s, x.v, t0)); strings.Contains(got, "a failover will begin") != (name == "automatic") {
			t.Errorf("%s: got %s", name, got)
		}
	}
}
