package runner

import (
	"context"
	"fmt"

	"ferryman/model"
)

// runStopping runs an operation that may shut the server down. It does not wait for the process to
// exit, which can take longer, as when PostgreSQL is archiving WAL. Only the next start waits.
func (w *watcher) runStopping(ctx context.Context, op model.Op, args model.Args) (effect, error) {
	before, unknown := w.r.deps.Units.Status(ctx, w.svc.Unit)
	e, err := w.do(ctx, op, args)
	if err != nil || unknown != nil || !before.Active {
		return e, err
	}
	in, err := w.svc.Engine.Status(ctx)
	if err == nil && op == model.OpFence && in.Writable {
		return e, fmt.Errorf("cannot fence service %s: the engine reported success, but the database "+
			"still accepts writes", w.svc.Slot)
	}
	if err == nil && !in.Running {
		w.mu.Lock()
		defer w.mu.Unlock()
		w.ending = before.StartID
	}
	return e, nil
}

// awaitExit waits for the exit of a process that runStopping has shut down.
func (w *watcher) awaitExit(ctx context.Context) error {
	w.mu.Lock()
	ending := w.ending
	w.ending = ""
	w.mu.Unlock()
	for again := firstPollInterval; ending != ""; again = min(2*again, w.r.deps.Busy) {
		now, err := w.r.deps.Units.Status(ctx, w.svc.Unit)
		if err == nil && (!now.Active || now.StartID != ending) {
			return nil
		}
		if late := pause(ctx, again); late != nil {
			w.mu.Lock()
			defer w.mu.Unlock()
			w.ending = ending
			return fmt.Errorf("cannot start %s: the previous process of unit %s has shut down the "+
				"database but has not exited yet: %w", w.svc.Slot, w.svc.Unit, late)
		}
	}
	return nil
}
