package wal

import (
	"encoding/binary"
	"errors"
	"fmt"
	"time"
)

// SegmentSummary describes the records that lie wholly within a WAL segment.
type SegmentSummary struct {
	// LastRecord is the LSN at which the last one begins, or 0 if there is none.
	LastRecord LSN
	// LastCommit is the latest time in a commit or abort record, or zero. Only such a record can
	// end a recovery to a time.
	LastCommit time.Time
}

// SummarizeSegment reads the segment that begins at the given LSN, which must be alone in dir.
func SummarizeSegment(dir string, timeline uint32, begin LSN) (s SegmentSummary, err error) {
	l, err := Open(dir)
	if err != nil {
		return s, err
	}
	defer l.Close()
	at, err := l.firstRecord(timeline, begin)
	for err == nil {
		var next LSN
		if next, err = l.Next(timeline, at); err == nil {
			if committed := commitTime(l.record); committed.After(s.LastCommit) {
				s.LastCommit = committed
			}
			s.LastRecord, at = at, next
		}
	}
	if !errors.Is(err, errEnd) {
		return s, fmt.Errorf("cannot read WAL segment %s: %w", l.name, err)
	}
	return s, nil
}

// LastCommitBefore returns the LSN that follows the last commit or abort record between the start
// of a segment and end, as far as dir has the WAL. It returns 0 if there is none.
func LastCommitBefore(dir string, timeline uint32, segment, end LSN) (commit LSN, err error) {
	l, err := Open(dir)
	if err != nil {
		return 0, err
	}
	defer l.Close()
	at, err := l.firstRecord(timeline, segment)
	for err == nil && at < end {
		if at, err = l.Next(timeline, at); err == nil && !commitTime(l.record).IsZero() {
			commit = at
		}
	}
	if err != nil && !errors.Is(err, errEnd) {
		return 0, fmt.Errorf("cannot read WAL segment %s: %w", l.name, err)
	}
	return commit, nil
}

// firstRecord skips the rest of a record that began before the page at the given LSN.
func (l *Reader) firstRecord(timeline uint32, at LSN) (LSN, error) {
	for ; ; at += LSN(l.PageSize) {
		page, err := l.ReadPage(timeline, at)
		if err != nil || binary.LittleEndian.Uint16(page[2:])&flagContinuation == 0 {
			return at, err
		}
		if end := l.HeaderSize(at) + (uint64(binary.LittleEndian.Uint32(page[16:]))+7)&^7; end < l.PageSize {
			return at + LSN(end), nil
		}
	}
}

// commitTime returns the time in a commit or abort record, or the zero time for any other record.
func commitTime(record []byte) time.Time {
	if len(record) < recordHeaderSize || markKind(record) != Commit && markKind(record) != Abort {
		return time.Time{}
	}
	return (&fields{rest: mainData(record)}).time()
}
