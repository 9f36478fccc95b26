package backup

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"ferryman/dbhooks"
	"ferryman/dbhooks/postgres/internal/wal"
)

func TestOwnerRecordDropsTimelinesThatAStandbyClusterAbandoned(t *testing.T) {
	data := t.TempDir()
	if err := os.Mkdir(filepath.Join(data, wal.DirName), 0o700); err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(wal.HistoryPath(data, 3), []byte("2\t0/5000100\tpromoted\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	for _, c := range []struct {
		name     string
		timeline OwnedTimeline
		kept     bool
	}{
		{"own timeline that forked before the source's is dropped", OwnedTimeline{System: "7", Timeline: 4, Origin: "2 0/4000000"}, false},
		{"own timeline with a number that the source has used is dropped", OwnedTimeline{System: "7", Timeline: 3, Origin: "2 0/4000000"}, false},
		{"own timeline that this node has yet to reach is kept", OwnedTimeline{System: "7", Timeline: 3, Origin: "2 0/5000100"}, true},
		{"own timeline from before a demotion is kept", OwnedTimeline{System: "7", Timeline: 2, Origin: "1 0/3000000"}, true},
		{"source's timeline is kept", OwnedTimeline{System: "7", Timeline: 4, Origin: "2 0/4000000", Followed: true}, true},
		{"another database's timeline is kept", OwnedTimeline{System: "6", Timeline: 4, Origin: "2 0/4000000"}, true},
	} {
		left := Owner{Timelines: []OwnedTimeline{c.timeline}}.withoutAbandoned("7", 2, data).Timelines
		if kept := slices.Contains(left, c.timeline); kept != c.kept {
			t.Errorf("%s: got kept = %t, want %t", c.name, kept, c.kept)
		}
	}
}

func TestForeignOwnerOfSecondRepositoryGivesNoAdviceToDemote(t *testing.T) {
	job := dbhooks.BackupJob{Repository: dbhooks.Repository{Cluster: "west"}, Second: true}
	owner := Owner{Cluster: "east", Replaced: "west"}
	if err := checkOwner(job, owner); err == nil || strings.Contains(err.Error(), "demote") {
		t.Errorf("got %v, want a refusal without advice to demote", err)
	}
}
