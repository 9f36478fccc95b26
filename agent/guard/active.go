package guard

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"ferryman/internal/wait"
)

const (
	// turnAgain is the idle interval of the fencing loop, and hung is how long an iteration may
	// take before the loop counts as stalled. One kill attempt takes up to killTime.
	turnAgain = time.Second
	hung      = 2 * killTime
)

// active is the guard that holds the lock. It serves requests and fences the database.
type active struct {
	*guard
	alarm   *alarm
	calm    *alarm // wakes the graceful fencer
	pair    *pair
	outside *clientEndpoints
	tasks   sync.WaitGroup
	turned  atomic.Int64       // Boottime of the fencing loop's last iteration
	heard   atomic.Int64       // Boottime of calm's last reply, or first query; zero if none
	leave   context.CancelFunc // stops this guard

	changing sync.Mutex // held while writing the state file, which may block
	quitting bool       // no guard would enforce further changes; guarded by changing

	mu    sync.Mutex // never held while blocking
	state state
}

// lead runs the active guard until it stops.
func (g *guard) lead(ctx context.Context) error {
	if err := g.writeLockOwner(); err != nil {
		g.Log.Error("fencing watchdog: could not record its PID in the lock file; the spare watchdog "+
			"process cannot kill this process if it hangs", "error", err)
	}
	s, err := load(g.Spec.Dir, g.boot)
	if err != nil {
		g.Log.Error("fencing watchdog: ignoring the unreadable state file of the previous watchdog "+
			"process", "error", err)
	}
	alarm, err := newAlarm()
	if err != nil {
		return err
	}
	defer alarm.close()
	calm, err := newAlarm()
	if err != nil {
		return err
	}
	defer calm.close()
	ctx, leave := context.WithCancel(ctx)
	defer leave()
	a := &active{guard: g, alarm: alarm, calm: calm, leave: leave, state: s}
	a.Log.Info("fencing watchdog: active", "version", a.Version, "epoch", s.Epoch, "armed", s.Armed)
	a.recordIteration()
	var failed error
	a.tasks.Go(func() {
		if failed = a.enforce(ctx); failed != nil {
			leave()
		}
	})
	if !a.Alone {
		a.pair = newPair(g, a.tasks.Go)
		a.tasks.Go(func() { a.pair.keepStandbyRunning(ctx) })
	}
	a.outside = a.openEndpoints(ctx)
	a.tasks.Go(func() { a.outside.serve(ctx) })
	if a.Watchdog != nil {
		a.tasks.Go(func() {
			if err := a.Watchdog(ctx, a.checkLoop); err != nil {
				a.Log.Error("fencing watchdog: stopped sending keep-alive notifications to systemd", "error", err)
			}
		})
	}
	if a.Failsafe != nil {
		a.tasks.Go(func() { a.Failsafe(ctx) })
	}
	if a.Spec.Engine != "" {
		a.tasks.Go(func() { a.runGracefulFencer(ctx) })
	}
	a.tasks.Go(func() { a.serve(ctx) })
	<-ctx.Done()
	a.tasks.Wait()
	return failed
}

// enforce fences at each deadline.
func (a *active) enforce(ctx context.Context) error {
	for told := false; ; { // whether the hooks were notified of the lost role
		a.recordIteration()
		s, err := a.setNextAlarm()
		if err != nil {
			return err
		}
		if s.due(Boottime()) {
			if a.startedAfterExpiry(s) {
				a.Log.Info("fencing watchdog: the primary lease expired, but no fencing is needed: the "+
					"database was started afterwards and is read-only",
					"epoch", s.Epoch)
				a.finish("", time.Time{})
				continue
			}
			a.runLostRoleHooks(ctx, s)
			told = true
			why, at := a.killReason(s), time.Now()
			if err := a.fence(ctx, s.Epoch); err != nil {
				return nil
			}
			a.finish(why, at)
			continue
		}
		if s.Armed {
			told = false
		} else if s.Enforced && s.Fenced == s.Epoch && !told { // fenced gracefully
			a.runLostRoleHooks(ctx, s)
			told = true
		}
		if err := a.alarm.wait(ctx); err != nil && ctx.Err() == nil {
			return fmt.Errorf("fencing watchdog: cannot wait on the lease expiry timer: %w", err)
		}
		if ctx.Err() != nil {
			return nil
		}
	}
}

// killReason returns the reason for killing the database, for the operator.
func (a *active) killReason(s state) string {
	text := fmt.Sprintf("the fencing watchdog killed the database because the primary lease (epoch %d) "+
		"expired", s.Epoch)
	heard := time.Duration(a.heard.Load())
	switch silent := Boottime() - heard; {
	case s.Fence == 0 || a.Spec.Engine == "":
		return text
	case s.Giving:
		return text + " during a promotion or unfence"
	case heard > 0 && silent > s.Deadline-s.Fence:
		return fmt.Sprintf("%s and the server had not responded for %s (hung, or busy with a long command)",
			text, silent.Round(100*time.Millisecond))
	}
	return text + " and a graceful fence failed; see the fencing watchdog's log"
}

func (a *active) recordIteration() { a.turned.Store(int64(Boottime())) }

// checkLoop returns an error if the fencing loop has stalled.
func (a *active) checkLoop(context.Context) error {
	if ago := Boottime() - time.Duration(a.turned.Load()); ago > hung {
		return fmt.Errorf("the fencing watchdog's lease-checking loop has been stalled for %s", ago.Round(time.Millisecond))
	}
	return nil
}

// setNextAlarm sets the alarm to the deadline or the next iteration, whichever comes first.
func (a *active) setNextAlarm() (state, error) {
	a.mu.Lock()
	defer a.mu.Unlock()
	next := Boottime() + wait.Tick(turnAgain)
	if a.state.Armed {
		next = min(next, a.state.Deadline)
	}
	return a.state, a.alarm.set(next)
}

func (a *active) now() state {
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.state
}

// change applies rule and saves the new state before it takes effect. A slow disk does not delay
// the deadline: if it passes during the write, the change is refused.
func (a *active) change(rule func(s state, now time.Duration) (state, error)) error {
	a.changing.Lock()
	defer a.changing.Unlock()
	if a.quitting {
		return errLeaving
	}
	before := a.now()
	next, err := rule(before, Boottime())
	if err != nil || next == before {
		return err
	}
	if err := next.save(a.Spec.Dir); err != nil {
		return err
	}
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.state != before || before.due(Boottime()) {
		return fmt.Errorf("%w: the primary lease (epoch %d) expired before this request took effect", ErrFencing, before.Epoch)
	}
	a.state = next
	return errors.Join(a.alarm.set(Boottime()), a.calm.set(Boottime())) // both loops plan again
}

// finish records that the fence is complete. A failed write is no reason to keep killing: the next
// guard will just fence again.
func (a *active) finish(killed string, at time.Time) {
	a.changing.Lock()
	defer a.changing.Unlock()
	done := a.now().done()
	if killed != "" {
		done.Killed, done.KilledAt = killed, at.Unix()
	}
	if err := done.save(a.Spec.Dir); err != nil {
		a.Log.Error("fencing watchdog: could not record in its state file that the database is fenced", "epoch", done.Epoch, "error", err)
	}
	a.mu.Lock()
	defer a.mu.Unlock()
	a.state = done
}

// quit stops the standby and refuses further changes, so that this process can exit.
func (a *active) quit(ctx context.Context) error {
	a.changing.Lock()
	defer a.changing.Unlock()
	if s := a.now(); s.Armed {
		return fmt.Errorf("cannot stop the fencing watchdog: %w (it is enforcing the primary lease "+
			"of epoch %d); the agent must disarm it first", ErrArmed, s.Epoch)
	}
	a.quitting = true
	if a.pair == nil {
		return nil
	}
	return a.pair.leaveTo(ctx, nil)
}

// status returns the Status included in every reply.
func (a *active) status() Status {
	s := a.now()
	st := Status{PID: a.pid, Version: a.Version, Spec: a.Spec.digest(), Epoch: s.Epoch, Armed: s.Armed,
		Deadline: s.Deadline, Fenced: s.Fenced}
	if a.pair != nil {
		st.Standby = a.pair.heardLately()
	}
	if why := a.outside.unbound.Load(); why != nil {
		st.Unbound = *why
	}
	return st
}
