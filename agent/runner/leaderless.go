package runner

import (
	"context"
	"time"

	"ferryman/internal/wait"
	"ferryman/model"
)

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
	return r.deps.Paused() || r.deps.State != nil && r.deps.State().Frozen != nil || r.departing.Load()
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
