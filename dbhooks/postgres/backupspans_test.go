package postgres

import (
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"ferryman"
	"ferryman/dbhooks/postgres/internal/pgbackrest"
)

const testSegment = 16 << 20

// testArchive has segments first to last of each timeline, and a backup in each given segment.
func testArchive(segments map[uint32][][2]uint64, histories map[uint32]string, backups ...[2]uint64) *walArchive {
	a := &walArchive{segmentSize: testSegment, segments: map[uint32][]uint64{}, histories: histories,
		chosen: map[uint32]time.Time{}}
	for timeline, runs := range segments {
		a.chosen[timeline] = time.Time{}
		for _, run := range runs {
			for n := run[0]; n <= run[1]; n++ {
				a.addSegment(segmentName(timeline, lsn(n*testSegment), testSegment))
			}
		}
	}
	for _, b := range backups {
		start := lsn(b[1]*testSegment + 40)
		a.backups = append(a.backups, baseBackup{Backup: pgbackrest.Backup{Label: fmt.Sprint(b[1])},
			timeline: uint32(b[0]), start: start, stop: start + 200})
	}
	return a
}

func TestSpans(t *testing.T) {
	type runs = map[uint32][][2]uint64
	fork := map[uint32]string{2: "1\t0/5000100\tno recovery target specified\n"}
	endingAt := func(lastRecord lsn) *walArchive {
		a := testArchive(runs{1: {{2, 5}}, 2: {{5, 7}}}, fork, [2]uint64{1, 2})
		a.lastRecords = map[uint32]lsn{1: lastRecord}
		return a
	}
	for _, c := range []struct {
		name    string
		archive *walArchive
		want    string // each span as backups>timeline:last segment, with ! for a gap
	}{
		{"across a 4 GiB boundary", testArchive(runs{1: {{250, 260}}}, nil, [2]uint64{1, 251}, [2]uint64{1, 258}),
			"251,258>1:260"},
		{"a missing segment", testArchive(runs{1: {{2, 4}, {6, 9}}}, nil, [2]uint64{1, 2}, [2]uint64{1, 7}),
			"2>1:4! 7>1:9"},
		{"a backup without its WAL", testArchive(runs{1: {{3, 9}}}, nil, [2]uint64{1, 2}), ""},
		{"a failover", testArchive(runs{1: {{2, 4}}, 2: {{5, 7}}}, fork, [2]uint64{1, 2}), "2>2:7"},
		{"a failover that lost a segment", testArchive(runs{1: {{2, 3}}, 2: {{5, 7}}}, fork, [2]uint64{1, 2}), "2>1:3!"},
		{"a promotion that has archived nothing", testArchive(runs{1: {{2, 4}}, 2: nil}, fork, [2]uint64{1, 2}), "2>1:4"},
		{"a last segment that was archived late", endingAt(0x5000088), "2>2:7"},
		{"a restore within the last segment", endingAt(0x5000100), "2>1:5 2>2:7"},
		{"a restore", testArchive(runs{1: {{2, 9}}, 2: {{5, 6}}}, fork, [2]uint64{1, 2}, [2]uint64{1, 8}),
			"2,8>1:9 2>2:6"},
	} {
		spans, _ := c.archive.spans()
		var got []string
		for _, s := range spans {
			var labels []string
			for _, b := range s.backups {
				labels = append(labels, b.Label)
			}
			text := fmt.Sprintf("%s>%d:%d", strings.Join(labels, ","), s.timelineOf(s.line, s.last), s.last)
			if s.gap != "" {
				text += "!"
			}
			got = append(got, text)
		}
		if text := strings.Join(got, " "); text != c.want {
			t.Errorf("%s: got spans %q, want %q", c.name, text, c.want)
		}
	}
}

func TestLatestRestoreIsRefusedAtGap(t *testing.T) {
	spans, current := testArchive(map[uint32][][2]uint64{1: {{2, 4}, {6, 9}}}, nil, [2]uint64{1, 2}).spans()
	c := backupCatalog{backups: []ferryman.Backup{{ID: "2"}}, spans: spans, current: current}
	_, err := c.plan(ferryman.RestoreTarget{}, ferryman.Place{})
	if !errors.Is(err, ferryman.ErrInvalid) || !strings.Contains(err.Error(), "000000010000000000000005") {
		t.Errorf("got %v, want a refusal that names the missing segment", err)
	}
}

func TestSegmentSizeIsDerivedFromBackups(t *testing.T) {
	for _, size := range []uint64{1 << 20, 16 << 20, 1 << 30} {
		b := baseBackup{timeline: 1, start: lsn(3*size + 40)}
		b.Archive.Start = segmentName(1, b.start, size)
		if got := segmentSizeOf([]baseBackup{b}); got != size {
			t.Errorf("got %d, want %d", got, size)
		}
	}
}

func TestArchiveClock(t *testing.T) {
	var clock archiveClock
	for i, step := range []struct {
		name     string
		snapshot string
		insert   lsn
		oldest   string
		want     int // the step whose time is covered; 0 for none
	}{
		{"a commit", "a", 0x2000100, "", 0},
		{"its segment is queued", "a", 0x3000028, "0000000000000002", 0},
		{"its segment is archived", "a", 0x3000028, "", 3},
		{"WAL without a commit", "a", 0x3000060, "", 4},
		{"another commit", "b", 0x3000200, "", 4},
		{"the archive fails", "c", 0x5000200, "0000000000000003", 4},
		{"it recovers in part", "c", 0x5000200, "0000000000000004", 5},
	} {
		got := clock.observe(archiveProgress{Now: instant{time.Unix(int64(i+1), 0)}, Snapshot: step.snapshot,
			Insert: step.insert, Oldest: step.oldest, Segment: testSegment})
		if max(got.Unix(), 0) != int64(step.want) {
			t.Errorf("%s: got the time of step %d, want %d", step.name, max(got.Unix(), 0), step.want)
		}
	}
}

func TestTimeLeftForWAL(t *testing.T) {
	d := &ferryman.Disk{Size: 100 << 30, Free: 14 << 30}
	for limit, want := range map[pgbackrest.Backlog]time.Duration{
		pgbackrest.UnlimitedBacklog: 14 * time.Hour, pgbackrest.DiskBacklog: 10 * time.Hour, 3 << 30: 2 * time.Hour,
	} {
		if got := timeLeft(1<<30, time.Hour, d, limit).Std(); got != want {
			t.Errorf("limit %d: got %s, want %s", limit, got, want)
		}
	}
}
