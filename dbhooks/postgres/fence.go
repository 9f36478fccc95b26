package postgres

import (
	"context"
	"errors"
	"fmt"
	"os"
	"syscall"
	"time"

	"ferryman"
	"ferryman/dbhooks"
)

// lateReplicas is how long a fence waits for standbys to confirm the end of the WAL. Late ones
// receive it from the next primary.
const lateReplicas = 500 * time.Millisecond

// fence shuts the server down. It needs no session, because there may be no free connection.
func (e *Engine) fence(ctx context.Context, args ferryman.Args) (ferryman.Result, error) {
	st, err := e.load()
	if err != nil {
		return ferryman.Result{}, err
	}
	next := st
	if next.Marker, err = st.Fence(args.Epoch); err != nil {
		return ferryman.Result{}, err
	}
	// Fence even if the marker cannot be saved: a full disk is itself a reason to fence. The server
	// still stops, and it never accepts writes directly after a start.
	if err := e.replace(&st, next); err != nil && !errors.Is(err, syscall.ENOSPC) && !errors.Is(err, syscall.EDQUOT) {
		return ferryman.Result{}, err
	}
	data, err := e.data(ctx)
	if err != nil {
		return ferryman.Result{}, err
	}
	if err := errors.Join(e.stopGate(ctx), end(ctx, data)); err != nil {
		return ferryman.Result{}, err
	}
	// A server that was promoted by hand has neither an interlock nor standby.signal. If this
	// fails, the unit's next start repeats it.
	if e.system(st) != "" && !(st.Primary && e.interlocked(data)) {
		_ = e.forbidWrites(data)
	}
	at, err := e.held(ctx)
	if err != nil {
		return ferryman.Result{}, fmt.Errorf("the server has stopped, but its last LSN cannot be determined: %w", err)
	}
	if at.system == st.Blank {
		return ferryman.Result{}, nil // no replica could ever reach the placeholder database's LSN
	}
	return ferryman.Result{History: at.history(), Position: uint64(at.at)}, nil
}

// end performs a fast shutdown. It returns once pg_control records the shutdown checkpoint and the
// connected standbys have received it, or have had lateReplicas to do so. It does not wait for the
// archiver, or for a primary's postmaster to exit.
func end(ctx context.Context, data string) error {
	p, err := server(data)
	if err != nil {
		return err
	}
	if p == nil {
		return killOrphans(ctx, data)
	}
	before, _ := readControl(data) // a failure only makes the wait longer
	if err := p.Signal(p.stopSignal(ctx)); err != nil && !errors.Is(err, os.ErrProcessDone) {
		return fmt.Errorf("cannot stop the server (process %d): %w", p.Pid, err)
	}
	var since time.Time
	began := time.Now()
	var stuck stragglers
	err = dbhooks.Poll(ctx, func(context.Context) (bool, string, error) {
		if !p.alive() {
			return true, "", nil
		}
		// Most processes exit before then, and inspecting them would slow the shutdown.
		if time.Since(began) > lateReplicas {
			stuck.dismiss(p)
			p.hurryBackends(time.Since(began))
		}
		c, err := readControl(data)
		// A server that is starting still has the control file of its previous shutdown.
		if err != nil || !c.clean() || !p.stops() {
			return false, "the server is shutting down and has not written its shutdown checkpoint yet", err
		}
		if since.IsZero() {
			since = time.Now()
		}
		final := before.state == inProduction || p.has("archiver") // it will write no more WAL
		return time.Since(since) > lateReplicas || final && !p.has("walsender"),
			"the server has written its shutdown checkpoint and is exiting", nil
	})
	if c, unknown := readControl(data); err == nil && (unknown != nil || !c.clean()) {
		return killOrphans(ctx, data) // the postmaster was killed during the shutdown
	}
	return err
}

// unfence removes the fence. The stopped server then starts read-only and is promoted, without
// waiting for its archiver or WAL senders.
func (e *Engine) unfence(ctx context.Context, args ferryman.Args) (ferryman.Result, error) {
	st, err := e.load()
	if err != nil {
		return ferryman.Result{}, err
	}
	next := st
	if next.Marker, err = st.Unfence(args.Epoch); err != nil {
		return ferryman.Result{}, err
	}
	data, err := e.data(ctx)
	if err != nil {
		return ferryman.Result{}, err
	}
	p, err := server(data)
	return ferryman.Result{}, errors.Join(err, p.quit(), e.replace(&st, next))
}
