package server

import (
	"context"
	"errors"
	"fmt"
	"syscall"

	"ferryman/dbhooks/postgres/internal/control"
	"ferryman/dbhooks/postgres/internal/postmaster"
	"ferryman/model"
)

// Fence shuts the server down. It needs no session, because there may be no free connection.
func (c *Controller) Fence(ctx context.Context, args model.Args) (model.Result, error) {
	st, err := c.data.LoadState()
	if err != nil {
		return model.Result{}, err
	}
	next := st
	if next.Marker, err = st.Fence(args.Epoch); err != nil {
		return model.Result{}, err
	}
	// Fence even if the marker cannot be saved: a full disk is itself a reason to fence. The server
	// still stops, and it never accepts writes directly after a start.
	if err := c.data.ReplaceState(&st, next); err != nil && !errors.Is(err, syscall.ENOSPC) &&
		!errors.Is(err, syscall.EDQUOT) {
		return model.Result{}, err
	}
	data, err := c.data.Path()
	if err != nil {
		return model.Result{}, err
	}
	if err := errors.Join(c.StopGate(ctx), postmaster.FastShutdown(ctx, data)); err != nil {
		return model.Result{}, err
	}
	// A server that was promoted by hand has neither an interlock nor standby.signal. If this
	// fails, the unit's next start repeats it.
	if c.data.SystemID(st) != "" && !(st.Primary && c.data.Interlocked(data)) {
		_ = control.ForbidWrites(data)
	}
	at, err := c.data.EndOfWAL()
	if err != nil {
		return model.Result{}, fmt.Errorf("the server has stopped, but its last LSN cannot be determined: %w", err)
	}
	if at.System == st.Blank {
		return model.Result{}, nil // no replica could ever reach the placeholder database's LSN
	}
	return model.Result{History: at.History(), Position: uint64(at.LSN)}, nil
}

// Unfence removes the fence. The stopped server then starts read-only and is promoted, without
// waiting for its archiver or WAL senders.
func (c *Controller) Unfence(ctx context.Context, args model.Args) (model.Result, error) {
	st, err := c.data.LoadState()
	if err != nil {
		return model.Result{}, err
	}
	next := st
	if next.Marker, err = st.Unfence(args.Epoch); err != nil {
		return model.Result{}, err
	}
	data, err := c.data.Path()
	if err != nil {
		return model.Result{}, err
	}
	p, err := postmaster.Find(data)
	return model.Result{}, errors.Join(err, p.Quit(), c.data.ReplaceState(&st, next))
}
