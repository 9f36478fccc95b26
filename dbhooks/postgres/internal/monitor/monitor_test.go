package monitor

import (
	"testing"
	"time"

	"ferryman/dbhooks/postgres/internal/session"
	"ferryman/model"
)

func TestArchiveFailureBeforeServerStartIsNotShown(t *testing.T) {
	t.Parallel()
	started := time.Now().Add(-time.Hour)
	for after, want := range map[time.Duration]string{-time.Minute: "", time.Minute: "segment"} {
		m := &Monitor{}
		m.slow = slowDetails{at: time.Now().Add(time.Hour), of: started,
			Archive: &archiverStats{Failed: session.Instant{Time: started.Add(after)}, File: "segment"}}
		d := model.Detail{Started: started}
		if m.AddSlowDetail(t.Context(), &d); d.Archive.File != want {
			t.Errorf("a failure %s after the start: got %q, want %q", after, d.Archive.File, want)
		}
	}
}
