package ferryman_test

import (
	"strings"
	"testing"

	"ferryman"
)

func TestStoppedReplayBlocksOnlyCommitsThatAwaitIt(t *testing.T) {
	t.Parallel()
	for name, tt := range map[string]struct {
		primary, replica ferryman.Detail
		blocked          bool
	}{
		"replaying":       {ferryman.Detail{AwaitsReplay: true}, ferryman.Detail{}, false},
		"paused":          {ferryman.Detail{AwaitsReplay: true}, ferryman.Detail{Paused: true}, true},
		"blocked":         {ferryman.Detail{AwaitsReplay: true}, ferryman.Detail{ReplayBlocked: true}, true},
		"flush is enough": {ferryman.Detail{}, ferryman.Detail{Paused: true}, false},
	} {
		p := newPair()
		p.primary.Detail, p.replica.Detail = &tt.primary, &tt.replica
		w := p.AssessWrites()
		unavailable, named := w.Status == ferryman.WritesUnavailable, strings.Contains(w.Reason, "blocked on n2")
		if unavailable != tt.blocked || named != tt.blocked {
			t.Errorf("%s: got %+v, want commits blocked by n2: %t", name, w, tt.blocked)
		}
	}
}
