package monitor

import (
	"encoding/binary"
	"errors"
	"os"
	"path/filepath"
	"testing"

	"ferryman/dbhooks/postgres/internal/session"
	"ferryman/dbhooks/postgres/internal/wal"
)

func TestIncompleteRecordAtTheStartOfASegment(t *testing.T) {
	t.Parallel()
	const segmentSize, pageSize, start = 1 << 20, 8192, 4 << 20
	segment, order := make([]byte, segmentSize), binary.LittleEndian
	order.PutUint16(segment, 0xD110) // the page magic of PostgreSQL 15
	order.PutUint16(segment[2:], 2)  // XLP_LONG_HEADER
	order.PutUint32(segment[4:], 1)
	order.PutUint64(segment[8:], start)
	order.PutUint32(segment[32:], segmentSize)
	order.PutUint32(segment[36:], pageSize)
	order.PutUint32(segment[wal.LongHeaderSize:], 3*pageSize) // the record's length
	data := t.TempDir()
	path := filepath.Join(data, wal.DirName, wal.SegmentName(1, start, segmentSize))
	if err := errors.Join(os.Mkdir(filepath.Dir(path), 0o700), os.WriteFile(path, segment, 0o600)); err != nil {
		t.Fatal(err)
	}

	in := session.Info{Replica: true, Timeline: 1, Replayed: start, LSN: start + pageSize}
	new(Monitor).AlignToRecord(data, &in)
	if in.LSN != start {
		t.Errorf("got LSN %s, want %s, where the incomplete record begins", in.LSN, wal.LSN(start))
	}
}
