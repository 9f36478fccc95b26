package redis

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"iter"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"ferryman/dbhooks"
)

// mark maps a byte offset in the AOF to a replication offset, which the AOF does not record. After
// a crash, marks show how far the data reach under their original replication ID; Redis generates a
// new ID whenever it loads an AOF.
type mark struct {
	place
	Number uint64 `json:"number"` // sequence number
	File   string `json:"file"`
	Size   int64  `json:"size"` // file size that corresponds exactly to the position
	Seen   int64  `json:"seen"` // bytes of Size already written to the file
	Sum    uint32 `json:"sum"`  // checksum of the bytes before Seen; identifies the AOF
	// Most means that the AOF was closed here, at or before this position.
	Most bool `json:"most,omitempty"`
}

// Marks are fixed-length lines, and a new one overwrites the oldest. That takes one sync, works on
// a full disk and cannot damage other marks.
const (
	marksName  = "ferryman-positions"
	markLength = 512
	markCount  = 8
	markEvery  = 900 * time.Millisecond
	markTime   = 100 * time.Millisecond // longest wait for a sync
)

// marker writes marks, one at a time.
type marker struct {
	mu   sync.Mutex // held while writing a mark
	last mark
	at   time.Time
}

// marks returns the recorded marks, newest first.
func (e *Engine) marks() []mark {
	raw, err := os.ReadFile(filepath.Join(e.cfg.Dir, marksName))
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

// reached returns the newest mark that the AOF certainly covers.
func (e *Engine) reached(log aofFiles) (mark, bool) {
	if len(log) == 0 {
		return mark{}, false
	}
	for _, m := range e.marks() {
		i := slices.IndexFunc(log, func(f logFile) bool { return f.name == m.File })
		// An AOF that was rewritten after the mark contains everything before it.
		rewritten := i < 0 && len(log) > 1 && sequenceNumber(m.File) > 0 && sequenceNumber(m.File) < sequenceNumber(log[1].name)
		// Size exceeds the file's size if a power failure lost the end of the file.
		if !m.Most && (rewritten || i >= 0 && m.Size <= log[i].size && e.knows(m)) {
			return m, true
		}
	}
	return mark{}, false
}

// after yields the AOF files that may have commands after m, each with the offset of the first.
func (l aofFiles) after(m mark) iter.Seq2[logFile, int64] {
	return func(yield func(logFile, int64) bool) {
		for i, f := range l {
			begin := int64(0)
			if f.name == m.File {
				begin = m.Size
			} else if sequenceNumber(f.name) <= sequenceNumber(m.File) && i < len(l)-1 {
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

// replicatedAfter estimates how far the replication offset advanced after m. The AOF and the
// replication stream contain the same commands, apart from a SELECT per file. The estimate is too
// low by what only the stream contains: PING, PUBLISH and the acknowledgement requests of WAIT.
func (l aofFiles) replicatedAfter(m mark) (n int64) {
	for f, begin := range l.after(m) {
		n += max(0, f.size-begin-selectLength)
	}
	return n
}

// covers reports whether data that reach at are proven to contain the whole AOF.
func (e *Engine) covers(at place, log aofFiles) bool {
	last := log[len(log)-1]
	return slices.ContainsFunc(e.marks(), func(m mark) bool {
		return m.File == last.name && m.Size == last.size && m.History == at.History && m.Position <= at.Position && e.knows(m)
	})
}

// marked reports whether this AOF has any marks, and whether one shows that the server closed it
// and kept running.
func (e *Engine) marked(log aofFiles) (marked, closed bool) {
	end := log[len(log)-1]
	for _, m := range e.marks() {
		if slices.ContainsFunc(log, func(f logFile) bool { return f.name == m.File }) && e.knows(m) {
			marked = true
			closed = closed || m.Most && m.File == end.name && m.Size == end.size
		}
	}
	return marked, closed
}

// knows reports whether the mark belongs to the AOF on disk.
func (e *Engine) knows(m mark) bool {
	sum, err := e.sumBefore(m.File, m.Seen)
	return err == nil && sum == m.Sum
}

// measure returns the mark for the offset in INFO, given the AOF files before and after INFO was
// read. It fails if aof_current_size does not match the sizes of those files.
func (e *Engine) measure(before, after aofFiles, in info) (m mark, ok bool) {
	if in["aof_enabled"] == "0" && !in.loading() && len(after) > 0 { // disabled by an operator
		end := after[len(after)-1]
		return mark{place: place{in.history(), in.position()}, File: end.name, Seen: end.size, Size: end.size, Most: true}, true
	}
	if !e.hasCompleteAOF(in) || len(after) == 0 || !slices.EqualFunc(before, after, func(a, b logFile) bool { return a.name == b.name }) {
		return mark{}, false
	}
	last := len(after) - 1
	size := int64(in.number("aof_current_size"))
	for _, f := range after[:last] {
		size -= f.size
	}
	if size < before[last].size || size > after[last].size {
		return mark{}, false
	}
	return mark{place: place{in.history(), in.position()}, File: after[last].name, Seen: size,
		Size: size + int64(in.number("aof_buffer_length"))}, true
}

// writeMarkIfDue writes a mark if one is due. It waits at most markTime for the sync, so that a
// busy disk does not make the database appear hung, and not at all after a fence, when clients are
// waiting for the observation.
func (e *Engine) writeMarkIfDue(before aofFiles, in info, fenced bool) {
	if in.untouched() || in[claimed] != "" || !e.marker.mu.TryLock() {
		return
	}
	after, err := e.readAOF()
	m, ok := e.measure(before, after, in)
	last := e.marker.last
	last.Number, last.Sum = 0, 0
	if m.Most && last.Most {
		last.place = m.place // record a closed AOF only once
	}
	if err != nil || !ok || m == last || time.Since(e.marker.at) < markEvery {
		e.marker.mu.Unlock()
		return
	}
	done := make(chan struct{})
	go func() { // exits when the sync returns
		defer close(done)
		defer e.marker.mu.Unlock()
		_ = e.write(m) // on failure, the previous mark is still valid
	}()
	if fenced {
		return
	}
	late := time.NewTimer(markTime)
	defer late.Stop()
	select {
	case <-done:
	case <-late.C:
	}
}

// write overwrites the oldest mark with m. The caller must hold e.marker.mu.
func (e *Engine) write(m mark) error {
	newest := uint64(0)
	if all := e.marks(); len(all) > 0 { // the guard and the stop command also write marks
		newest = all[0].Number
	}
	sum, err := e.sumBefore(m.File, m.Seen)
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
	path := filepath.Join(e.cfg.Dir, marksName)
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
	e.marker.last, e.marker.at = m, time.Now()
	return nil
}

// markEnd marks the end of the AOF. Writes must be blocked.
func (e *server) markEnd(ctx context.Context) error {
	before, err := e.readAOF()
	if err != nil {
		return err
	}
	in, err := queryInfo(ctx, e.client)
	if err != nil {
		return err
	}
	after, err := e.readAOF()
	if err != nil {
		return err
	}
	e.marker.mu.Lock()
	defer e.marker.mu.Unlock()
	if m, ok := e.measure(before, after, in); ok {
		return e.write(m)
	}
	return nil
}

// readInfo asks the server for INFO.
func (e *server) readInfo(ctx context.Context) (info, error) {
	in, err := queryInfo(ctx, e.client)
	if err != nil {
		return nil, err
	}
	e.mu.Lock()
	e.pid = in["process_id"]
	e.mu.Unlock()
	e.restorePosition(in)
	return in, nil
}

// restorePosition restores in INFO the replication ID and offset that the data had before they were
// loaded, as far as those are certain. A server that loads its AOF gets a new ID, which is
// comparable with no other. The claim lasts until the server takes writes or replicates.
func (e *Engine) restorePosition(in info) {
	if !in.untouched() {
		return
	}
	var at place
	if in["aof_enabled"] == "1" {
		if log, err := e.readAOF(); err == nil && len(log) > 0 {
			m, _ := e.reached(log)
			at = m.place
			if last := log[len(log)-1]; at.History != "" && (m.File != last.name || m.Size != last.size) {
				in[beyond] = strconv.FormatInt(log.replicatedAfter(m), 10)
			}
		}
	} else if in.loading() {
		at, _ = e.snapshot()
	}
	if at.History != "" {
		in[claimed], in["master_replid"], in["master_repl_offset"] = "1", at.History, strconv.FormatUint(at.Position, 10)
	}
}

// originSetting is a string setting that Redis keeps for the life of the process and uses only in
// cluster mode.
const originSetting = "cluster-announce-ip"

// setOrigin publishes the replication ID and offset from before a promotion to other instances. If
// the process never was a connected replica, Redis itself reports them only until a replica
// requests a full resync.
func (e *server) setOrigin(ctx context.Context, at place) error {
	text := ""
	if at.History != "" {
		text = fmt.Sprintf("%s:%d", at.History, at.Position)
	}
	err := e.client.ConfigSet(ctx, originSetting, text).Err()
	if err != nil && isServerReply(err) { // Redis 8.8 accepts only host names, older agents only the colon
		err = e.client.ConfigSet(ctx, originSetting, strings.Replace(text, ":", ".", 1)).Err()
	}
	if isServerReply(err) && text != "" {
		return nil // at worst a replica is cloned, which is no reason to stay without a primary
	}
	return err
}

func getOrigin(ctx context.Context, c *client) (string, error) {
	v, err := c.ConfigGet(ctx, originSetting).Result()
	return strings.Replace(v[originSetting], ".", ":", 1), err
}

// deleteMarks deletes the marks when the data are replaced.
func (e *Engine) deleteMarks() error {
	e.marker.mu.Lock()
	defer e.marker.mu.Unlock()
	e.marker.last = mark{}
	if err := os.Remove(filepath.Join(e.cfg.Dir, marksName)); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	return dbhooks.SyncDir(e.cfg.Dir)
}
