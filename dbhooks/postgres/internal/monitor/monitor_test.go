package monitor

import (
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"ferryman/dbhooks/postgres/internal/postmaster"
	"ferryman/dbhooks/postgres/internal/session"
	"ferryman/dbhooks/postgres/internal/wal"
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

func TestCommitsStalled(t *testing.T) {
	t.Parallel()
	const one, both = "ANY 1 (a, b)", "ANY 2 (a, b)"
	stuck := func(wal.LSN) []wal.LSN { return []wal.LSN{50, 50} }
	oneStuck := func(end wal.LSN) []wal.LSN { return []wal.LSN{end - 1, 50} }
	// Each letter is the oldest waiting commit in one second, and a dot is none.
	for _, tt := range []struct {
		name, sync, commits string
		flushed             func(end wal.LSN) []wal.LSN
		want                bool
	}{
		{"a patient client", one, "aaaa", stuck, true},
		{"a brief wait", one, "..aa", stuck, false},
		{"clients cancel", one, "aabb", stuck, true},
		{"clients cancel and pause", one, "a.b.", stuck, true},
		{"nobody commits", one, "....", stuck, false},
		{"the other standby confirms", one, "abcd", oneStuck, false},
		{"both are needed", both, "abcd", oneStuck, true},
		{"the server is not queried", one, "a...", func(wal.LSN) []wal.LSN { return nil }, false},
		{"replication is asynchronous now", "", "a...", stuck, false},
	} {
		var m Monitor
		var got bool
		for i, commit := range tt.commits {
			end := wal.LSN(100 + i)
			got = m.CommitsStalled(session.Info{Sync: tt.sync, Waiting: strings.Trim(string(commit), "."),
				LSN: end, Flushed: tt.flushed(end)}, time.Unix(int64(i+1), 0))
		}
		if got != tt.want {
			t.Errorf("%s: got %t, want %t", tt.name, got, tt.want)
		}
	}
}

func TestCommitDelay(t *testing.T) {
	t.Parallel()
	// Each letter is the oldest waiting commit in one second, and a dot is none.
	for _, tt := range []struct {
		name, commits string
		lag           float64
		stalled       bool
		want          time.Duration
	}{
		{"fast commits", "abcdefgh", 0.01, false, 0},
		{"one brief delay", "aaab", 0, false, 0},
		{"one commit waits while WAL trickles", "aaaaaa", 0, false, 5 * time.Second},
		{"every commit is slow", "ab.cd.", 1.6, false, 2 * time.Second},
		{"lag that no commit waits for", "......", 9, false, 0},
		{"the delay is over", "aaaaaa.", 0, false, 0},
		{"a stall is over", "aaaaaa.", 6, true, 0},
	} {
		var m Monitor
		var got time.Duration
		for i, commit := range tt.commits {
			in := session.Info{Waiting: strings.Trim(string(commit), "."), SyncLag: tt.lag}
			got = m.CommitDelay(in, tt.stalled && in.Waiting != "", time.Unix(int64(i+1), 0))
		}
		if got != tt.want {
			t.Errorf("%s: got %s, want %s", tt.name, got, tt.want)
		}
	}
}

func TestWarningBeforeMultixactMembersRunOut(t *testing.T) {
	t.Parallel()
	data := t.TempDir()
	members := filepath.Join(data, "pg_multixact", "members")
	first := filepath.Join(members, "0")
	if err := errors.Join(os.MkdirAll(members, 0o700), os.WriteFile(first, nil, 0o600)); err != nil {
		t.Fatal(err)
	}
	memberFiles = 8
	before := MultixactWarnings(session.Info{}, data)
	for i := range 5 {
		if err := os.Link(first, fmt.Sprint(first, i)); err != nil {
			t.Fatal(err)
		}
	}
	if after := MultixactWarnings(session.Info{}, data); len(before) != 0 || len(after) != 1 {
		t.Errorf("got %q, and then %q", before, after)
	}
}
