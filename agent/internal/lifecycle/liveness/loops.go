// Package liveness detects hung loops in the agent and keeps systemd informed of the agent's state.
package liveness

import (
	"fmt"
	"sync"
	"time"
)

// grace is how long one iteration of a loop may take. Every call that the loops make has a shorter
// timeout.
const grace = 30 * time.Second

// Loops tracks when each of the agent's loops is due to run again. The zero value is ready for use.
type Loops struct {
	mu  sync.Mutex
	due map[string]time.Time
}

// Beat records that a loop is running and that its next iteration starts within next.
func (l *Loops) Beat(name string, next time.Duration) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.due == nil {
		l.due = map[string]time.Time{}
	}
	l.due[name] = time.Now().Add(next + grace)
}

// Done records that a loop has finished.
func (l *Loops) Done(name string) {
	l.mu.Lock()
	defer l.mu.Unlock()
	delete(l.due, name)
}

// Problem describes a hung loop, or returns "".
func (l *Loops) Problem() string {
	l.mu.Lock()
	defer l.mu.Unlock()
	for name, due := range l.due {
		if late := time.Since(due); late > 0 {
			return fmt.Sprintf("the agent's %s loop is stuck (%s overdue)", name, late.Round(time.Second))
		}
	}
	return ""
}
