package postgres

import (
	"encoding/binary"
	"errors"
	"fmt"
	"time"
)

// segmentSummary describes the records that lie wholly within a WAL segment.
type segmentSummary struct {
	// lastRecord is the LSN at which the last one begins, or 0 if there is none.
	lastRecord lsn
	// lastCommit is the latest time in a commit or abort record, or zero. Only such a record can
	// end a recovery to a time.
	lastCommit time.Time
}

// summarizeSegment reads the segment that begins at the given LSN, which must be alone in dir.
func summarizeSegment(dir string, timeline uint32, begin lsn) (s segmentSummary, err error) {
	l, err := openWAL(dir)
	if err != nil {
		return s, err
	}
	defer l.Close()
	at, err := l.firstRecord(timeline, begin)
	for err == nil {
		var next lsn
		if next, err = l.next(timeline, at); err == nil {
			if committed := commitTime(l.record); committed.After(s.lastCommit) {
				s.lastCommit = committed
			}
			s.lastRecord, at = at, next
		}
	}
	if !errors.Is(err, errEnd) {
		return s, fmt.Errorf("cannot read WAL segment %s: %w", l.name, err)
	}
	return s, nil
}

// firstRecord skips the rest of a record that began before the page at the given LSN.
func (l *log) firstRecord(timeline uint32, at lsn) (lsn, error) {
	for ; ; at += lsn(l.page) {
		page, err := l.at(timeline, at)
		if err != nil || binary.LittleEndian.Uint16(page[2:])&continues == 0 {
			return at, err
		}
		if end := l.head(at) + (uint64(binary.LittleEndian.Uint32(page[16:]))+7)&^7; end < l.page {
			return at + lsn(end), nil
		}
	}
}

// commitTime returns the time in a commit or abort record, or the zero time for any other record.
func commitTime(record []byte) time.Time {
	const (
		transactions                                 = 1 // the resource manager
		commit, abort, commitPrepared, abortPrepared = 0x00, 0x20, 0x30, 0x40
		topLevelXID, origin, longData, shortData     = 252, 253, 254, 255
		unixToPostgres                               = 946684800e6 // microseconds
	)
	if len(record) < recordHead || record[17] != transactions {
		return time.Time{}
	}
	if kind := record[16] & 0x70; kind != commit && kind != abort && kind != commitPrepared && kind != abortPrepared {
		return time.Time{}
	}
	// These records refer to no blocks. Their data begin with the time, after the last header.
	headerSize := map[byte]int{topLevelXID: 5, origin: 3, longData: 5, shortData: 2}
	for rest := record[recordHead:]; len(rest) > 0 && headerSize[rest[0]] > 0 && len(rest) >= headerSize[rest[0]]+8; {
		id := rest[0]
		if rest = rest[headerSize[id]:]; id >= longData {
			return time.UnixMicro(int64(binary.LittleEndian.Uint64(rest)) + unixToPostgres).UTC()
		}
	}
	return time.Time{}
}
