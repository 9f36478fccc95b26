package backup

import (
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"ferryman/dbhooks/postgres/internal/pgbackrest"
	"ferryman/dbhooks/postgres/internal/wal"
	"ferryman/model"
)

const testSegment = 16 << 20

// testArchive has segments first to last of each timeline, and a backup in each given segment.
func testArchive(segments map[uint32][][2]uint64, histories map[uint32]string, backups ...[2]uint64) *walArchive {
	a := &walArchive{segmentSize: testSegment, segments: map[uint32][]uint64{}, Histories: histories,
		chosen: map[uint32]time.Time{}}
	for timeline, runs := range segments {
		a.chosen[timeline] = time.Time{}
		for _, run := range runs {
			for n := run[0]; n <= run[1]; n++ {
				a.addSegment(wal.SegmentName(timeline, wal.LSN(n*testSegment), testSegment))
			}
		}
	}
	for _, b := range backups {
		start := wal.LSN(b[1]*testSegment + 40)
		a.backups = append(a.backups, BaseBackup{Label: fmt.Sprint(b[1]),
			Timeline: uint32(b[0]), Start: start, stop: start + 200})
	}
	return a
}

func TestArchivedWALIsSplitIntoSpansAtGapsAndForks(t *testing.T) {
	type runs = map[uint32][][2]uint64
	fork := map[uint32]string{2: "1\t0/5000100\tno recovery target specified\n"}
	endingAt := func(lastRecord wal.LSN) *walArchive {
		a := testArchive(runs{1: {{2, 5}}, 2: {{5, 7}}}, fork, [2]uint64{1, 2})
		a.lastRecords = map[uint32]wal.LSN{1: lastRecord}
		return a
	}
	ofStandby := func(a *walArchive) *walArchive {
		for i := range a.backups {
			a.backups[i].Standby = new(pgbackrest.StandbyCopy)
		}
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
		{"a standby's backup ahead of the archive", ofStandby(testArchive(runs{1: {{2, 4}}}, nil, [2]uint64{1, 2}, [2]uint64{1, 5})),
			"2>1:4 5>1:5"},
		{"a standby's backup without its last segment", ofStandby(testArchive(runs{1: {{3, 9}}}, nil, [2]uint64{1, 2})), "2>1:2!"},
		{"a failover", testArchive(runs{1: {{2, 4}}, 2: {{5, 7}}}, fork, [2]uint64{1, 2}), "2>2:7"},
		{"a restore whose abandoned WAL was never archived", testArchive(runs{1: {{2, 4}}, 2: {{5, 7}}},
			map[uint32]string{2: "1\t0/5000100\tbefore 2027-01-04 01:00:00+00\n"}, [2]uint64{1, 2}), "2>1:4 2>2:7"},
		{"a restore to the very end of an abandoned timeline", testArchive(runs{1: {{2, 4}}, 2: {{3, 4}}, 3: {{5, 6}}},
			map[uint32]string{2: "1\t0/3000100\tbefore then\n", 3: "1\t0/5000000\tafter LSN 0/4000028\n"}, [2]uint64{1, 2}),
			"2>1:4 2>2:4 2>3:6"},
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
			for _, b := range s.Backups {
				labels = append(labels, b.Label)
			}
			text := fmt.Sprintf("%s>%d:%d", strings.Join(labels, ","), s.timelineOf(s.Line, s.last), s.last)
			if s.Gap != "" {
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
	c := Catalog{backups: []model.Backup{{ID: "2"}}, Spans: spans, Current: current}
	_, err := c.plan(model.RestoreTarget{}, model.Place{})
	if !errors.Is(err, model.ErrInvalid) || !strings.Contains(err.Error(), "000000010000000000000005") {
		t.Errorf("got %v, want a refusal that names the missing segment", err)
	}
}

func TestRestoreTargetInTheSecondWhenTheBackupEnded(t *testing.T) {
	ended := time.Date(2027, 1, 4, 1, 0, 0, 0, time.UTC)
	a := testArchive(map[uint32][][2]uint64{1: {{2, 4}}}, nil, [2]uint64{1, 2})
	a.backups[0].ended = ended
	spans, _ := a.spans()
	spans[0].LastCommit = ended.Add(time.Minute)
	for after, usable := range map[time.Duration]bool{-time.Microsecond: false, 0: true, time.Second / 2: true} {
		p, err := Catalog{Spans: spans}.plan(model.RestoreTarget{Time: ended.Add(after)}, model.Place{})
		if got := err == nil && p.Base.Label == "2"; got != usable {
			t.Errorf("%s after the backup's end: got backup %q, %v; want usable=%t", after, p.Base.Label, err, usable)
		}
	}
}

func TestRetentionKeepsTheBaseOfARestore(t *testing.T) {
	hour := func(n uint64) time.Time { return time.Unix(int64(n)*3600, 0) }
	// A restore at hour 10 went back to segment 5, before backup 8. Backup 12 is the next one.
	a := testArchive(map[uint32][][2]uint64{1: {{2, 9}}, 2: {{5, 14}}}, map[uint32]string{2: "1\t0/5000100\tbefore then\n"},
		[2]uint64{1, 2}, [2]uint64{1, 8}, [2]uint64{2, 12})
	for i, b := range a.backups {
		a.backups[i].ended = hour(a.number(b.Start))
	}
	a.chosen[2] = hour(10)
	spans, _ := a.spans()
	for i, s := range spans {
		spans[i].LastCommit = hour(s.last)
	}
	for kept, want := range map[uint64]string{8: "8 2", 12: "12"} {
		if got := strings.Join(Catalog{Spans: spans}.basesAfter(hour(kept)), " "); got != want {
			t.Errorf("the times after backup %d need backups %q, want %q", kept, got, want)
		}
	}
}

func TestSegmentSizeIsDerivedFromBackups(t *testing.T) {
	for _, size := range []uint64{1 << 20, 16 << 20, 1 << 30} {
		b := BaseBackup{Timeline: 1, Start: wal.LSN(3*size + 40)}
		b.Archive.Start = wal.SegmentName(1, b.Start, size)
		if got := segmentSizeOf([]BaseBackup{b}); got != size {
			t.Errorf("got %d, want %d", got, size)
		}
	}
}

func TestLSNInAnUnknownFormatIsAnError(t *testing.T) {
	for lsn, known := range map[string]bool{"0/3000028": true, "": true, "50331688": false} {
		var b pgbackrest.Backup
		b.LSN.Stop = lsn
		if err := checkPositions([]pgbackrest.Backup{b}); (err == nil) != known {
			t.Errorf("%q: got %v", lsn, err)
		}
	}
}
