// Package fake is an in-memory guard for tests in virtual time. Like the real guard, it outlives
// its agent but not its host.
package fake

import (
	"context"
	"errors"
	"sync"
	"time"
)

// Guard is a lease.Guard. Clock and Kill must be set before it is used.
type Guard struct {
	// Clock is the clock for deadlines.
	Clock func() time.Duration
	// Kill kills the database and marks it as fenced at the epoch.
	Kill func(epoch uint64)
	// Fence, if set, is called shortly before the deadline to fence the database gracefully. It
	// reports whether the fence was confirmed.
	Fence func(epoch uint64) bool

	mu     sync.Mutex
	dead   bool
	epoch  uint64
	timer  *time.Timer
	giving bool
	fenced uint64
	kills  int
}

// ErrDead is returned by a guard that was killed and cannot be started.
var ErrDead = errors.New("the guard is dead")

// Check implements lease.Guard.
func (g *Guard) Check(ctx context.Context) error {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.dead {
		return ErrDead
	}
	return ctx.Err()
}

// Arm implements lease.Guard.
func (g *Guard) Arm(ctx context.Context, epoch uint64, deadline time.Duration) error {
	if err := g.Check(ctx); err != nil {
		return err
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	if epoch < g.epoch {
		return errors.New("the epoch is outdated")
	}
	g.stop()
	g.epoch, g.fenced = epoch, 0
	g.at(deadline-(deadline-g.Clock())/8, func() {
		if g.Fence != nil && !g.giving && g.Fence(epoch) {
			g.fenced = epoch
			return
		}
		g.at(deadline, func() {
			g.kills, g.fenced = g.kills+1, epoch
			g.Kill(epoch)
		})
	})
	return nil
}

// at schedules do for the given time, unless the timer is replaced first. g.mu is held by the
// caller and while do runs.
func (g *Guard) at(then time.Duration, do func()) {
	var t *time.Timer
	t = time.AfterFunc(then-g.Clock(), func() {
		g.mu.Lock()
		defer g.mu.Unlock()
		if g.timer == t {
			g.timer = nil
			do()
		}
	})
	g.timer = t
}

// Give implements lease.Guard.
func (g *Guard) Give(ctx context.Context, epoch uint64) error {
	if err := g.Check(ctx); err != nil {
		return err
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	if epoch == g.fenced {
		return errors.New("the database is fenced")
	}
	g.giving = true
	return nil
}

// Given implements lease.Guard.
func (g *Guard) Given(context.Context) error {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.giving = false
	return nil
}

// Fenced implements lease.Guard.
func (g *Guard) Fenced(_ context.Context, epoch uint64) bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	return !g.dead && g.fenced == epoch
}

func (g *Guard) stop() {
	if g.timer != nil {
		g.timer.Stop()
		g.timer = nil
	}
}

// Disarm implements lease.Guard.
func (g *Guard) Disarm(context.Context) error {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.stop()
	return nil
}

// Dismiss implements lease.Guard.
func (g *Guard) Dismiss(context.Context) error { return nil }

// Quit stops the guard permanently.
func (g *Guard) Quit(ctx context.Context) error { return g.Disarm(ctx) }

// Die kills the guard. It loses its deadline and cannot be started until Revive is called.
func (g *Guard) Die() {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.stop()
	g.dead = true
}

// Revive allows the guard to be started again.
func (g *Guard) Revive() {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.dead = false
}

// Armed reports whether the guard has a deadline.
func (g *Guard) Armed() bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.timer != nil
}

// Kills returns how often the guard killed the database.
func (g *Guard) Kills() int {
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.kills
}
