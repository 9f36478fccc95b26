package monitor

import (
	"time"

	"ferryman/dbhooks/postgres/internal/session"
)

// commitStallTime is how long a commit must wait while the slowest synchronous standby confirms
// nothing. The primary lists a standby behind a broken link until wal_sender_timeout expires.
const commitStallTime = 3 * time.Second

// waitingCommit is a value of Info.Waiting and the time at which it was first seen.
type waitingCommit struct {
	id    string
	since time.Time
}

// CommitsStalled reports whether the primary's commits wait for standbys that confirm nothing.
func (m *Monitor) CommitsStalled(in session.Info, now time.Time) bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	if in.Waiting != m.waiting.id {
		m.waiting = waitingCommit{in.Waiting, now}
	}
	return in.Waiting != "" && now.Sub(m.waiting.since) >= commitStallTime
}
