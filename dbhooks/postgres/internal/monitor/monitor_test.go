package monitor

import (
	"encoding/json"
	"testing"
	"time"

	"ferryman/dbhooks/postgres/internal/postmaster"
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

func TestSilenceEndsWithAMessageFromASynchronousStandby(t *testing.T) {
	t.Parallel()
	m, now := &Monitor{}, time.Now()
	for i, tt := range []struct {
		info string // a second after the previous one
		want time.Duration
	}{
		{`{"started": "a", "sync": "s", "replicas": [{"priority": 1, "replied": "1"}, {"replied": "1"}]}`, 0},
		{`{"started": "a", "sync": "s", "replicas": [{"priority": 1, "replied": "1"}, {"replied": "2"}]}`, time.Second},
		{`{"started": "a", "sync": "s"}`, 2 * time.Second},
		{`{"started": "a", "sync": "s", "replicas": [{"priority": 1, "replied": "0"}]}`, 0},
		{`{"started": "a", "replicas": [{"replied": "3"}]}`, 0},
		{`{"started": "b"}`, 0},
		{`{"started": "b", "replica": true}`, 0},
		{`{"started": "b"}`, 0},
	} {
		var in session.Info
		if err := json.Unmarshal([]byte(tt.info), &in); err != nil {
			t.Fatal(err)
		}
		if got := m.Silence(in, now.Add(time.Duration(i)*time.Second)); got != tt.want {
			t.Errorf("observation %d: got %s, want %s", i, got, tt.want)
		}
	}
}

func TestReplayProgressCountsFromItsBeginning(t *testing.T) {
	t.Parallel()
	var m Monitor
	for _, tt := range []struct{ lsn, want model.Bytes }{{5000, 0}, {5300, 300}, {4000, 0}, {4100, 100}} {
		if got := m.ReplayedSoFar(&model.Work{What: postmaster.Replaying, Done: tt.lsn}).Done; got != tt.want {
			t.Errorf("at %d: got %d, want %d", tt.lsn, got, tt.want)
		}
	}
}
