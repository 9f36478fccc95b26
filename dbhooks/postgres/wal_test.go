package postgres

import (
	"encoding/binary"
	"hash/crc32"
	"os"
	"path/filepath"
	"testing"
)

func TestWALEndsBeforeStaleRecords(t *testing.T) {
	t.Parallel()
	const (
		size, page = 1 << 20, 8192
		segment    = lsn(9 * size)
		recycled   = lsn(4 * size) // the segment that the file held before
		length     = 64            // of every record
	)
	for _, test := range []struct {
		name      string
		continued lsn   // bytes of a record that began in the previous segment
		previous  []lsn // the link of each record
		valid     lsn   // how many of the records count
	}{
		{"no stale record", 0, []lsn{segment - length, segment + longHead}, 2},
		{"from an older segment", 0, []lsn{segment - length, recycled + longHead, recycled + longHead + length}, 1},
		{"from a later segment of an abandoned timeline", 0, []lsn{segment - length, segment + size + longHead}, 1},
		{"after a record that spans several segments", 16, []lsn{segment - 3*size, segment + longHead + 16}, 2},
		{"stale after such a record", 16, []lsn{segment - 3*size, recycled + longHead + 16}, 1},
	} {
		t.Run(test.name, func(t *testing.T) {
			t.Parallel()
			order, file := binary.LittleEndian, make([]byte, page)
			order.PutUint16(file, 0xD110)
			order.PutUint64(file[8:], uint64(segment))
			order.PutUint32(file[32:], size)
			order.PutUint32(file[36:], page)
			if test.continued > 0 {
				order.PutUint16(file[2:], continues)
				order.PutUint32(file[16:], uint32(test.continued))
			}
			first := longHead + test.continued
			for i, previous := range test.previous {
				record := file[int(first)+i*length:][:length]
				order.PutUint32(record, length)
				order.PutUint64(record[8:], uint64(previous))
				sum := crc32.Checksum(record[recordHead:], castagnoli)
				order.PutUint32(record[20:], crc32.Update(sum, castagnoli, record[:20]))
			}
			dir := t.TempDir()
			if err := os.WriteFile(filepath.Join(dir, segmentName(1, segment, size)), file, 0o600); err != nil {
				t.Fatal(err)
			}
			l, err := openWAL(dir)
			if err != nil {
				t.Fatal(err)
			}
			defer l.Close()

			want := segment + first + test.valid*length
			if _, end, err := l.end(1, segment+first); err != nil || end != want {
				t.Errorf("the WAL ends at %s (%v), want %s", end, err, want)
			}
			if _, _, err := l.end(1, want); err == nil {
				t.Errorf("reading from %s found a record", want)
			}
		})
	}
}
