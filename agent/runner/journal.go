package runner

import (
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"sync"
	"time"

	"ferryman"
)

// journal keeps the book in a file. Every change is on disk before it counts.
type journal struct {
	file File

	// writing is held while the book goes to disk, and taken before mu: nobody who only reads it
	// waits for the disk.
	writing sync.Mutex

	mu   sync.Mutex
	book book
	// aside says that an unreadable book was set aside when this agent started.
	aside string
	// failed is why the newest write failed, at that time; nil once one succeeded again.
	failed   error
	failedAt time.Time
}

// openJournal reads the book. One that cannot be understood is set aside, and the steps that may
// have been in it are in doubt: it is never taken for an empty one. A file that cannot be read at
// all is an error, for it may be whole.
func openJournal(file File, slots []string) (*journal, error) {
	j := &journal{file: file}
	raw, err := file.Load()
	if errors.Is(err, fs.ErrNotExist) {
		j.book = book{Format: bookFormat}.clone()
		return j, nil
	}
	if err != nil {
		return nil, fmt.Errorf("cannot read the step journal (the agent's record of its operations): "+
			"%w; make it readable for the agent's user", err)
	}
	err = json.Unmarshal(raw, &j.book)
	switch {
	case err == nil && j.book.Format > bookFormat:
		return nil, fmt.Errorf("the step journal was written by a newer agent in format %d, but this "+
			"agent supports only up to format %d; start the newer agent again", j.book.Format, bookFormat)
	case err == nil && j.book.Format < 1:
		err = errors.New("the format number is missing")
	}
	if err != nil {
		// The copy comes first, and the replacement is one rename: there is no moment at which a
		// crash leaves nothing, which would read as a new node.
		where, copyErr := file.SetAside(raw)
		if copyErr != nil {
			return nil, fmt.Errorf("the step journal is corrupt (%w) and could not be backed up: %w", err, copyErr)
		}
		j.aside = fmt.Sprintf("the step journal was corrupt (%v) and was moved to %s; the next rollout "+
			"will restart services whose running version is now unknown; no action is needed, and the "+
			"file can be deleted", err, where)
		j.book = book{Format: bookFormat, Doubt: slots}.clone()
		if err := j.save(j.book); err != nil {
			return nil, err
		}
		return j, nil
	}
	j.book = j.book.clone()
	return j, nil
}

// ReadDeparted is what Departed says, for whoever runs nothing here. What cannot be read says
// nothing: the agent that is started looks into it.
func ReadDeparted(file File) string {
	var b book
	if raw, err := file.Load(); err != nil || json.Unmarshal(raw, &b) != nil {
		return ""
	}
	return b.Departed
}

// save writes a copy of the book. Whoever calls it holds writing.
func (j *journal) save(b book) error {
	raw, err := json.Marshal(b)
	if err == nil {
		err = j.file.Save(append(raw, '\n'))
	}
	if err != nil {
		err = fmt.Errorf("cannot write the step journal: %w", err)
	}
	j.mu.Lock()
	defer j.mu.Unlock()
	j.failed, j.failedAt = err, time.Now()
	return err
}

// copied is the book as it is now.
func (j *journal) copied() book {
	j.mu.Lock()
	defer j.mu.Unlock()
	return j.book.clone()
}

// write makes durable what the book holds.
func (j *journal) write() error {
	j.writing.Lock()
	defer j.writing.Unlock()
	return j.save(j.copied())
}

// writeAgain is how soon a journal that could not be written is tried again when no step asks for
// it.
const writeAgain = 10 * time.Second

// mend writes the book once more where the newest write failed: what was begun or ended meanwhile
// becomes durable, and the problem ends with its cause.
func (j *journal) mend() {
	j.mu.Lock()
	due := j.failed != nil && time.Since(j.failedAt) >= writeAgain
	j.mu.Unlock()
	if due {
		_ = j.write() // problems says how that went
	}
}

// change makes f true on disk and then in memory; when the disk fails, nothing changed. So f is
// called twice.
func (j *journal) change(f func(*book)) error {
	j.writing.Lock()
	defer j.writing.Unlock()
	next := j.copied()
	f(&next)
	if err := j.save(next); err != nil {
		return err
	}
	j.note(f)
	return nil
}

// note makes f true in memory. It is for what would also be found out by looking: how an attempt
// ended, and that one began which may begin twice. Each write holds the whole book, so the next
// that succeeds makes it durable.
func (j *journal) note(f func(*book)) {
	j.mu.Lock()
	defer j.mu.Unlock()
	f(&j.book)
}

// entry returns the record of a step, if there is one.
func (j *journal) entry(step uint64) (entry, bool) {
	j.mu.Lock()
	defer j.mu.Unlock()
	e, ok := j.book.find(step)
	if !ok {
		return entry{}, false
	}
	return *e, true
}

func (j *journal) selection(slot string) selection {
	j.mu.Lock()
	defer j.mu.Unlock()
	return j.book.Services[slot]
}

// read runs f with the book, which f must neither change nor keep.
func (j *journal) read(f func(*book)) {
	j.mu.Lock()
	defer j.mu.Unlock()
	f(&j.book)
}

func (j *journal) problems() []string {
	j.mu.Lock()
	defer j.mu.Unlock()
	var out []string
	if j.aside != "" {
		out = append(out, j.aside)
	}
	if j.failed != nil {
		out = append(out, fmt.Sprintf("%v; until the journal is writable, this node runs only switchover "+
			"and failover steps; check the disk of the agent's data directory", j.failed))
	}
	return out
}

// outcomes is described at book.
func (j *journal) outcomes(n int) []ferryman.Outcome {
	j.mu.Lock()
	defer j.mu.Unlock()
	return j.book.outcomes(n)
}
