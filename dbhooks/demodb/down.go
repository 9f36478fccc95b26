package demodb

import (
	"context"
	"fmt"
	"path/filepath"

	"ferryman"
	"ferryman/dbhooks"
)

// notRunning returns the Reason of a stopped instance.

func (e *Engine) notRunning() string { return "nothing is listening on " + e.cfg.Address }

// stop fences the server and waits for its process to exit.
func (e *Engine) stop(ctx context.Context, client *Client, args ferryman.Args) (ferryman.Result, error) {
	st, err := client.Status(ctx)
	if err != nil {
		return ferryman.Result{}, err
	}
	result, err := change(ctx, client, ferryman.OpFence, args)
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
func (e *Engine) doDown(op ferryman.Op, args ferryman.Args, refused error) (ferryman.Result, error) {
	mark := map[ferryman.Op]func(dbhooks.Marker, uint64) (dbhooks.Marker, error){
		ferryman.OpFence: dbhooks.Marker.Fence, ferryman.OpUnfence: dbhooks.Marker.Unfence,
	}[op]
	if mark == nil && op != ferryman.OpPreflight {
		return ferryman.Result{}, refused
	}
	if mark != nil {
		var old dbhooks.Marker
		if err := dbhooks.LoadMarker(e.cfg.Dir, &old); err != nil {
			return ferryman.Result{}, err
		}
		next, err := mark(old, args.Epoch)
		if err == nil && next != old {
			err = dbhooks.ReplaceMarker(e.cfg.Dir, old, next)
		}
		if err != nil {
			return ferryman.Result{}, fmt.Errorf("demodb %s (stopped): %w", e.cfg.Address, err)
		}
	}
	st, err := e.stoppedStatus()
	switch {
	case err != nil || op == ferryman.OpUnfence:
		return ferryman.Result{}, err
	case op == ferryman.OpFence:
		return ferryman.Result{Position: st.Position, History: st.History}, nil
	}
	return e.preflight(st, args), nil
}
