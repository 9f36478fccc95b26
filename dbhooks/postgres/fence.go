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
	// A full disk takes no note, and is a reason to fence. The server ends all the same, and no
	// start gives writes.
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
	// A server that was promoted by hand has neither. If this fails, the unit's start repeats it.
	if e.system(st) != "" && !(st.Primary && e.interlocked(data)) {
		_ = e.forbidWrites(data)
	}
	at, err := e.held(ctx)
	if err != nil {
		return ferryman.Result{}, fmt.Errorf("the server has stopped, but its last LSN cannot be determined: %w", err)
	}
	return ferryman.Result{History: at.history(), Position: uint64(at.at)}, nil
}

// end has the server stop, quickly and in good order. It returns once the control file says that
// the last record is written, and the replicas that are there have it. A process that only hands
// files to a slow archive after that is not waited for.
func end(ctx context.Context, data string) error {
	p, err := server(data)
	if err != nil {
		return err
	}
	if p == nil {
		return killOrphans(ctx, data)
	}
	if err := p.Signal(syscall.SIGINT); err != nil && !errors.Is(err, os.ErrProcessDone) {
		return fmt.Errorf("cannot stop the server (process %d): %w", p.Pid, err)
	}
	var since time.Time
	began := time.Now()
	var stuck stragglers
	err = dbhooks.Poll(ctx, func(context.Context) (bool, string, error) {
		if !p.alive() {
			return true, "", nil
		}
		if time.Since(began) > lateReplicas { // most have ended by then, and a look costs them time
			stuck.dismiss(p)
			p.hurryBackends(time.Since(began))
		}
		c, err := readControl(data)
		if err != nil || !c.clean() || !p.stops() { // one that is starting has not changed it yet
			return false, "the server is shutting down and has not written its shutdown checkpoint yet", err
		}
		if since.IsZero() {
			since = time.Now()
		}
		return time.Since(since) > lateReplicas || !p.has("walsender") && p.has("archiver"), "the server has written its shutdown checkpoint and is exiting", nil
	})
	if c, unknown := readControl(data); err == nil && (unknown != nil || !c.clean()) {
		return killOrphans(ctx, data) // somebody killed it meanwhile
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
