package monitor

import (
	"fmt"
	"slices"
	"time"

	"ferryman/dbhooks/postgres/internal/session"
)

// commitStallTime is how long commits must wait while the synchronous standbys confirm nothing
// more. The primary lists a standby behind a broken link until wal_sender_timeout expires.
const commitStallTime = 3 * time.Second

// waitingCommit identifies a wait for standbys, and has the time at which it was first seen.
type waitingCommit struct {
	id    string
	since time.Time
}

// observe returns how long the wait has had the given identity.
func (w *waitingCommit) observe(id string, now time.Time) time.Duration {
	if id != w.id {
		*w = waitingCommit{id, now}
	}
	return now.Sub(w.since)
}

// CommitsStalled reports whether the primary's commits wait for standbys that confirm nothing.
func (m *Monitor) CommitsStalled(in session.Info, now time.Time) bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	id := fmt.Sprint(in.Started, " ", in.Confirmed())
	// A wait outlasts its client: after a cancellation, the next commit waits for the same WAL.
	outstanding := id == m.waiting.id && in.Sync != "" && in.Flushed != nil && in.Confirmed() < in.LSN
	if in.Waiting == "" && !outstanding {
		m.waiting = waitingCommit{}
		return false
	}
	return m.waiting.observe(id, now) >= commitStallTime
}

// Commits are slow once they have taken slowCommit or more for slowFor. One large transaction can
// briefly delay them on any link.
const (
	slowCommit = time.Second
	slowFor    = 3 * time.Second
)

// commitDelay follows the time that commits wait for synchronous standbys.
type commitDelay struct {
	oldest    waitingCommit
	slowSince time.Time
	stalled   bool // since then
}

// CommitDelay returns how long commits wait for standbys that confirm them too slowly, as over a
// congested link, or zero. stalled is the result of CommitsStalled.
func (m *Monitor) CommitDelay(in session.Info, stalled bool, now time.Time) time.Duration {
	m.mu.Lock()
	defer m.mu.Unlock()
	d, delay := &m.delay, time.Duration(in.SyncLag*float64(time.Second))
	if waited := d.oldest.observe(in.Waiting, now); in.Waiting != "" {
		delay = max(delay, waited)
	}
	switch d.stalled = d.stalled || stalled; {
	case delay < slowCommit, d.stalled && in.Waiting == "": // the lag outlasts a stall
		d.slowSince, d.stalled = time.Time{}, false
	case d.slowSince.IsZero() && in.Waiting != "": // lag alone may delay nobody
		d.slowSince = now
	}
	if d.slowSince.IsZero() || now.Sub(d.slowSince) < slowFor {
		return 0
	}
	return delay.Round(time.Second)
}

// standbyReplies are the standbys' latest messages to one run of a primary.
type standbyReplies struct {
	started string
	sent    []string
	heard   time.Time // when the newest of them was first seen
}

// Silence returns how long a primary has received no message from its synchronous standbys or, if
// commits wait for none, from any standby. It returns zero for a standby. The times in the messages
// come from other clocks, so only their changes count.
func (m *Monitor) Silence(in session.Info, now time.Time) time.Duration {
	m.mu.Lock()
	defer m.mu.Unlock()
	if in.Replica || in.Started == "" {
		m.replies = standbyReplies{}
		return 0
	}
	last := m.replies
	m.replies.started, m.replies.sent = in.Started, nil
	if in.Started != last.started {
		m.replies.heard = now
	}
	for _, r := range in.Replicas {
		if in.Sync != "" && r.Priority == 0 {
			continue
		}
		m.replies.sent = append(m.replies.sent, r.Replied)
		if !slices.Contains(last.sent, r.Replied) {
			m.replies.heard = now
		}
	}
	return now.Sub(m.replies.heard)
}
