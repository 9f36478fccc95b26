package cluster

import (
	"sync"
	"time"
)

// inflight counts the calls to raft in progress so that Close can wait for them. On shutdown, raft
// never answers calls that it has already passed to the state machine's goroutine.
type inflight struct {
	mu     sync.Mutex
	n      int
	closed bool
	idle   chan struct{} // closed when the last call returns after close
}

// start runs call in a goroutine of its own, unless closing has begun.
func (i *inflight) start(call func()) bool {
	i.mu.Lock()
	defer i.mu.Unlock()
	if i.closed {
		return false
	}
	i.n++
	go func() {
		defer i.end()
		call()
	}()
	return true
}

func (i *inflight) end() {
	i.mu.Lock()
	defer i.mu.Unlock()
	i.n--
	if i.n == 0 && i.idle != nil {
		close(i.idle)
		i.idle = nil
	}
}

// close rejects new calls and waits up to limit for current ones. It reports whether all returned.
func (i *inflight) close(limit time.Duration) bool {
	i.mu.Lock()
	i.closed = true
	if i.n == 0 {
		i.mu.Unlock()
		return true
	}
	if i.idle == nil {
		i.idle = make(chan struct{})
	}
	idle := i.idle
	i.mu.Unlock()
	timer := time.NewTimer(limit)
	defer timer.Stop()
	select {
	case <-idle:
		return true
	case <-timer.C:
		return false
	}
}
