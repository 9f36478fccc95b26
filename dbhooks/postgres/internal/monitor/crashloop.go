package monitor

import (
	"cmp"
	"sync"
	"time"

	"ferryman/dbhooks/postgres/internal/control"
	"ferryman/dbhooks/postgres/internal/datadir"
	"ferryman/dbhooks/postgres/internal/postmaster"
	"ferryman/model"
)

// lastCrash detects the crash of a backend. The postmaster then replaces all of its children, and
// that is the only case in which it starts a second checkpointer.
type lastCrash struct{ postmaster, checkpointer, at time.Time }

// observe takes the start times of both processes. The checkpointer's is zero if there is none.
func (c *lastCrash) observe(postmaster, checkpointer time.Time) {
	if checkpointer.IsZero() {
		return
	}
	if postmaster.Equal(c.postmaster) && !checkpointer.Equal(c.checkpointer) {
		c.at = checkpointer
	}
	c.postmaster, c.checkpointer = postmaster, checkpointer
}

// LastCrash returns when the server last began to recover from the crash of a backend, or zero.
func (m *Monitor) LastCrash() time.Time {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.crash.at
}

// CrashLoop detects a server whose crash recovery keeps starting over. The postmaster survives
// these crashes, so its unit notices nothing, and each attempt looks like progress.
type CrashLoop struct {
	mu                  sync.Mutex
	postmaster, startup int // process IDs
	attempts            int // since the server last accepted a session
}

// Observe records p's current attempt at recovery, and reports whether it is at least the third.
func (l *CrashLoop) Observe(p *postmaster.Process) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	if p.Pid != l.postmaster {
		l.postmaster, l.attempts = p.Pid, 0
	}
	for pid := range p.Titles("startup") {
		if pid != l.startup {
			l.startup, l.attempts = pid, l.attempts+1
		}
	}
	return l.attempts >= 3
}

// Reset records that the server has accepted a session.
func (l *CrashLoop) Reset() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.attempts = 0
}

// Describe corrects the status of a server whose crash recovery cannot finish. It clears out.Work,
// so that the planner does not wait for the recovery.
func (l *CrashLoop) Describe(p *postmaster.Process, out *model.Instance) {
	if p == nil {
		return
	}
	out.Refuses = datadir.DescribeFullDisk(p.Data)
	if l.Observe(p) || datadir.IsOutOfSpace(p.Data) && control.RanAsPrimary(p.Data) {
		out.Work = nil
		out.Reason = "PostgreSQL cannot finish crash recovery: " + cmp.Or(out.Refuses, "see the server log")
	}
}
