package runner

import (
	"context"
	"errors"
	"fmt"

	"ferryman/dbhooks"
	"ferryman/model"
)

// checkShutdown reports as blockers what a stop of all nodes would lose.
func (w *watcher) checkShutdown(ctx context.Context) (effect, error) {
	engine, ok := w.svc.Engine.(dbhooks.ShutdownChecker)
	if !ok {
		return effect{}, nil
	}
	losses, err := engine.CheckShutdown(ctx)
	return effect{result: model.Result{Blockers: losses}}, err
}

// shutDown stops the service as part of the whole cluster. The marker comes first, so that a host
// that loses power meanwhile does not start the service again.
func (w *watcher) shutDown(ctx context.Context) (err error) {
	if w.svc.KeepStopped != nil {
		if err := w.svc.KeepStopped(true); err != nil {
			return fmt.Errorf("cannot record that %s must stay stopped: %w", w.svc.Slot, err)
		}
	}
	if engine, ok := w.svc.Engine.(dbhooks.ClusterStopper); ok {
		err = w.stopWith(ctx, engine.StopWithCluster)
	} else {
		err = w.stop(ctx)
	}
	// If the operator gives up, no step will start this service and so remove the marker.
	if err != nil && w.svc.KeepStopped != nil && w.status().Instance.Running {
		err = errors.Join(err, w.svc.KeepStopped(false))
	}
	return err
}

// allowStart removes the marker of a shutdown before a step that may start its service. No such
// step is committed while the cluster is stopped.
func (r *Runner) allowStart(s model.Step) error {
	w := r.watcher(s.Service)
	if w == nil || w.svc.KeepStopped == nil || s.Op == model.OpShutdown || s.Op == model.OpFence {
		return nil
	}
	if err := w.svc.KeepStopped(false); err != nil {
		return fmt.Errorf("cannot remove the marker that keeps %s stopped: %w", s.Service, err)
	}
	return nil
}
