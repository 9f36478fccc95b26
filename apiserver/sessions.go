package apiserver

import (
	"maps"
	"slices"
	"sync"
	"time"

	"ferryman/apiserver/fleetstore"
)

const (
	// sessionLength is how long a browser stays signed in.
	sessionLength = 12 * time.Hour
	// maxSessions is the number of sessions beyond which a new one ends the oldest.
	maxSessions = 4096
)

// sessions are the browsers that are signed in. They survive a restart if the store does.
type sessions struct {
	store *fleetstore.Store

	mu      sync.Mutex
	expires map[string]time.Time // by ID
	ended   chan struct{}        // closed and replaced at each sign-out
}

func loadSessions(store *fleetstore.Store) *sessions {
	return &sessions{store: store, expires: store.Sessions(), ended: make(chan struct{})}
}

func (s *sessions) has(id string) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return time.Now().Before(s.expires[id])
}

func (s *sessions) begin(id string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	now := time.Now()
	limit := now
	if len(s.expires) >= maxSessions {
		limit = slices.MinFunc(slices.Collect(maps.Values(s.expires)), time.Time.Compare)
	}
	maps.DeleteFunc(s.expires, func(_ string, at time.Time) bool { return !at.After(now) || at.Equal(limit) })
	s.expires[id] = now.Add(sessionLength)
	s.store.PutSessions(s.expires)
}

// end ends a session, and reports whether it existed.
func (s *sessions) end(id string) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if _, ok := s.expires[id]; !ok {
		return false
	}
	delete(s.expires, id)
	s.store.PutSessions(s.expires)
	s.announceEnd()
	return true
}

// recheck makes the open streams check their access again.
func (s *sessions) recheck() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.announceEnd()
}

func (s *sessions) announceEnd() {
	close(s.ended)
	s.ended = make(chan struct{})
}

// nextEnd returns a channel that is closed at the next sign-out or recheck.
func (s *sessions) nextEnd() <-chan struct{} {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.ended
}
