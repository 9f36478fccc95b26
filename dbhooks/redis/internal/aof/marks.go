package aof

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"hash/crc32"
	"io"
	"io/fs"
	"iter"
	"os"
	"path/filepath"
	"slices"
	"time"

	"ferryman/dbhooks"
	"ferryman/dbhooks/redis/internal/info"
	"ferryman/dbhooks/redis/internal/session"
	"ferryman/internal/wait"
	"ferryman/model"
)

// mark maps a byte offset in the AOF to a replication offset, which the AOF does not record. After
// a crash, marks show how far the data reach under their original replication ID; Redis generates a
// new ID whenever it loads an AOF.
type mark struct {
	model.Place
	Number uint64 `json:"number"` // sequence number
	File   string `json:"file"`
	Size   int64  `json:"size"` // file size that corresponds exactly to the position
	Seen   int64  `json:"seen"` // bytes of Size already written to the file
	Sum    uint32 `json:"sum"`  // checksum of the bytes before Seen; identifies the AOF
	// Most means that the AOF was closed, and that the position is only an upper bound of its data.
	Most bool `json:"most,omitempty"`
	// Idle means that a replica has stayed at the position since the previous mark.
	Idle bool `json:"idle,omitempty"`
	// Final means that writes were blocked for a stop.
	Final bool `json:"final,omitempty"`
}

// Marks are fixed-length lines, and a new one overwrites the oldest. That takes one sync, works on
// a full disk and cannot damage other marks.
const (
	MarksName  = "ferryman-positions"
	markLength = 512
	markCount  = 8
	markEvery  = 900 * time.Millisecond
	markTime   = 100 * time.Millisecond // longest wait for a sync
)

// marks returns the recorded marks, newest first.
func (l *Log) marks() []mark {
	raw, err := os.ReadFile(filepath.Join(l.dir, MarksName))
	if err != nil {
		return nil // without marks nothing is claimed
	}
	var all []mark
	for line := range bytes.Lines(raw) {
		var m mark
		if json.Unmarshal(line, &m) == nil && m.Number > 0 {
			all = append(all, m)
		}
	}
	slices.SortFunc(all, func(a, b mark) int { return int(b.Number) - int(a.Number) })
	return all
}

// Reached returns the newest mark that the AOF certainly covers.
func (l *Log) Reached(log Files) (mark, bool) {
	if len(log) == 0 {
		return mark{}, false
	}
	for _, m := range l.marks() {
		i := slices.IndexFunc(log, func(f File) bool { return f.Name == m.File })
		// An AOF that was rewritten after the mark contains everything before it.
		rewritten := i < 0 && len(log) > 1 && sequenceNumber(m.File) > 0 && sequenceNumber(m.File) < sequenceNumber(log[1].Name)
		// Size exceeds the file's size if a power failure lost the end of the file.
		if !m.Most && (rewritten || i >= 0 && m.Size <= log[i].Size && l.knows(m)) {
			return m, true
		}
	}
	return mark{}, false
}

// LocateEnd returns the distance of the AOF's end from each mark in its last file, newest first.
// annotated reports that the server has aof-timestamp-enabled.
func (l *Log) LocateEnd(log Files, annotated bool) (all []model.Mark) {
	reached, ok := l.Reached(log)
	if !ok {
		return nil
	}
	last := log[len(log)-1]
	_, closed := l.Marked(log)
	for _, m := range l.marks() {
		cutOff := m.Number > reached.Number && m.Size > last.Size
		// The first write adds a SELECT to a new file, and without replicas the offset stays 0.
		skewed := m.Size != last.Size && (m.Size == 0 || m.Position == 0)
		if m.File == last.Name && m.History == reached.History && !m.Most && !skewed && (cutOff || m.Size <= last.Size && l.knows(m)) {
			if extra, ok := l.annotationSize(last, m.Size); ok {
				annotated = annotated || extra > 0
				all = append(all, model.Mark{Position: m.Position, After: last.Size - m.Size - extra, Idle: m.Idle,
					Final: m.Size == last.Size && (m.Final || closed)})
			}
		}
	}
	// How much of a lost end were annotations is unknown. Without its marks, only the absence of
	// a final one shows that loss.
	if isLost := func(m model.Mark) bool { return m.After < 0 }; annotated && slices.ContainsFunc(all, isLost) {
		all = slices.DeleteFunc(all, isLost)
		for i := range all {
			all[i].Final, all[i].Idle = false, false
		}
	}
	return all
}

// after yields the AOF files that may have commands after m, each with the offset of the first.
func (l Files) after(m mark) iter.Seq2[File, int64] {
	return func(yield func(File, int64) bool) {
		for i, f := range l {
			begin := int64(0)
			if f.Name == m.File {
				begin = m.Size
			} else if sequenceNumber(f.Name) <= sequenceNumber(m.File) && i < len(l)-1 {
				continue // precedes the mark
			}
			if !yield(f, begin) {
				return
			}
		}
	}
}

// selectLength exceeds the length of the SELECT with which Redis begins each AOF file.
const selectLength = 32

// ReplicatedAfter estimates how far the replication offset advanced after m. The AOF and the
// replication stream contain the same commands, apart from a SELECT per file and annotations. The
// estimate is too low by what only the stream contains: PING, PUBLISH and the acknowledgement
// requests of WAIT.
func (l *Log) ReplicatedAfter(log Files, m mark) (n int64) {
	for f, begin := range log.after(m) {
		extra, _ := l.annotationSize(f, begin)
		n += max(0, f.Size-begin-extra-selectLength)
	}
	return n
}

// Covers reports whether a mark proves that data up to position at include the whole AOF.
func (l *Log) Covers(at model.Place, log Files) bool {
	last := log[len(log)-1]
	return slices.ContainsFunc(l.marks(), func(m mark) bool {
		return m.File == last.Name && m.Size == last.Size && m.History == at.History && m.Position <= at.Position && l.knows(m)
	})
}

// Marked reports whether this AOF has any marks, and whether one shows that the server closed it
// and kept running.
func (l *Log) Marked(log Files) (marked, closed bool) {
	end := log[len(log)-1]
	for _, m := range l.marks() {
		if slices.ContainsFunc(log, func(f File) bool { return f.Name == m.File }) && l.knows(m) {
			marked = true
			closed = closed || m.Most && m.File == end.Name && m.Size == end.Size
		}
	}
	return marked, closed
}

// knows reports whether the mark belongs to the AOF on disk.
func (l *Log) knows(m mark) bool {
	sum, err := l.sumBefore(m.File, m.Seen)
	return err == nil && sum == m.Sum
}

// sumBefore returns the checksum of up to 4 KiB before offset end in an AOF file.
func (l *Log) sumBefore(name string, end int64) (uint32, error) {
	const length = 4 << 10
	f, err := os.Open(filepath.Join(l.dir, name))
	if err != nil {
		return 0, err
	}
	defer f.Close()
	begin := max(0, end-length)
	var b bytes.Buffer
	n, err := io.Copy(&b, io.NewSectionReader(f, begin, end-begin))
	if err == nil && n < end-begin {
		err = io.ErrUnexpectedEOF
	}
	return crc32.ChecksumIEEE(b.Bytes()), err
}

// measure returns the mark for the offset in INFO, given the AOF files before and after INFO was
// read. It fails if aof_current_size does not match the sizes of those files.
func (l *Log) measure(before, after Files, in info.Fields) (m mark, ok bool) {
	if in["aof_enabled"] == "0" && !in.Loading() && len(after) > 0 { // disabled by an operator
		end := after[len(after)-1]
		return mark{Place: in.Place(), File: end.Name, Seen: end.Size, Size: end.Size, Most: true}, true
	}
	if !l.IsComplete(in) || len(after) == 0 || !slices.EqualFunc(before, after, func(a, b File) bool { return a.Name == b.Name }) {
		return mark{}, false
	}
	last := len(after) - 1
	size := int64(in.Number("aof_current_size"))
	for _, f := range after[:last] {
		size -= f.Size
	}
	if size < before[last].Size || size > after[last].Size {
		return mark{}, false
	}
	return mark{Place: in.Place(), File: after[last].Name, Seen: size,
		Size: size + int64(in.Number("aof_buffer_length"))}, true
}

// WriteMarkIfDue writes a mark if one is due. It waits at most markTime for the sync, so that a
// busy disk does not make the database appear hung. If fenced is set it does not wait at all,
// because writes stay blocked until the status is returned.
func (l *Log) WriteMarkIfDue(before Files, in info.Fields, fenced bool) {
	if in.Untouched() || in[info.Claimed] != "" || !l.mu.TryLock() {
		return
	}
	after, err := l.Files()
	m, ok := l.measure(before, after, in)
	last := l.last
	last.Number, last.Sum, last.Idle, last.Final = 0, 0, false, false
	if m.Most && last.Most {
		last.Place = m.Place // record a closed AOF only once
	}
	// A replica repeats its last mark once. After a crash, that shows that it outlived its primary.
	repeated := m == last
	m.Idle = repeated && !m.Most && !in.Master() && !l.last.Idle
	if err != nil || !ok || repeated && !m.Idle || time.Since(l.at) < markEvery {
		l.mu.Unlock()
		return
	}
	done := make(chan struct{})
	go func() { // exits when the sync returns
		defer close(done)
		defer l.mu.Unlock()
		_ = l.write(m) // on failure, the previous mark is still valid
	}()
	if fenced {
		return
	}
	wait.ForChange(context.Background(), done, markTime)
}

// write overwrites the oldest mark with m. The caller must hold l.mu.
func (l *Log) write(m mark) error {
	newest := uint64(0)
	if all := l.marks(); len(all) > 0 { // the guard and the stop command also write marks
		newest = all[0].Number
	}
	sum, err := l.sumBefore(m.File, m.Seen)
	if err != nil {
		return err
	}
	m.Number, m.Sum = newest+1, sum
	line, err := json.Marshal(m)
	if err != nil {
		return err
	}
	line = append(line, bytes.Repeat([]byte{' '}, max(0, markLength-1-len(line)))...)
	line = append(line, '\n')
	path := filepath.Join(l.dir, MarksName)
	f, err := os.OpenFile(path, os.O_WRONLY, 0)
	if os.IsNotExist(err) {
		empty := bytes.Repeat(append(bytes.Repeat([]byte{' '}, markLength-1), '\n'), markCount)
		if err := dbhooks.WriteFile(path, empty, 0o600); err != nil {
			return err
		}
		f, err = os.OpenFile(path, os.O_WRONLY, 0)
	}
	if err != nil {
		return err
	}
	defer f.Close()
	if _, err := f.WriteAt(line, int64(m.Number%markCount)*markLength); err != nil {
		return err
	}
	if err := f.Sync(); err != nil {
		return err
	}
	l.last, l.at = m, time.Now()
	return nil
}

// MarkEnd marks the end of the AOF. Writes must be blocked.
func (l *Log) MarkEnd(ctx context.Context, db *session.Client) error {
	before, err := l.Files()
	if err != nil {
		return err
	}
	in, err := db.QueryInfo(ctx)
	if err != nil {
		return err
	}
	after, err := l.Files()
	if err != nil {
		return err
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	if m, ok := l.measure(before, after, in); ok {
		m.Final = true
		return l.write(m)
	}
	return nil
}

// MarkClosed records that the AOF, which must exist, has nothing beyond at and will not grow.
func (l *Log) MarkClosed(log Files, at model.Place) error {
	last := log[len(log)-1]
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.write(mark{Place: at, File: last.Name, Seen: last.Size, Size: last.Size, Most: true})
}

// DeleteMarks deletes the marks when the data are replaced.
func (l *Log) DeleteMarks() error {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.last = mark{}
	if err := os.Remove(filepath.Join(l.dir, MarksName)); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	return dbhooks.SyncDir(l.dir)
}
