package runner

import (
	"context"
	"fmt"

	"ferryman"
)

// mayStop is an operation that ends the server, or may, and returns when that has nothing more to
// say. Its process may take longer, as one of PostgreSQL that hands files to its archive: no step
// waits for that but the next start.
func (w *watcher) mayStop(ctx context.Context, op ferryman.Op, args ferryman.Args) (effect, error) {
	before, unknown := w.r.deps.Units.Status(ctx, w.svc.Unit)
	e, err := w.do(ctx, op, args)
	if err != nil || unknown != nil || !before.Active {
		return e, err
	}
	in, err := w.svc.Engine.Status(ctx)
	if err == nil && op == ferryman.OpFence && in.Writable {
		return e, fmt.Errorf("fence %s: the engine reported success, but the database still accepts writes", w.svc.Slot)
	}
	if err == nil && !in.Running {
		w.mu.Lock()
		defer w.mu.Unlock()
		w.ending = before.StartID
	}
	return e, nil
}

// ends waits for the end of a process that an operation has stopped.
func (w *watcher) ends(ctx context.Context) error {
	w.mu.Lock()
	ending := w.ending
	w.ending = ""
	w.mu.Unlock()
	for again := firstLook; ending != ""; again = min(2*again, w.r.deps.Busy) {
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
