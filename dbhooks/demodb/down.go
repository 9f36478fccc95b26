package demodb

import (
	"context"
	"fmt"
	"path/filepath"

	"ferryman/dbhooks"
	"ferryman/model"
)

// notRunning returns the Reason of a stopped instance.

func (e *Engine) notRunning() string { return "nothing is listening on " + e.cfg.Address }

// stop fences the server and waits for its process to exit.
func (e *Engine) stop(ctx context.Context, client *Client, args model.Args) (model.Result, error) {
	st, err := client.Status(ctx)
	if err != nil {
		return model.Result{}, err
	}
	result, err := change(ctx, client, model.OpFence, args)
	if err == nil {
		err = dbhooks.Ended(ctx, st.PID)
	}
	return result, err
}

// stoppedStatus returns the status of a stopped instance, read from disk.
func (e *Engine) stoppedStatus() (Status, error) {
	var m dbhooks.Marker
	settings, err := e.defaults().load(e.cfg.Dir)
	if err == nil {
		err = dbhooks.LoadMarker(e.cfg.Dir, &m)
	}
	if err != nil {
		return Status{}, err
	}
	last, current, err := readLogEnd(filepath.Join(e.cfg.Dir, "db"))
	return Status{
		Initialised: last > 0, Epoch: m.Epoch, Promoted: m.Primary, Fenced: m.Fenced, Following: m.From,
		History: current.id, Position: last, Settings: settings, Reason: e.notRunning(),
	}, err
}

// doDown implements Do for a stopped server. Unsupported operations return refused.
func (e *Engine) doDown(op model.Op, args model.Args, refused error) (model.Result, error) {
	mark := map[model.Op]func(dbhooks.Marker, uint64) (dbhooks.Marker, error){
		model.OpFence: dbhooks.Marker.Fence, model.OpUnfence: dbhooks.Marker.Unfence,
	}[op]
	if mark == nil && op != model.OpPreflight {
		return model.Result{}, refused
	}
	if mark != nil {
		var old dbhooks.Marker
		if err := dbhooks.LoadMarker(e.cfg.Dir, &old); err != nil {
			return model.Result{}, err
		}
		next, err := mark(old, args.Epoch)
		if err == nil && next != old {
			err = dbhooks.ReplaceMarker(e.cfg.Dir, old, next)
		}
		if err != nil {
			return model.Result{}, fmt.Errorf("demodb %s (stopped): %w", e.cfg.Address, err)
		}
	}
	st, err := e.stoppedStatus()
	switch {
	case err != nil || op == model.OpUnfence:
		return model.Result{}, err
	case op == model.OpFence:
		return model.Result{Position: st.Position, History: st.History}, nil
	}
	return e.preflight(st, args), nil
}
