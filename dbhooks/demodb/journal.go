package demodb

import (
	"bufio"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"syscall"

	"ferryman/dbhooks"
)

// history is one primary's term: the entries from start up to the next history.
type history struct {
	id    string
	epoch uint64
	start uint64
}

// journal is the log on disk, dir/log. It is not safe for concurrent use, except that entries that
// are already durable may be read from file.
type journal struct {
	file      *os.File
	size      int64
	offsets   []int64 // offsets[i] is where entry i+1 begins
	histories []history
}

func logPath(dir string) string { return filepath.Join(dir, "log") }

// openJournal opens or creates the log in dir and calls apply for each entry. A torn last entry was
// never acknowledged and is truncated. Earlier corruption is an error, because acknowledged writes
// follow it.
func openJournal(dir string, apply func(entry)) (*journal, error) {
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return nil, err
	}
	path := logPath(dir)
	file, err := os.OpenFile(path, os.O_RDWR|os.O_CREATE, 0o600)
	if err != nil {
		return nil, err
	}
	j := &journal{file: file}
	err = j.load(apply)
	if errors.Is(err, errTorn) {
		err = errors.Join(file.Truncate(j.size), file.Sync())
	}
	if err := errors.Join(err, dbhooks.SyncDir(dir)); err != nil {
		return nil, errors.Join(fmt.Errorf("open %s: %w", path, err), file.Close())
	}
	return j, nil
}

// readLogEnd returns the last position and history of the log in dir, without modifying it.
func readLogEnd(dir string) (last uint64, current history, err error) {
	file, err := os.Open(logPath(dir))
	if errors.Is(err, fs.ErrNotExist) {
		return 0, history{}, nil
	}
	if err != nil {
		return 0, history{}, err
	}
	defer file.Close()
	j := &journal{file: file}
	if err := j.load(func(entry) {}); err != nil && !errors.Is(err, errTorn) {
		return 0, history{}, fmt.Errorf("read %s: %w", file.Name(), err)
	}
	return j.last(), j.current(), nil
}

// errTorn means that the log ends in an incomplete entry.
var errTorn = errors.New("the last log entry is incomplete")

func (j *journal) load(apply func(entry)) error {
	r := bufio.NewReaderSize(j.file, 1<<18)
	for {
		e, n, err := readEntry(r)
		switch {
		case errors.Is(err, io.EOF):
			return nil
		case errors.Is(err, errFrame):
			// A corrupt frame followed by a valid one is not a torn write.
			if next, _, err := readEntry(r); err == nil && next.position > 0 {
				return fmt.Errorf("write-ahead log entry %d at byte %d is damaged and is not the last "+
					"one; move the data directory away and clone from another node", j.last()+1, j.size)
			}
			return errTorn
		case err != nil:
			return err
		case e.position != j.last()+1:
			return fmt.Errorf("the write-ahead log is out of order: entry %d follows entry %d at byte "+
				"%d; move the data directory away and clone from another node", e.position, j.last(), j.size)
		}
		j.note(e, n)
		apply(e)
	}
}

// write appends and syncs entries, whose positions must continue the log. noteAll then makes them
// visible; only that step has to lock out readers. After an error other than errNoSpace, the end of
// the log is unknown and the process must exit.
func (j *journal) write(entries []entry) error {
	var b []byte
	for i, e := range entries {
		if want := j.last() + 1 + uint64(i); e.position != want {
			return fmt.Errorf("cannot append to the write-ahead log: got entry %d, expected %d", e.position, want)
		}
		b = e.appendTo(b)
	}
	if _, err := j.file.WriteAt(b, j.size); err != nil {
		err = fmt.Errorf("cannot append to the write-ahead log: %w", err)
		if isDiskFull(err) && j.file.Truncate(j.size) == nil && j.file.Sync() == nil {
			err = fmt.Errorf("%w: %w", errNoSpace, err)
		}
		return err
	}
	if err := j.file.Sync(); err != nil {
		return fmt.Errorf("sync the log: %w", err)
	}
	return nil
}

// errNoSpace means that nothing was written because the disk is full.
var errNoSpace = errors.New("no free disk space")

func isDiskFull(err error) bool {
	return errors.Is(err, syscall.ENOSPC) || errors.Is(err, syscall.EDQUOT) || errors.Is(err, syscall.EFBIG)
}

// hasSpace probes for free space with a temporary append. A crash leaves a torn end, which
// openJournal truncates.
func (j *journal) hasSpace() bool {
	_, err := j.file.WriteAt(make([]byte, 4<<10), j.size)
	return errors.Join(err, j.file.Truncate(j.size), j.file.Sync()) == nil
}

func (j *journal) noteAll(entries []entry) {
	for _, e := range entries {
		j.note(e, e.size())
	}
}

func (j *journal) note(e entry, size int) {
	j.offsets = append(j.offsets, j.size)
	j.size += int64(size)
	if e.kind == kindHistory {
		j.histories = append(j.histories, history{id: e.history, epoch: e.epoch, start: e.position})
	}
}

// last is the position of the last entry; 0 when there is none.
func (j *journal) last() uint64 { return uint64(len(j.offsets)) }

// current is the history of the last entry.
func (j *journal) current() history {
	if len(j.histories) == 0 {
		return history{}
	}
	return j.histories[len(j.histories)-1]
}

// contains reports whether the log has the entry at position in history id.
func (j *journal) contains(id string, position uint64) bool {
	for i, h := range j.histories {
		if h.id != id {
			continue
		}
		end := j.last()
		if i+1 < len(j.histories) {
			end = j.histories[i+1].start - 1
		}
		return h.start <= position && position <= end
	}
	return false
}

// span returns the byte range of the whole entries that follow position after, up to about limit
// bytes, and the last position in that range.
func (j *journal) span(after uint64, limit int64) (offset, size int64, last uint64) {
	if after >= j.last() {
		return j.size, 0, after
	}
	offset = j.offsets[after]
	for last = after + 1; last < j.last() && j.offsets[last]-offset < limit; last++ {
	}
	end := j.size
	if last < j.last() {
		end = j.offsets[last]
	}
	return offset, end - offset, last
}

func (j *journal) close() error { return j.file.Close() }
