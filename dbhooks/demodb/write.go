package demodb

import (
	"context"
	"errors"
	"fmt"
	"time"
)

// write is a put in progress: pending, then in the log, then acknowledged or failed.
type write struct {
	key, value string
	position   uint64
	done       chan error // receives the outcome; buffered
}

// put returns nil once the write is acknowledged, a NotPrimaryError if it was not accepted, and
// ErrUnknown if it was accepted but cannot be acknowledged.
func (s *server) put(ctx context.Context, key, value string) error {
	w := &write{key: key, value: value, done: make(chan error, 1)}
	s.mu.Lock()
	if len(value) > s.settings.MaxValueBytes {
		s.mu.Unlock()
		return refused("value of %d bytes exceeds maxValueBytes (%d)", len(value), s.settings.MaxValueBytes)
	}
	if !s.writable { // also while loading
		err := s.notPrimary()
		s.mu.Unlock()
		return err
	}
	s.pending = append(s.pending, w)
	s.mu.Unlock()
	select {
	case s.wake <- struct{}{}:
	default:
	}
	select {
	case err := <-w.done:
		return err
	case <-ctx.Done():
		return fmt.Errorf("%w: not acknowledged in time: %w", ErrUnknown, ctx.Err())
	}
}

func (s *server) notPrimary() error {
	e := &NotPrimaryError{Primary: s.marker.From, Reason: "a replica"}
	if s.marker.Fenced {
		e.Reason = fmt.Sprintf("fenced at epoch %d", s.marker.Epoch)
	} else if s.marker.From == "" {
		e.Reason = "not promoted"
	}
	return e
}

// spaceCheckInterval is how often a full disk is checked for free space.
const spaceCheckInterval = time.Second

// commit runs the committer until ctx is done. It writes all pending puts with one append and one
// sync.
func (s *server) commit(ctx context.Context) {
	again := time.NewTicker(spaceCheckInterval)
	defer again.Stop()
	for {
		select {
		case <-s.wake:
		case <-again.C:
			s.recheckSpace()
		case <-ctx.Done():
			s.giveUp(errors.New("the process is stopping"))
			return
		}
		for s.commitBatch() {
		}
	}
}

func (s *server) commitBatch() bool {
	s.mu.Lock()
	batch, next := s.pending, s.journal.last()+1
	s.pending, s.busy = nil, len(batch) > 0
	s.mu.Unlock()
	if len(batch) == 0 {
		return false
	}
	entries := make([]entry, len(batch))
	for i, w := range batch {
		w.position = next + uint64(i)
		entries[i] = entry{kind: kindPut, position: w.position, key: w.key, value: w.value}
	}
	err := s.append(entries)
	s.mu.Lock()
	defer s.mu.Unlock()
	s.busy = false
	switch {
	case errors.Is(err, errNoSpace):
		s.refuses = err.Error()
		for _, w := range batch {
			w.done <- refused("nothing was written: %w", err)
		}
	case err != nil:
		for _, w := range batch {
			w.done <- fmt.Errorf("%w: %w", ErrUnknown, err)
		}
		s.writable = false
	default:
		s.refuses = ""
		s.waiting = append(s.waiting, batch...)
		s.acknowledge()
	}
	s.notify()
	return true
}

// recheckSpace clears s.refuses once the disk has free space. The probe is safe because only the
// committer appends while the server is writable.
func (s *server) recheckSpace() {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.refuses != "" && (!s.writable || s.journal.hasSpace()) {
		s.refuses = ""
		s.notify()
	}
}

// append writes the entries to the log and applies them. Any write error other than a full disk
// stops the server, because the state on disk is then unknown.
func (s *server) append(entries []entry) error {
	if err := s.journal.write(entries); err != nil {
		if !errors.Is(err, errNoSpace) {
			s.fail(err)
		}
		return err
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.journal.noteAll(entries)
	for _, e := range entries {
		applyTo(s.data, e)
	}
	s.notify()
	return nil
}

// safe returns the highest position that satisfies SyncReplicas. s.mu must be held.
func (s *server) safe() uint64 {
	if s.settings.SyncReplicas == 0 {
		return s.journal.last()
	}
	safe := uint64(0)
	for _, st := range s.streams {
		safe = max(safe, st.acked)
	}
	return safe
}

// acknowledge completes the writes up to the safe position. s.mu must be held.
func (s *server) acknowledge() {
	safe, n := s.safe(), 0
	for ; n < len(s.waiting) && s.waiting[n].position <= safe; n++ {
		s.waiting[n].done <- nil
	}
	s.waiting = s.waiting[n:]
	s.notify() // reads from the primary also wait for this
}

// giveUp disables writes and fails all unacknowledged ones with ErrUnknown.
func (s *server) giveUp(why error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.writable = false
	for _, w := range append(s.waiting, s.pending...) {
		w.done <- fmt.Errorf("%w: %w", ErrUnknown, why)
	}
	s.waiting, s.pending = nil, nil
	s.notify()
}

// stopWrites rejects new writes, waits for accepted ones to reach the log, and fails those still
// unacknowledged. Afterwards the log's last position is final and covers every acknowledged write.
func (s *server) stopWrites(ctx context.Context, why error) error {
	s.mu.Lock()
	s.writable = false
	s.notify()
	s.mu.Unlock()
	if err := s.until(ctx, func() bool { return len(s.pending) == 0 && !s.busy }); err != nil {
		return fmt.Errorf("fencing blocked new writes, but could not save the pending writes to the "+
			"write-ahead log: %w", err)
	}
	s.giveUp(why)
	return nil
}
