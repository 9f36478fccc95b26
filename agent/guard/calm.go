package guard

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"time"

	"ferryman/dbhooks"
	"ferryman/internal/wait"
	"ferryman/model"
)

const (
	// keepAgain is the keepalive interval of the connection reserved for fencing, and calmAgain is
	// the pause between fence attempts.
	keepAgain = time.Second
	calmAgain = 20 * time.Millisecond
)

// gracefulFencer fences the database gracefully, through its engine, shortly before the deadline.
// The fence counts only if the server confirms in time that it is read-only or, for an engine whose
// fence is a shutdown, has stopped. Otherwise enforce kills it at the deadline.
type gracefulFencer struct {
	*active
	engine dbhooks.Engine
	bound  dbhooks.Bound // connection opened in advance, if the engine supports it
	looked time.Duration // when bound was used last
	failed string        // why the last try failed
}

func (a *active) runGracefulFencer(ctx context.Context) {
	c := &gracefulFencer{active: a}
	defer c.hangUp()
	for ctx.Err() == nil {
		s, now := a.now(), Boottime()
		next := now + wait.Tick(turnAgain)
		switch {
		case !s.Armed || s.Fence == 0:
			c.hangUp()
			c.heard.Store(0)
		case s.due(now):
			c.hangUp()
		case !s.closing(now):
			c.keepConnected(ctx, s)
			next = min(cmp.Or(c.looked, now)+keepAgain, s.Fence)
		case s.Giving: // a fence would prove nothing while that command runs
			next = now + calmAgain
		default:
			c.fence(ctx, s)
			next = Boottime() + calmAgain
		}
		if c.sleep(ctx, s, next) != nil {
			return
		}
	}
}

// sleep returns at the given time, or once the state is no longer s.
func (c *gracefulFencer) sleep(ctx context.Context, s state, until time.Duration) error {
	if err := c.calm.set(until); err != nil || c.now() != s { // a later change sets the alarm again
		return err
	}
	return c.calm.wait(ctx)
}

// keepConnected keeps a connection open, and uses it often enough to avoid the server's idle
// timeout.
func (c *gracefulFencer) keepConnected(ctx context.Context, s state) {
	if now := Boottime(); c.looked > 0 && now-c.looked < keepAgain {
		return
	}
	// Do not time out before the deadline: a busy server first answers the clients already waiting.
	ctx, cancel := context.WithTimeout(ctx, s.Deadline-Boottime())
	defer cancel()
	c.heard.CompareAndSwap(0, int64(Boottime()))
	err := c.ensureConnected(ctx)
	if err == nil && c.bound != nil {
		var in model.Instance
		if in, err = c.bound.Status(ctx); err == nil && in.Version == "" {
			err = errors.New(in.Reason)
		}
	}
	c.looked = Boottime()
	switch {
	case err != nil:
		c.hangUp()
	case c.bound == nil: // without a connection, the first query is the fence itself
		c.heard.Store(0)
	default:
		c.heard.Store(int64(c.looked))
	}
}

// fence makes one attempt at a graceful fence.
func (c *gracefulFencer) fence(ctx context.Context, s state) {
	began := Boottime()
	parent := ctx
	ctx, cancel := context.WithTimeout(ctx, s.Deadline-began)
	defer cancel()
	unmarked, err := c.closeToWrites(ctx, s.Epoch)
	proven := false
	if err == nil {
		// The fence counts only if the state is still s, which means that no command that enables
		// writes has run since s was read.
		err = c.change(func(now state, _ time.Duration) (state, error) {
			if proven = now == s; proven {
				return s.done(), nil
			}
			return now, nil
		})
	}
	log := c.Log.With("epoch", s.Epoch, "took", Boottime()-began, "before_the_deadline", s.Deadline-Boottime())
	switch {
	case err != nil:
		c.hangUp()
		if why := err.Error(); why != c.failed {
			log.Warn("fencing watchdog: could not fence the database gracefully; retrying, and the "+
				"database will be killed if the primary lease expires first", "error", err)
			c.failed = why
		}
		return
	case unmarked != nil: // a full disk, perhaps
		log.Warn("fencing watchdog: made the database read-only, but could not record that in the data "+
			"directory; the database will still be read-only after a restart", "error", unmarked)
	case proven && c.engine.Traits().FenceStops: // the shutdown also disconnects all clients
		log.Info("fencing watchdog: fenced the database by shutting it down")
	case proven:
		log.Info("fencing watchdog: fenced the database by making it read-only")
		c.tasks.Go(func() { c.sendAway(parent) })
	default:
		log.Info("fencing watchdog: fenced the database because the primary lease was about to expire; " +
			"the lease renewal arrived too late to prevent that")
	}
	c.failed = ""
}

// sendAway disconnects clients so that they look up the primary again; otherwise their writes fail
// until this host rejoins. Until a new primary exists they would reconnect here, so sendAway waits
// first. A failover takes longer with a long lease, so it disconnects them a second time.
func (c *gracefulFencer) sendAway(ctx context.Context) {
	for _, pause := range []time.Duration{3 * time.Second, 7 * time.Second} {
		select {
		case <-time.After(pause):
		case <-ctx.Done():
			return
		}
		if c.now().Armed {
			return // the lease was regained
		}
		c.sendAwayOnce(ctx)
	}
}

func (c *gracefulFencer) sendAwayOnce(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, killTime)
	defer cancel()
	db, err := c.Engine(ctx)
	if s, ok := db.(dbhooks.Sender); ok && err == nil {
		err = s.SendAway(ctx)
	}
	if made, ok := db.(io.Closer); ok && err == nil {
		_ = made.Close()
	}
	if err != nil {
		c.Log.Warn("fencing watchdog: could not disconnect clients from the fenced database; their "+
			"writes will fail until they reconnect", "error", err)
	}
}

// closeToWrites fences the database. err is nil once the database has confirmed that it rejects
// writes. A non-nil unmarked means that the marker may not record the fence.
func (c *gracefulFencer) closeToWrites(ctx context.Context, epoch uint64) (unmarked, err error) {
	if err := c.ensureConnected(ctx); err != nil {
		return nil, err
	}
	if c.engine.Traits().FenceStops {
		return nil, c.stop(ctx, epoch)
	}
	db := c.engine
	if c.bound != nil {
		db = c.bound
	}
	_, unmarked = db.Do(ctx, model.OpFence, model.Args{Epoch: epoch})
	if ctx.Err() == nil {
		err = dbhooks.ClosedToWrites(db.Status(ctx))
	}
	if ctx.Err() != nil {
		err = context.Cause(ctx)
	}
	if err != nil {
		err = errors.Join(unmarked, err)
	}
	return unmarked, err
}

// stop is closeToWrites for an engine that fences by shutting its server down. The server may be
// down already. stop kills nothing, so that a shutdown in progress can finish until the deadline.
func (c *gracefulFencer) stop(ctx context.Context, epoch uint64) error {
	in, err := c.engine.Status(ctx)
	if in.Fenced && in.Epoch >= epoch && in.Role == model.RoleReplica && dbhooks.ClosedToWrites(in, err) == nil {
		return nil // restarted as a fenced replica; a stopping primary could still commit
	}
	args := model.Args{Epoch: epoch}
	err = dbhooks.ErrGone
	if c.bound != nil {
		_, err = c.bound.Do(ctx, model.OpFence, args)
	}
	if err != nil && ctx.Err() == nil {
		_, err = c.engine.Do(ctx, model.OpFence, args)
	}
	switch {
	case ctx.Err() != nil:
		return errors.Join(err, context.Cause(ctx))
	case err != nil:
		return c.confirmExited(epoch, err)
	}
	if in, err = c.engine.Status(ctx); err == nil && in.Running {
		err = errors.New("the database server is still running after the fence operation")
	}
	return err
}

// confirmExited handles a fence that failed because the server crashed and cannot report its
// position, which the guard does not need. It returns nil if no process remains and the marker is
// written.
func (c *gracefulFencer) confirmExited(epoch uint64, failed error) error {
	empty, err := c.Spec.Target.Empty()
	if empty {
		err = c.writeFenceMarker(epoch)
	}
	if err == nil && empty {
		empty, err = c.Spec.Target.Empty() // a process started meanwhile may have missed the marker
	}
	if err != nil || !empty {
		return errors.Join(failed, err)
	}
	return nil
}

// ensureConnected creates the engine and the connection if they do not exist.
func (c *gracefulFencer) ensureConnected(ctx context.Context) error {
	if c.engine == nil {
		e, err := c.Engine(ctx)
		if err != nil {
			return fmt.Errorf("cannot initialize the database engine: %w", err)
		}
		c.engine = e
	}
	if !c.engine.Traits().Can(model.OpFence) {
		return fmt.Errorf("the database engine has no fence operation: %w", model.ErrUnsupported)
	}
	b, ok := c.engine.(dbhooks.Binder)
	if c.bound != nil || !ok {
		return nil
	}
	bound, err := b.Bind(ctx)
	if err == nil {
		c.bound = bound
		return nil
	}
	stops := c.engine.Traits().FenceStops
	c.engine = nil // a new engine rereads the password
	if stops {     // the server may already be down; fencing it then needs no connection
		c.engine, err = c.Engine(ctx)
	}
	return err
}

func (c *gracefulFencer) hangUp() {
	if c.bound != nil {
		_ = c.bound.Close()
		c.bound = nil
	}
}
