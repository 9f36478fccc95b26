package state_test

import (
	"compress/gzip"
	"encoding/json"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"ferryman/agent/state"
)

// recordedEntry is a Raft log entry with the result that a released agent got from applying it.
type recordedEntry struct {
	Entry    string
	Refused  bool
	Events   int
	Snapshot json.RawMessage // after some entries only
}

// Each folder of testdata holds Raft logs that the simulation wrote with the code of that release.
// Never regenerate them: an agent that replays a log differently diverges from the older agents.
func TestReleasedLogsReplayUnchanged(t *testing.T) {
	t.Parallel()
	files, err := filepath.Glob("testdata/*/log-*.json.gz")
	if err != nil || len(files) == 0 {
		t.Fatalf("found no recorded logs: %v", err)
	}
	for _, file := range files {
		t.Run(file, func(t *testing.T) {
			store, failed := newStore(t)
			for i, want := range readRecordedLog(t, file) {
				got := store.Apply(uint64(i+1), []byte(want.Entry)).(state.Applied)
				if *failed != nil || (got.Err != nil) != want.Refused || len(got.Events) != want.Events {
					t.Fatalf("entry %d: got %d events and error %v, want %d events and refused=%t\n%s",
						i+1, len(got.Events), got.Err, want.Events, want.Refused, want.Entry[1:])
				}
				if want.Snapshot == nil {
					continue
				}
				checkSnapshot(t, store, want.Snapshot)
				if err := store.Restore(want.Snapshot); err != nil {
					t.Fatal(err)
				}
				checkSnapshot(t, store, want.Snapshot)
			}
		})
	}
}

func readRecordedLog(t *testing.T, file string) (log []recordedEntry) {
	t.Helper()
	f, err := os.Open(file)
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	r, err := gzip.NewReader(f)
	if err == nil {
		err = json.NewDecoder(r).Decode(&log)
	}
	if err != nil {
		t.Fatal(err)
	}
	return log
}

// checkSnapshot compares everything but the wording of events and reasons.
func checkSnapshot(t *testing.T, store *state.Store, recorded json.RawMessage) {
	t.Helper()
	lines := func(snapshot json.RawMessage) []string {
		indented, err := json.MarshalIndent(snapshot, "", "")
		if err != nil {
			t.Fatal(err)
		}
		return strings.Split(string(indented), "\n")
	}
	snapshot, err := store.Snapshot()
	if err != nil {
		t.Fatal(err)
	}
	got, want := lines(snapshot), lines(recorded)
	for i := range min(len(got), len(want)) {
		key, _, _ := strings.Cut(want[i], ":")
		reworded := (key == `"text"` || key == `"reason"`) && strings.HasPrefix(got[i], key)
		if got[i] != want[i] && !reworded {
			t.Fatalf("the snapshot has %s instead of %s, after\n%s",
				got[i], want[i], strings.Join(want[max(0, i-10):i], "\n"))
		}
	}
}
