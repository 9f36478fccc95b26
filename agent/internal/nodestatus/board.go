package nodestatus

import (
	"context"
	"reflect"
	"sync"
	"sync/atomic"
	"time"

	"ferryman/internal/wait"
	"ferryman/model"
)

// Board holds the latest status of this node.
type Board struct {
	collect func() model.NodeStatus

	mu        sync.Mutex
	status    model.NodeStatus
	runnerSeq uint64 // the runner's own sequence number for status
	changed   chan struct{}
}

// NewBoard returns a Board that gets the status from collect, which must set Seq to the runner's
// sequence number.
func NewBoard(collect func() model.NodeStatus) *Board {
	b := &Board{collect: collect, changed: make(chan struct{})}
	// A restarted agent must not reuse a number, or a caller waiting for a new one would hang.
	b.status.Seq = uint64(time.Now().UnixMilli())
	b.Refresh()
	return b
}

// Refresh collects the status. It returns it with a channel that is closed at the next change.
func (b *Board) Refresh() (model.NodeStatus, <-chan struct{}) { return b.refresh(false) }

// Announce is like Refresh, but always wakes the waiters. Call it when the replicated state
// changes. A new applied index alone wakes no one, because empty entries advance it too.
func (b *Board) Announce() { b.refresh(true) }

func (b *Board) refresh(changed bool) (model.NodeStatus, <-chan struct{}) {
	b.mu.Lock()
	defer b.mu.Unlock()
	next := b.collect()
	runnerSeq := next.Seq
	next.Seq = b.status.Seq
	if changed || runnerSeq != b.runnerSeq || !reflect.DeepEqual(significant(next), significant(b.status)) {
		next.Seq++
		close(b.changed)
		b.changed = make(chan struct{})
	}
	b.status, b.runnerSeq = next, runnerSeq
	return next, b.changed
}

// significant returns s without the fields whose changes the runner or Announce signals, or
// that can wait for the next poll.
func significant(s model.NodeStatus) model.NodeStatus {
	s.WritesSeen = time.Time{}
	s.Services, s.Staged, s.Running, s.Outcomes = nil, nil, nil, nil
	s.Seq, s.Applied, s.Backup = 0, 0, nil
	return s
}

// RunnerSeq returns the runner's sequence number at the last Refresh.
func (b *Board) RunnerSeq() uint64 {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.runnerSeq
}

// Await returns the status once its sequence number differs from since, or after timeout.
func (b *Board) Await(ctx context.Context, since uint64, timeout time.Duration) (model.NodeStatus, error) {
	timer := time.NewTimer(timeout)
	defer timer.Stop()
	for {
		s, changed := b.Refresh()
		if s.Seq != since || timeout <= 0 {
			return s, nil
		}
		select {
		case <-changed:
		case <-timer.C:
			timeout = 0
		case <-ctx.Done():
			return model.NodeStatus{}, ctx.Err()
		}
	}
}

// Probe is a part of the status that must be polled, such as the content of a file.
type Probe struct {
	Read  func() string
	Every time.Duration
	// Changed is called when Latest changes.
	Changed func()

	latest atomic.Value // string
}

// Latest returns the last result of Read, or "".
func (p *Probe) Latest() string {
	text, _ := p.latest.Load().(string)
	return text
}

// Run keeps Latest current until ctx is done.
func (p *Probe) Run(ctx context.Context) {
	for ; ctx.Err() == nil; wait.Sleep(ctx, p.Every) {
		if text := p.Read(); text != p.Latest() {
			p.latest.Store(text)
			p.Changed()
		}
	}
}
