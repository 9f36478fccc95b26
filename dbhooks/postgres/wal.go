package postgres

import (
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strconv"
)

// log reads WAL files to find the last complete record. It decodes only record headers.
type log struct {
	dir     string // pg_wal
	segment uint64 // segment size in bytes
	page    uint64
	magic   uint16 // page magic, which depends on the PostgreSQL version

	file     *os.File // the segment that was read last
	name     string
	read     []byte // the page that was read last, which most records share
	place    lsn    // LSN of that page; zero before the first read
	timeline uint32
	record   []byte
}

const (
	pageHead, longHead = 24, 40 // page header sizes; a segment's first page has the long one
	recordHead         = 24

	// Page flags: a record continues on this page, or its continuation was lost and overwritten.
	continues, aborted = 1, 8

	xlog = 0 // resource manager ID of the record types below
	// XLOG_SWITCH: the rest of the segment is empty.
	switches = 0x40
	// These records are written when a timeline begins, and contain a timestamp.
	endsRecovery, lastCheckpoint, checkpoints = 0x90, 0x00, 0x10
)

var errEnd = errors.New("end of WAL")

func segmentName(timeline uint32, at lsn, size uint64) string {
	per := uint64(1<<32) / size
	n := uint64(at) / size
	return fmt.Sprintf("%08X%08X%08X", timeline, n/per, n%per)
}

// openWAL opens the WAL in dir. It reads the segment and page sizes from any existing segment.
func openWAL(dir string) (*log, error) {
	names, err := filepath.Glob(filepath.Join(dir, "[0-9A-F]*"))
	if err != nil {
		return nil, err
	}
	for _, path := range slices.Backward(names) {
		if len(filepath.Base(path)) != 24 {
			continue
		}
		head := make([]byte, longHead)
		f, err := os.Open(path)
		if err != nil {
			return nil, err
		}
		_, err = io.ReadFull(f, head)
		f.Close()
		l := &log{dir: dir, magic: binary.LittleEndian.Uint16(head),
			segment: uint64(binary.LittleEndian.Uint32(head[32:])), page: uint64(binary.LittleEndian.Uint32(head[36:]))}
		if err == nil && l.magic != 0 && l.segment >= 1<<20 && l.page >= 1<<10 {
			return l, nil
		}
	}
	return nil, fmt.Errorf("no readable WAL segment in %s", dir)
}

func (l *log) Close() error {
	if l.file == nil {
		return nil
	}
	return l.file.Close()
}

// at returns the page that contains the given LSN.
func (l *log) at(timeline uint32, at lsn) ([]byte, error) {
	start := at - at%lsn(l.page)
	if timeline == l.timeline && start == l.place && start != 0 {
		return l.read, nil
	}
	if name := segmentName(timeline, at, l.segment); name != l.name {
		f, err := os.Open(filepath.Join(l.dir, name))
		if errors.Is(err, os.ErrNotExist) { // a promotion renames it if WAL is archived
			f, err = os.Open(filepath.Join(l.dir, name+partialSuffix))
		}
		if err != nil {
			return nil, errors.Join(errEnd, err)
		}
		if err := l.Close(); err != nil {
			return nil, err
		}
		l.file, l.name = f, name
	}
	l.place, l.read = 0, slices.Grow(l.read[:0], int(l.page))[:l.page]
	if _, err := l.file.ReadAt(l.read, int64(uint64(start)%l.segment)); err != nil {
		return nil, errors.Join(errEnd, err)
	}
	if binary.LittleEndian.Uint16(l.read) != l.magic || binary.LittleEndian.Uint64(l.read[8:]) != uint64(start) {
		return nil, errEnd
	}
	l.place, l.timeline = start, timeline
	return l.read, nil
}

func (l *log) head(at lsn) uint64 {
	if uint64(at)%l.segment < l.page {
		return longHead
	}
	return pageHead
}

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

// next returns the end of the record that begins at the given LSN.
func (l *log) next(timeline uint32, at lsn) (lsn, error) {
	if uint64(at)%l.page == 0 {
		at += lsn(l.head(at))
	}
	page, err := l.at(timeline, at)
	if err != nil {
		return 0, err
	}
	from := uint64(at) % l.page
	// Records are 8-byte aligned, so the length never spans two pages.
	total := uint64(binary.LittleEndian.Uint32(page[from:]))
	if total < recordHead || total > 1<<30+1<<20 {
		return 0, errEnd
	}
	record := append(l.record[:0], page[from:min(l.page, from+total)]...)
	end := uint64(at) + uint64(len(record))
	for uint64(len(record)) < total {
		if page, err = l.at(timeline, lsn(end)); err != nil {
			return 0, err
		}
		flags, rest := binary.LittleEndian.Uint16(page[2:]), binary.LittleEndian.Uint32(page[16:])
		switch {
		case flags&aborted != 0:
			return lsn(end), nil // the next record begins on this page
		case flags&continues == 0 || uint64(rest) != total-uint64(len(record)):
			return 0, errEnd
		}
		head := l.head(lsn(end))
		n := min(l.page-head, total-uint64(len(record)))
		record = append(record, page[head:head+n]...)
		end += head + n
	}
	l.record = record
	sum := crc32.Checksum(record[recordHead:], castagnoli)
	sum = crc32.Update(sum, castagnoli, record[:20])
	if sum != binary.LittleEndian.Uint32(record[20:]) || l.isStale(timeline, at, record) {
		return 0, errEnd
	}
	end = (end + 7) &^ 7
	if record[17] == xlog && record[16]&0xF0 == switches && end%l.segment != 0 {
		end += l.segment - end%l.segment
	}
	return lsn(end), nil
}

// isStale reports whether a record with a valid checksum is left over from an earlier use of its
// segment file. A standby writes only the bytes that it receives, so old records can follow the
// last one on the same page. They give themselves away by the LSN of their predecessor, which may
// lie in an earlier segment only for the first record of a segment, or of a page that a crash
// recovery has overwritten. An old record in one of those two places is not recognized: the exact
// predecessor is unknown when reading begins there.
func (l *log) isStale(timeline uint32, at lsn, record []byte) bool {
	previous, segment := lsn(binary.LittleEndian.Uint64(record[8:])), at-at%lsn(l.segment)
	if previous >= segment || uint64(at)%l.page == l.head(at) {
		return previous >= at
	}
	first, err := l.firstRecord(timeline, segment)
	return err == nil && first != at
}

// end returns the timeline and end LSN of the last complete record, reading from the record at from
// and following switches to newer timelines.
func (l *log) end(timeline uint32, from lsn) (uint32, lsn, error) {
	at := from
	for {
		next, err := l.next(timeline, at)
		if err == nil {
			at = next
			continue
		}
		if !errors.Is(err, errEnd) {
			return 0, 0, err
		}
		if at == from {
			return 0, 0, fmt.Errorf("the WAL in %s has no record at LSN %s on timeline %d", l.dir, from, timeline)
		}
		newer, begins, err := l.newer(timeline, from, at)
		if err != nil || newer == 0 {
			return timeline, at, err
		}
		if _, err := l.next(newer, begins); err != nil {
			return timeline, at, nil // the newer timeline has a history file but no records
		}
		timeline, from, at = newer, begins, begins
	}
}

// newer returns the newest timeline that forked from the given one between two LSNs and whose first
// segment exists, and the LSN of the fork. It returns zero if there is none.
func (l *log) newer(timeline uint32, from, to lsn) (newer uint32, begins lsn, err error) {
	names, err := filepath.Glob(filepath.Join(l.dir, "????????.history"))
	if err != nil {
		return 0, 0, err
	}
	for _, path := range names {
		n, err := strconv.ParseUint(filepath.Base(path)[:8], 16, 32)
		if err != nil || uint32(n) <= timeline {
			continue
		}
		text, err := os.ReadFile(path)
		if err != nil {
			return 0, 0, err
		}
		before := parseBranches(string(text))
		if len(before) == 0 || before[len(before)-1].timeline != timeline {
			continue // it forked from another timeline
		}
		at := before[len(before)-1].end
		if _, err := os.Stat(filepath.Join(l.dir, segmentName(uint32(n), at, l.segment))); err == nil && at >= from && at <= to {
			newer, begins = uint32(n), at
		}
	}
	return newer, begins, nil
}

// begins returns a timeline's name: the checksum of its first record that contains a timestamp.
func (l *log) begins(timeline uint32, at lsn) (string, error) {
	for {
		next, err := l.next(timeline, at)
		if err != nil {
			return "", err
		}
		if info := l.record[16] & 0xF0; l.record[17] == xlog &&
			(info == endsRecovery || info == checkpoints || info == lastCheckpoint) {
			return fmt.Sprintf("%08x", binary.LittleEndian.Uint32(l.record[20:])), nil
		}
		at = next
	}
}

// endsWith reports whether the data directory has no WAL in the segment after the given one.
func endsWith(data, segment string) bool {
	var timeline uint32
	var high, low uint64
	if _, err := fmt.Sscanf(segment, "%8X%8X%8X", &timeline, &high, &low); err != nil {
		return false
	}
	l, err := openWAL(filepath.Join(data, walDir))
	if err != nil {
		return false
	}
	defer l.Close()
	_, err = l.at(timeline, lsn(high<<32+(low+1)*l.segment))
	return errors.Is(err, errEnd)
}
