package runner

import (
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"sync"
	"time"

	"ferryman/model"
)

// journal stores the state in a file.
type journal struct {
	file File

	// writing is held during a disk write and is acquired before mu, so that readers never wait for
	// the disk.
	writing sync.Mutex

	mu    sync.Mutex
	state journalState
	// aside is the problem to report if a corrupt journal was found at startup.
	aside string
	// failed is the error of the last write, or nil if it succeeded.
	failed error
	// due is when changes that are only in memory must be written; zero if there are none.
	due time.Time
}

// openJournal reads the state. A corrupt file is backed up and never treated as empty: the steps it
// may have contained are marked as in doubt. An unreadable file is an error, because it may be
// intact.
func openJournal(file File, slots []string) (*journal, error) {
	j := &journal{file: file}
	raw, err := file.Load()
	if errors.Is(err, fs.ErrNotExist) {
		j.state = journalState{Format: journalFormat}.clone()
		return j, nil
	}
	if err != nil {
		return nil, fmt.Errorf("cannot read the agent's operation journal: %w; make it readable for the "+
			"agent's user", err)
	}
	err = json.Unmarshal(raw, &j.state)
	switch {
	case err == nil && j.state.Format > journalFormat:
		return nil, fmt.Errorf("the agent's operation journal was written by a newer agent in format "+
			"%d, but this agent supports only up to format %d; start the newer agent again", j.state.Format, journalFormat)
	case err == nil && j.state.Format < 1:
		err = errors.New("the format number is missing")
	}
	if err != nil {
		// Copy first, then replace with one rename, so that a crash never leaves the file missing,
		// which would look like a new node.
		where, copyErr := file.SetAside(raw)
		if copyErr != nil {
			return nil, fmt.Errorf("the agent's operation journal is corrupt (%w) and could not be "+
				"backed up: %w", err, copyErr)
		}
		j.aside = fmt.Sprintf("the agent's operation journal was corrupt (%v) and was moved to %s; the "+
			"next rollout will restart services whose running version is now unknown; no action is "+
			"needed, and the file can be deleted", err, where)
		j.state = journalState{Format: journalFormat, Doubt: slots}.clone()
		if err := j.save(j.state); err != nil {
			return nil, err
		}
		return j, nil
	}
	j.state = j.state.clone()
	return j, nil
}

// ReadDeparted is like Runner.Departed, for callers without a Runner. It returns "" if the journal
// cannot be read, and leaves that problem to the agent's next start.
func ReadDeparted(file File) string {
	var b journalState
	if raw, err := file.Load(); err != nil || json.Unmarshal(raw, &b) != nil {
		return ""
	}
	return b.Departed
}

// save writes b, a copy of the state. The caller holds j.writing.
func (j *journal) save(b journalState) error {
	raw, err := json.Marshal(b)
	if err == nil {
		err = j.file.Save(append(raw, '\n'))
	}
	if err != nil {
		err = fmt.Errorf("cannot write the agent's operation journal: %w", err)
	}
	j.mu.Lock()
	defer j.mu.Unlock()
	if j.failed = err; err != nil {
		j.due = time.Now().Add(writeRetryInterval)
	}
	return err
}

// snapshot returns a copy of the state, which the caller must save.
func (j *journal) snapshot() journalState {
	j.mu.Lock()
	defer j.mu.Unlock()
	j.due = time.Time{}
	return j.state.clone()
}

func (j *journal) write() error {
	j.writing.Lock()
	defer j.writing.Unlock()
	return j.save(j.snapshot())
}

// writeRetryInterval is the retry interval for a failed journal write when no step triggers one.
const writeRetryInterval = 10 * time.Second

// writeDelay is how long writeLater waits. Most switchovers are over by then.
const writeDelay = time.Second

// writeLater schedules a write after writeDelay. Any earlier write cancels it.
func (j *journal) writeLater() {
	j.mu.Lock()
	defer j.mu.Unlock()
	j.due = time.Now().Add(writeDelay)
}

// writeIfDue makes a scheduled write, or retries a failed one.
func (j *journal) writeIfDue(now time.Time) {
	j.mu.Lock()
	due := !j.due.IsZero() && !now.Before(j.due)
	j.mu.Unlock()
	if due {
		_ = j.write() // reported by problems
	}
}

// updateDurably applies f on disk and then in memory, so f is called twice. If the write fails, the
// state in memory is unchanged.
func (j *journal) updateDurably(f func(*journalState)) error {
	j.writing.Lock()
	defer j.writing.Unlock()
	next := j.snapshot()
	f(&next)
	if err := j.save(next); err != nil {
		return err
	}
	j.updateInMemory(f)
	return nil
}

// updateInMemory applies f in memory only. It is for facts that observation can recover: the
// outcome of an attempt, or the start of one that is safe to repeat. The next successful write
// persists them.
func (j *journal) updateInMemory(f func(*journalState)) {
	j.mu.Lock()
	defer j.mu.Unlock()
	f(&j.state)
}

// entry returns the record of a step, if there is one.
func (j *journal) entry(step uint64) (entry, bool) {
	j.mu.Lock()
	defer j.mu.Unlock()
	e, ok := j.state.find(step)
	if !ok {
		return entry{}, false
	}
	return *e, true
}

func (j *journal) selection(slot string) selection {
	j.mu.Lock()
	defer j.mu.Unlock()
	return j.state.Services[slot]
}

// read runs f with the state, which f must neither change nor keep.
func (j *journal) read(f func(*journalState)) {
	j.mu.Lock()
	defer j.mu.Unlock()
	f(&j.state)
}

func (j *journal) problems() []string {
	j.mu.Lock()
	defer j.mu.Unlock()
	var out []string
	if j.aside != "" {
		out = append(out, j.aside)
	}
	if j.failed != nil {
		out = append(out, fmt.Sprintf("%v; until the agent's operation journal is writable, this node "+
			"takes part only in switchovers and failovers; check the disk of the agent's data directory", j.failed))
	}
	return out
}

func (j *journal) outcomes(n int) []model.Outcome {
	j.mu.Lock()
	defer j.mu.Unlock()
	return j.state.outcomes(n)
}
