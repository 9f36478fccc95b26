package guard

import (
	"context"
	"fmt"
	"sync"
	"time"
)

const (
	// readAgain is how often a standby reads the deadline that the active guard holds.
	readAgain = 100 * time.Millisecond
	// sweepAgain is that interval after the deadline, to catch processes forked during a kill.
	sweepAgain = 20 * time.Millisecond
)

// runStandby runs as a standby. It returns nil once the active guard has exited and this process
// holds the lock, or errRetired if this process is not needed.
func (g *guard) runStandby(ctx context.Context) error {
	locked := make(chan error, 1)
	go func() { locked <- g.wait() }() // ends with the process; see Run
	ctx, cancel := context.WithCancelCause(ctx)
	var tasks sync.WaitGroup
	defer tasks.Wait()
	defer cancel(nil)
	tasks.Go(func() {
		if err := g.killAtDeadline(ctx); err != nil {
			cancel(err)
		}
	})
	tasks.Go(func() {
		if err := g.watch(ctx); err != nil {
			cancel(err)
		}
	})
	select {
	case err := <-locked:
		return err
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}

// wait blocks until it gets the lock, which the kernel releases however the holder exits.
func (g *guard) wait() error {
	if err := g.lock.Lock(); err != nil {
		return fmt.Errorf("fencing watchdog: cannot acquire the lock file in %s: %w", g.Spec.Dir, err)
	}
	return nil
}

// killAtDeadline also kills the database at the deadline, in case the active guard hangs just then.
// The rest of the fence is left to the lock holder.
func (g *guard) killAtDeadline(ctx context.Context) error {
	a, err := newAlarm()
	if err != nil {
		return err
	}
	defer a.close()
	for {
		// The lock holder may finish the fence, and the agent start the database again, while this
		// process is slow. So only processes that existed before the state was read are killed.
		read := Boottime()
		// An unreadable file means no deadline; see load.
		s, _ := load(g.Spec.Dir, g.boot)
		now := Boottime()
		next := now + readAgain
		switch {
		case s.due(now):
			if g.startedAfterExpiry(s) {
				break
			}
			if err := g.Spec.Target.KillOlder(read); err != nil {
				g.Log.Error("fencing watchdog: the spare watchdog process could not kill the "+
					"database; retrying", "error", err)
			}
			next = now + sweepAgain
		case s.Armed:
			next = min(next, s.Deadline)
		}
		if err := a.set(next); err != nil {
			return err
		}
		if err := a.wait(ctx); err != nil {
			return nil
		}
	}
}

// watch pings the active guard several times a second, and kills it if it stops responding, which
// releases the lock.
func (g *guard) watch(ctx context.Context) error {
	pause := time.NewTicker(g.Hang / 4)
	defer pause.Stop()
	var l *line
	defer func() {
		if l != nil {
			l.close()
		}
	}()
	missed, since := 0, time.Time{}
	for {
		began := time.Now()
		rep, err := g.pingActive(ctx, &l)
		switch {
		case err == nil && rep.Retire, err == nil && !g.Standby:
			return fmt.Errorf("%w: the active fencing watchdog is process %d", errRetired, rep.PID)
		case err == nil:
			missed = 0
		case ctx.Err() != nil:
			return nil
		default:
			if missed == 0 {
				since = began
			}
			// Require two misses as well as the time: this process may itself have been paused.
			if missed++; missed >= 2 && time.Since(since) >= g.Hang {
				g.end(err)
				missed = 0
			}
		}
		select {
		case <-pause.C:
		case <-ctx.Done():
			return nil
		}
	}
}

// pingActive pings the active guard once, connecting if necessary.
func (g *guard) pingActive(ctx context.Context, l **line) (rep reply, err error) {
	ctx, cancel := context.WithTimeout(ctx, g.Hang/2)
	defer cancel()
	if *l == nil {
		if *l, err = dial(ctx, g.Spec.socket()); err != nil {
			*l = nil
			return rep, err
		}
	}
	req := request{Op: opCheck}
	if g.Standby {
		req.Standby = g.pid
	}
	if rep, err = (*l).roundTrip(ctx, req); err != nil {
		(*l).close()
		*l = nil
	}
	return rep, err
}

// end kills the guard that holds the lock.
func (g *guard) end(why error) {
	p, err := g.holder()
	if err == nil {
		err = p.Kill()
	}
	if err != nil {
		g.Log.Error("fencing watchdog: the active watchdog process is not responding and could not be "+
			"killed; retrying", "silence", why, "error", err)
		return
	}
	g.Log.Warn("fencing watchdog: killed the active watchdog process, which was not responding", "holder", p.PID, "silence", why)
}
