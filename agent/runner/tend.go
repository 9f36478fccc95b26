package runner

import (
	"context"
	"time"

	"ferryman/dbhooks"
)

// tendEvery is the pause between two rounds of an engine's upkeep.
const tendEvery = 2 * time.Second

// tend has the engine do its upkeep, where it has any. It is apart from the observer, which must go
// on to tell of a disk that this hangs on.
func (w *watcher) tend(ctx context.Context) {
	tender, ok := w.svc.Engine.(dbhooks.Tender)
	failures := 0
	for ok && pause(ctx, tendEvery) == nil {
		if !w.status().Up() {
			continue
		}
		err := w.r.tendUnlessPaused(ctx, tender)
		if failures++; err == nil {
			failures = 0
		}
		if failures == 3 { // a restart or a change of the primary costs one or two
			w.r.deps.Log.Warn("periodic database maintenance is failing; retrying", "service", w.svc.Slot, "error", err)
		}
	}
}

func (r *Runner) tendUnlessPaused(ctx context.Context, tender dbhooks.Tender) error {
	r.tending.Add(1) // before the check, so that Idle cannot miss a round
	defer r.tending.Add(-1)
	if r.deps.Paused() {
		return nil
	}
	return tender.Tend(ctx)
}

// Idle reports whether neither a step nor upkeep is running.
func (r *Runner) Idle() bool { return r.tending.Load() == 0 && len(r.Status().Running) == 0 }
