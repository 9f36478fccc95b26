package runner

import (
	"context"
	"errors"
	"fmt"
	"time"

	"ferryman"
)

// dryRunGrace is how long a step waits for a cancelled dry run. The step may be a fence.
const dryRunGrace = 100 * time.Millisecond

// dryRun is a running preflight check that belongs to no step.
type dryRun struct {
	cancel context.CancelCauseFunc
	done   chan struct{}
}

var errServiceBusy = errors.New("another operation is running on the database; try again")

// Preflight runs a service's preflight check outside any step, and records nothing. An engine runs
// one operation at a time, so the check yields to every step of that service.
func (r *Runner) Preflight(ctx context.Context, service string, args ferryman.Args) (ferryman.Result, error) {
	if args.Alone || args.Standby { // engines record what these find
		return ferryman.Result{}, fmt.Errorf("%w: the checks for a failover or for the promotion of a "+
			"standby cluster have no dry run", ferryman.ErrInvalid)
	}
	args.DryRun = true
	s := ferryman.Step{Op: ferryman.OpPreflight, Service: service}
	w, err := r.service(s)
	if err != nil {
		return ferryman.Result{}, err
	}
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	run := &dryRun{cancel: cancel, done: make(chan struct{})}
	r.mu.Lock()
	free := r.conflictingAttempt(s) == nil && w.dryRun.CompareAndSwap(nil, run)
	r.mu.Unlock()
	if !free {
		return ferryman.Result{}, errServiceBusy
	}
	defer close(run.done)
	defer w.dryRun.Store(nil)
	e, err := w.do(ctx, s.Op, args)
	if ctx.Err() != nil { // an engine may report an interrupted check as passed or as blocked
		return ferryman.Result{}, fmt.Errorf("the check was interrupted: %w", context.Cause(ctx))
	}
	return e.result, err
}

// endDryRun cancels the service's dry run, if there is one, to make way for a step.
func (w *watcher) endDryRun() {
	run := w.dryRun.Load()
	if run == nil {
		return
	}
	run.cancel(errServiceBusy)
	select {
	case <-run.done:
	case <-time.After(dryRunGrace):
	}
}
