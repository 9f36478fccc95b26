package wal

import (
	"encoding/binary"
	"hash/crc32"
	"os"
	"path/filepath"
	"slices"
	"testing"
)

func TestLineageContains(t *testing.T) {
	t.Parallel()
	p := Lineage{Position{"7", 3, 500, TimelineNames{2: "aa", 3: "bb"}}, []Branch{{1, 100}, {2, 300}}}
	tests := []struct {
		name, history string
		at            LSN
		want          bool
	}{
		{"end of the current timeline", "7/3/bb", 500, true},
		{"past the end of the current timeline", "7/3/bb", 501, false},
		{"another timeline with the current number", "7/3/cc", 400, false},
		{"parent timeline at the fork", "7/2/aa", 300, true},
		{"parent timeline past the fork", "7/2/aa", 301, false},
		{"another timeline with the parent's number", "7/2/cc", 200, false},
		{"parent timeline without a name", "7/2/", 200, true},
		{"first timeline at the fork", "7/1/", 100, true},
		{"first timeline past the fork", "7/1/", 101, false},
		{"another database", "8/3/bb", 1, false},
		{"future timeline", "7/4/dd", 1, false},
		{"empty history", "", 0, false},
	}
	for _, tt := range tests {
		if got := p.Contains(tt.history, tt.at); got != tt.want {
			t.Errorf("%s: got %t, want %t", tt.name, got, tt.want)
		}
	}
}

func TestLineageSegmentName(t *testing.T) {
	t.Parallel()
	const size = 1 << 24
	p := Lineage{Position{"7", 4, 9 * size, nil}, []Branch{{1, 2 * size}, {2, 5*size + 10}, {3, 5*size + 20}}}
	for at, want := range map[LSN]string{
		2*size - 1: "000000010000000000000001",
		2 * size:   "000000020000000000000002",
		5 * size:   "000000040000000000000005",
		8 * size:   "000000040000000000000008",
	} {
		if got := p.Segment(at, size); got != want {
			t.Errorf("LSN %s: got %s, want %s", at, got, want)
		}
	}
}

func TestParseBranches(t *testing.T) {
	t.Parallel()
	got := ParseBranches("1\t0/1741908\tno recovery target specified\n\n# a word\n2\t1A/FF000028\tno recovery target specified\n")
	want := []Branch{{1, 0x1741908}, {2, 0x1AFF000028}}
	if len(got) != 2 || got[0] != want[0] || got[1] != want[1] {
		t.Errorf("got %v, want %v", got, want)
	}
}

func TestForksFromDetectsDivergenceFromARemoteTimeline(t *testing.T) {
	t.Parallel()
	on := func(timeline uint32, at LSN, before ...Branch) Lineage {
		return Lineage{Position{System: "7", Timeline: timeline, LSN: at}, before}
	}
	line := on(3, 500, Branch{1, 100})
	for name, c := range map[string]struct {
		own  Lineage
		want bool
	}{
		"at the fork":                   {on(1, 100), false},
		"beyond the fork":               {on(1, 101), true},
		"ahead on the same timeline":    {on(3, 900, Branch{1, 100}), false},
		"on a later timeline":           {on(4, 900, Branch{1, 100}, Branch{3, 600}), false},
		"on a sibling timeline":         {on(2, 150, Branch{1, 100}), true},
		"same number, but another fork": {on(3, 150, Branch{1, 90}), true},
	} {
		if got := c.own.ForksFrom(line); got != c.want {
			t.Errorf("%s: got %t, want %t", name, got, c.want)
		}
	}
}

func TestWALEndsBeforeStaleRecords(t *testing.T) {
	t.Parallel()
	const (
		size, page = 1 << 20, 8192
		segment    = LSN(9 * size)
		recycled   = LSN(4 * size) // the segment that the file held before
		length     = 64            // of every record
	)
	for _, test := range []struct {
		name      string
		continued LSN   // bytes of a record that began in the previous segment
		previous  []LSN // the link of each record
		valid     LSN   // how many of the records count
	}{
		{"no stale record", 0, []LSN{segment - length, segment + LongHeaderSize}, 2},
		{"stale record from an older segment", 0, []LSN{segment - length, recycled + LongHeaderSize, recycled + LongHeaderSize + length}, 1},
		{"stale record from a later segment of an abandoned timeline", 0, []LSN{segment - length, segment + size + LongHeaderSize}, 1},
		{"stale record from the same segment", 0, []LSN{segment - length, segment + LongHeaderSize, segment + LongHeaderSize}, 2},
		{"after a record that spans several segments", 16, []LSN{segment - 3*size, segment + LongHeaderSize + 16}, 2},
		{"stale record after one that spans several segments", 16, []LSN{segment - 3*size, recycled + LongHeaderSize + 16}, 1},
	} {
		t.Run(test.name, func(t *testing.T) {
			t.Parallel()
			order, file := binary.LittleEndian, make([]byte, page)
			order.PutUint16(file, 0xD110)
			order.PutUint64(file[8:], uint64(segment))
			order.PutUint32(file[32:], size)
			order.PutUint32(file[36:], page)
			if test.continued > 0 {
				order.PutUint16(file[2:], flagContinuation)
				order.PutUint32(file[16:], uint32(test.continued))
			}
			first := LongHeaderSize + test.continued
			for i, previous := range test.previous {
				record := file[int(first)+i*length:][:length]
				order.PutUint32(record, length)
				order.PutUint64(record[8:], uint64(previous))
				sum := crc32.Checksum(record[recordHeaderSize:], castagnoli)
				order.PutUint32(record[20:], crc32.Update(sum, castagnoli, record[:20]))
			}
			dir := t.TempDir()
			if err := os.WriteFile(filepath.Join(dir, SegmentName(1, segment, size)), file, 0o600); err != nil {
				t.Fatal(err)
			}
			l, err := Open(dir)
			if err != nil {
				t.Fatal(err)
			}
			defer l.Close()

			want := segment + first + test.valid*length
			if _, end, err := l.End(1, segment+first); err != nil || end != want {
				t.Errorf("the WAL ends at %s (%v), want %s", end, err, want)
			}
			if _, _, err := l.End(1, want); err == nil {
				t.Errorf("reading from %s found a record", want)
			}
		})
	}
}

// A promotion fills the rest of the new timeline's first segment with copies of the page on which
// that timeline begins. pg_rewind copies this file, and the standby then overwrites it in part.
func TestWALEndsBeforeCopiesOfAnEarlierPage(t *testing.T) {
	t.Parallel()
	const size, page, length, segment = 1 << 20, 8192, 64, LSN(1 << 20)
	// The record that crosses into the third page ends where a record of the first page begins.
	lengths := append(slices.Repeat([]int{length}, 10), 2*page-2*pageHeaderSize-5*length, length, length)
	order, file, ends := binary.LittleEndian, make([]byte, 3*page), []int{}
	at, previous := 0, LSN(0)
	for _, total := range lengths {
		record := make([]byte, total)
		order.PutUint32(record, uint32(total))
		order.PutUint64(record[8:], uint64(previous))
		sum := crc32.Checksum(record[recordHeaderSize:], castagnoli)
		order.PutUint32(record[20:], crc32.Update(sum, castagnoli, record[:20]))
		previous = segment + LSN(max(at, LongHeaderSize))
		for len(record) > 0 {
			if at%page == 0 {
				order.PutUint16(file[at:], 0xD110)
				order.PutUint64(file[at+8:], uint64(segment)+uint64(at))
				if at == 0 {
					order.PutUint32(file[32:], size)
					order.PutUint32(file[36:], page)
					at = LongHeaderSize
				} else {
					order.PutUint16(file[at+2:], flagContinuation)
					order.PutUint32(file[at+16:], uint32(len(record)))
					at += pageHeaderSize
				}
			}
			n := copy(file[at:at-at%page+page], record)
			at, record = at+n, record[n:]
		}
		ends = append(ends, at)
	}

	for _, received := range ends[10:] {
		standby, dir := slices.Clone(file), t.TempDir()
		copy(standby[received:], file[received%page:page])
		if err := os.WriteFile(filepath.Join(dir, SegmentName(1, segment, size)), standby, 0o600); err != nil {
			t.Fatal(err)
		}
		want := segment + LSN(received)
		for _, from := range ends[:slices.Index(ends, received)+1] {
			l, err := Open(dir)
			if err != nil {
				t.Fatal(err)
			}
			_, end, err := l.End(1, segment+LSN(from))
			l.Close()
			if from == received && err == nil || from < received && (err != nil || end != want) {
				t.Errorf("read from %s, the WAL ends at %s (%v), want %s", segment+LSN(from), end, err, want)
			}
		}
	}
}

// Situation: a crash lost the rest of a record, and the next record has taken its place.
func TestWALContinuesAfterAnOverwrittenRecord(t *testing.T) {
	t.Parallel()
	const size, page, length, segment = 1 << 20, 8192, 64, LSN(1 << 20)
	for magic, flag := range map[uint16]uint16{0xD118: 8, 0xD122: 4} { // PostgreSQL 18 and 19
		order, file, dir := binary.LittleEndian, make([]byte, 2*page), t.TempDir()
		for _, at := range []int{0, page} {
			order.PutUint16(file[at:], magic)
			order.PutUint64(file[at+8:], uint64(segment)+uint64(at))
		}
		order.PutUint32(file[32:], size)
		order.PutUint32(file[36:], page)
		order.PutUint32(file[LongHeaderSize:], 2*page) // the length of the incomplete record
		order.PutUint16(file[page+2:], flag)
		record := file[page+pageHeaderSize:][:length]
		order.PutUint32(record, length)
		sum := crc32.Checksum(record[recordHeaderSize:], castagnoli)
		order.PutUint32(record[20:], crc32.Update(sum, castagnoli, record[:20]))
		if err := os.WriteFile(filepath.Join(dir, SegmentName(1, segment, size)), file, 0o600); err != nil {
			t.Fatal(err)
		}
		l, err := Open(dir)
		if err != nil {
			t.Fatal(err)
		}
		defer l.Close()
		const want = segment + page + pageHeaderSize + length
		if _, end, err := l.End(1, segment+LongHeaderSize); err != nil || end != want {
			t.Errorf("magic %X: the WAL ends at %s (%v), want %s", magic, end, err, want)
		}
	}
}

func TestPositionIsWithin(t *testing.T) {
	own := Position{System: "7", Timeline: 2, LSN: 100, Names: TimelineNames{2: "a"}}
	for _, c := range []struct {
		history  string
		position uint64
		want     bool
	}{{"7/2/a", 100, true}, {"7/2/", 101, true}, {"7/2/a", 99, false}, {"7/2/b", 200, false}, {"7/3/c", 200, false}, {"", 200, false}} {
		if got := own.IsWithin(c.history, c.position); got != c.want {
			t.Errorf("IsWithin(%q, %d) = %t", c.history, c.position, got)
		}
	}
}
