package plan_test

import (
	"strings"
	"testing"
	"time"

	"ferryman"
	"ferryman/agent/plan"
)

func TestFailoverIsAnnouncedOnlyIfItCanBegin(t *testing.T) {
	t.Parallel()
	for name, change := range map[string]func(*ferryman.State){
		"automatic": func(*ferryman.State) {},
		"suspended": func(s *ferryman.State) { s.Failovers = []time.Time{t0, t0, t0} },
		"manual":    func(s *ferryman.State) { s.Accepted.Document.Database.Failover.Mode = ferryman.FailoverManual },
		"paused":    func(s *ferryman.State) { s.Unmanaged = &ferryman.Hold{} },
		"frozen":    func(s *ferryman.State) { s.Frozen = &ferryman.Hold{} },
	} {
		x := watched(3).silent("n1", time.Second)
		change(&x.s)
		if got := waits(plan.Next(x.s, x.v, t0)); strings.Contains(got, "a failover will begin") != (name == "automatic") {
			t.Errorf("%s: got %s", name, got)
		}
	}
}
