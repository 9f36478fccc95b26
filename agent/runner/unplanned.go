package runner

import (
	"context"
	"errors"
	"fmt"
	"time"

	"ferryman/internal/wait"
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

// Preflight runs a service's preflight check outside any step, and records nothing. An engine runs
// one operation at a time, so the check yields to every step of that service.
func (r *Runner) Preflight(ctx context.Context, service string, args model.Args) (model.Result, error) {
	if args.Alone || args.Standby { // engines record what these find
		return model.Result{}, fmt.Errorf("%w: the checks for a failover or for the promotion of a "+
			"standby cluster have no dry run", model.ErrInvalid)
	}
	args.DryRun = true
	s := model.Step{Op: model.OpPreflight, Service: service}
	w, err := r.service(s)
	if err != nil {
		return model.Result{}, err
	}
	ctx, end, err := w.beginUnplanned(ctx)
	if err != nil {
		return model.Result{}, err
	}
	defer end()
	e, err := w.do(ctx, s.Op, args)
	if ctx.Err() != nil { // an engine may report an interrupted check as passed or as blocked
		return model.Result{}, fmt.Errorf("the check was interrupted: %w", context.Cause(ctx))
	}
	return e.result, err
}

// leaderlessDelay is how long a crashed service waits for a leader. It is longer than an election,
// and also separates the attempts.
const leaderlessDelay = 10 * time.Second

// restartWithoutLeader restarts a crashed service while there is no leader, like systemd's
// Restart=on-failure. It applies only to engines with roles, such as NDB, which decide for
// themselves which processes may serve and keep serving when the agents have no quorum.
func (w *watcher) restartWithoutLeader(ctx context.Context) {
	since := time.Now()
	for len(w.svc.Engine.Traits().Roles) > 0 && pause(ctx, wait.Tick(tendEvery)) == nil {
		unit := w.status().Unit
		crashed := exitedAbnormally(unit) && unit.Result != "timeout" // which is a stop that took too long
		if !crashed || w.r.deps.HasLeader() || w.r.isOnHold() {
			since = time.Now()
		} else if time.Since(since) >= leaderlessDelay {
			w.r.log.Warn("restarting a crashed service without a Raft leader", "service", w.svc.Slot)
			if err := w.startUnplanned(ctx); err != nil {
				w.r.log.Warn("could not restart the service", "service", w.svc.Slot, "error", err)
			}
			since = time.Now()
		}
	}
}

// isOnHold reports whether the operator has stopped repairs, or the node is leaving its cluster.
func (r *Runner) isOnHold() bool {
	var s model.State
	if r.deps.State != nil {
		s = r.deps.State()
	}
	return r.deps.Paused() || s.Frozen != nil || s.Shutdown.KeepsStopped() || r.departing.Load()
}

func (w *watcher) startUnplanned(ctx context.Context) error {
	ctx, end, err := w.beginUnplanned(ctx)
	if err != nil {
		return err
	}
	defer end()
	ctx, cancel := context.WithTimeout(ctx, model.DefaultStepDeadline.Std())
	defer cancel()
	_, err = w.start(ctx)
	return err
}
