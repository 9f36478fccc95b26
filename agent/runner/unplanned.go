package runner

import (
	"context"
	"errors"
	"time"

	"ferryman/model"
)

// unplannedGrace is how long a step waits for the work that it cancels. The step may be a fence.
const unplannedGrace = 100 * time.Millisecond

// unplanned is running work on a service that belongs to no step, and yields to every step.
type unplanned struct {
	cancel context.CancelCauseFunc
	done   chan struct{}
}

var errServiceBusy = errors.New("another operation is running on the database; try again")

// beginUnplanned reserves the service until end is called, unless something else is running on it.
// A step cancels the returned context.
func (w *watcher) beginUnplanned(ctx context.Context) (_ context.Context, end func(), _ error) {
	ctx, cancel := context.WithCancelCause(ctx)
	work := &unplanned{cancel: cancel, done: make(chan struct{})}
	w.r.mu.Lock()
	defer w.r.mu.Unlock()
	if w.r.conflictingAttempt(model.Step{Service: w.svc.Slot}) != nil || !w.unplanned.CompareAndSwap(nil, work) {
		cancel(nil)
		return nil, nil, errServiceBusy
	}
	return ctx, func() {
		w.unplanned.Store(nil)
		close(work.done)
		cancel(nil)
	}, nil
}

// cancelUnplanned cancels the service's unplanned work so that a step can run.
func (w *watcher) cancelUnplanned() {
	work := w.unplanned.Load()
	if work == nil {
		return
	}
	work.cancel(errServiceBusy)
	select {
	case <-work.done:
	case <-time.After(unplannedGrace):
	}
}
