package runner

import (
	"context"
	"time"

	"ferryman/dbhooks"
	"ferryman/internal/wait"
	"ferryman/model"
)

// tendEvery is the interval of the rounds of an engine's upkeep.
const tendEvery = 2 * time.Second

// tend runs the engine's routine upkeep, if it has any. It has its own goroutine because it can
// hang on a disk, which the observer must still be able to report.
func (w *watcher) tend(ctx context.Context) {
	tender, ok := w.svc.Engine.(dbhooks.Tender)
	failures := 0
	for ok && pause(ctx, wait.Tick(tendEvery)) == nil {
		if reader, ok := tender.(inspector); ok && w.r.deps.Paused() && w.status().Up() {
			reader.Inspect(ctx)
		}
		w.whileManaged(func() {
			err := tender.Tend(ctx)
			if failures++; err == nil {
				failures = 0
			}
			if failures == 3 { // one or two failures are normal during a restart or switchover
				w.r.deps.Log.Warn("the agent's routine database maintenance keeps failing; retrying",
					"service", w.svc.Slot, "error", err)
			}
		})
	}
}

// inspector is an engine whose Tend also finds out whether clients can write. Inspect does only
// that, so the status stays true during a pause.
type inspector interface{ Inspect(context.Context) }

// diskProber is an engine that writes to its disks in order to report Instance.DiskFailed.
type diskProber interface{ ProbeDisk() }

// probeDisk has the engine probe its disks once a second, even while its server is down.
func (w *watcher) probeDisk(ctx context.Context) {
	prober, ok := w.svc.Engine.(diskProber)
	for ok && pause(ctx, wait.Tick(time.Second)) == nil {
		if !w.r.deps.Paused() {
			prober.ProbeDisk()
		}
	}
}

// watchUpkeep runs the reported tasks that cannot wait for a step.
func (w *watcher) watchUpkeep(ctx context.Context) {
	var pending pendingTasks
	for w.svc.Engine.Traits().Can(model.OpUpkeep) && pause(ctx, wait.Tick(tendEvery)) == nil {
		before := pending
		pending = nil // the wait starts again after a pause
		w.whileManaged(func() { pending = w.runUnplanned(ctx, before) })
	}
}

// whileManaged calls f unless the service is down or the cluster is paused.
func (w *watcher) whileManaged(f func()) {
	w.r.tending.Add(1) // before the check, so that Idle cannot miss a round
	defer w.r.tending.Add(-1)
	if w.status().Up() && !w.r.deps.Paused() {
		f()
	}
}

// Idle reports whether neither a step nor upkeep is running.
func (r *Runner) Idle() bool { return r.tending.Load() == 0 && len(r.Status().Running) == 0 }
