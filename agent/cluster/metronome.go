package cluster

import (
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"

	"ferryman/internal/wait"
)

// Raft sends five to ten heartbeats per timeout, to each peer at its own random times. Waking up
// for them is most of an idle agent's CPU use, so a long timeout gets fewer of them.
const (
	// beatsPerTimeout is the number of heartbeats within a long timeout.
	beatsPerTimeout = 3
	// longTimeout is the shortest timeout for which heartbeats are reduced. A shorter timeout needs
	// all of raft's heartbeats to tolerate a stalled agent.
	longTimeout = 500 * time.Millisecond
)

// metronome delays heartbeats so that all peers get theirs together, once per period. The zero
// value delays nothing.
type metronome struct {
	mu     sync.Mutex
	period time.Duration
	sent   map[string]time.Time // the latest heartbeat, by peer
	raft   atomic.Pointer[raft.Raft]
}

// setTimeout sets the shortest time that any node may wait for a heartbeat or for its response.
func (m *metronome) setTimeout(timeout time.Duration) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.period, m.sent = 0, map[string]time.Time{}
	if timeout >= longTimeout {
		m.period = min(timeout, NewConfig().Heartbeat) / beatsPerTimeout
	}
}

// delay returns how long to hold back a heartbeat to peer. The wait ends at most one period after
// the previous heartbeat to that peer, so a slow or returning peer gets its heartbeat at once.
func (m *metronome) delay(peer string) time.Duration {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.period == 0 {
		return 0
	}
	now := time.Now()
	delay := max(0, min(wait.Tick(m.period), m.sent[peer].Add(m.period).Sub(now)))
	m.sent[peer] = now.Add(delay)
	return delay
}

// requestNext makes raft submit the next heartbeats as soon as the current ones are answered. It
// would otherwise wake up on a separate timer for each peer, only to be delayed here.
func (m *metronome) requestNext() {
	if r := m.raft.Load(); r != nil {
		r.VerifyLeader() // its heartbeats are all that is wanted
	}
}
