package postgres

import (
	"testing"
	"time"

	"ferryman"
)

func TestArchiveFailureOfAnEarlierTermIsNotShown(t *testing.T) {
	t.Parallel()
	started := time.Now().Add(-time.Hour)
	for after, want := range map[time.Duration]string{-time.Minute: "", time.Minute: "segment"} {
		e := &Engine{}
		e.cfg.Dir = t.TempDir()
		e.slow = slow{at: time.Now().Add(time.Hour), of: started,
			Archive: &archive{Failed: instant{started.Add(after)}, File: "segment"}}
		d := ferryman.Detail{Started: started}
		if e.Detail(t.Context(), &d); d.Archive.File != want {
			t.Errorf("a failure %s after the start: got %q, want %q", after, d.Archive.File, want)
		}
	}
}
