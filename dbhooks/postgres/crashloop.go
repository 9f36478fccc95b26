package postgres

import (
	"cmp"
	"sync"

	"ferryman"
)

// crashLoop detects a server whose crash recovery keeps starting over. The postmaster survives
// these crashes, so its unit notices nothing, and each attempt looks like progress.
type crashLoop struct {
	mu                  sync.Mutex
	postmaster, startup int // process IDs
	attempts            int // since the server last accepted a session
}

// observe records p's current attempt at recovery, and reports whether it is at least the third.
func (l *crashLoop) observe(p *process) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	if p.Pid != l.postmaster {
		l.postmaster, l.attempts = p.Pid, 0
	}
	for pid := range p.titles("startup") {
		if pid != l.startup {
			l.startup, l.attempts = pid, l.attempts+1
		}
	}
	return l.attempts >= 3
}

func (l *crashLoop) reset() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.attempts = 0
}

// describe corrects the status of a server that accepts no sessions if its recovery cannot finish.
// Without Work, the planner does not wait for it.
func (l *crashLoop) describe(p *process, out *ferryman.Instance) {
	if p == nil {
		return
	}
	out.Refuses = describeFullDisk(p.data)
	if l.observe(p) || isOutOfSpace(p.data) && ranAsPrimary(p.data) {
		out.Work = nil
		out.Reason = "PostgreSQL cannot finish crash recovery: " + cmp.Or(out.Refuses, "see the server log")
	}
}
