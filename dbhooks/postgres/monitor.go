package postgres

import (
	"context"
	"net"
	"sync"
	"sync/atomic"
	"time"

	"ferryman/dbhooks"
	"ferryman/internal/proc"
)

const (
	// pingEvery is how often the postmaster is checked. Sessions keep working while it hangs.
	pingEvery = 10 * time.Second
	// borrowTime is how long a caller waits for the monitoring session before it opens another.
	borrowTime = 200 * time.Millisecond
	// lockBackoff is how long mainDatabase is avoided after its catalogs were found locked.
	lockBackoff = 3 * time.Second
)

// observer is the part of an Engine that logs in to the server and observes it.
type observer struct {
	monitor   monitor
	abandoned abandonedLogins
	passwords acceptedPasswords
	tail      walTail
	recovery  recoveryProgress
	localIP   atomic.Pointer[net.TCPAddr] // where the last local login went
	rulesMu   sync.Mutex                  // serializes changes to pg_hba.conf
}

// monitor holds the monitoring session and its findings. The session is kept for as long as it
// works: that is cheap, and it survives changes to the role and to pg_hba.conf.
type monitor struct {
	mu       sync.Mutex
	idle     *client
	lent     *client
	pinged   time.Time
	locked   time.Time // when a query in mainDatabase last ran into a lock
	loginErr error
	warnings []string // from Tend
	stalled  receiverPosition
	last     info // result of the last successful look
	lastPID  int  // postmaster that last describes
}

// borrow takes the session, or returns nil if there is none or it stays in use.
func (m *monitor) borrow(ctx context.Context) (c *client) {
	ctx, cancel := context.WithTimeout(ctx, borrowTime)
	defer cancel()
	_ = dbhooks.Poll(ctx, func(context.Context) (bool, string, error) {
		m.mu.Lock()
		defer m.mu.Unlock()
		if m.idle != nil {
			c, m.lent, m.idle = m.idle, m.idle, nil
		}
		return c != nil || m.lent == nil, "", nil
	})
	return c
}

func (m *monitor) lockedRecently() bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	return time.Since(m.locked) < lockBackoff
}

func (m *monitor) setLoginError(err error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.loginErr = err
}

func (m *monitor) loginError() error {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.loginErr
}

// lastLook returns the result of the last successful status query of p, or the zero value.
func (m *monitor) lastLook(p *process) info {
	m.mu.Lock()
	defer m.mu.Unlock()
	if p.Pid != m.lastPID {
		return info{}
	}
	return m.last
}

// watch queries the server through the monitoring session. The caller must hand the returned client
// to Engine.keep.
func (e *Engine) watch(ctx context.Context, p *process) (*client, info, error) {
	if p != nil && !p.frozen() && !e.monitor.lockedRecently() && e.acceptsConnections(ctx, p) {
		if c := e.monitor.borrow(ctx); c != nil {
			if c, in, err := e.watchWith(ctx, c, p); err == nil || ctx.Err() != nil {
				return c, in, err
			}
		}
	}
	c, err := e.dial(ctx)
	if err != nil {
		return nil, info{}, err
	}
	return e.watchWith(ctx, c, p)
}

// acceptsConnections reports whether the postmaster has answered a ping recently.
func (e *Engine) acceptsConnections(ctx context.Context, p *process) bool {
	m := &e.monitor
	m.mu.Lock()
	due := time.Since(m.pinged) >= pingEvery
	m.mu.Unlock()
	if !due {
		return true
	}
	if p.stops() || e.ping(ctx) != nil {
		return false
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	m.pinged = time.Now()
	return true
}

// watchWith queries the server through c, and releases c if that fails.
func (e *Engine) watchWith(ctx context.Context, c *client, p *process) (*client, info, error) {
	var in info
	err := c.prepareLook(ctx)
	if err == nil {
		in, err = e.look(ctx, c)
	}
	m := &e.monitor
	m.mu.Lock()
	if err == nil && p != nil {
		m.last, m.lastPID = in, p.Pid
	}
	if hasCode(err, lockTimeout) && c.database == mainDatabase {
		m.locked = time.Now()
	}
	m.mu.Unlock()
	if err == nil {
		return c, in, nil
	}
	if !hasCode(err, lockTimeout) {
		c.Close()
	}
	e.keep(c)
	return nil, in, err
}

// keep saves a session for the next query, or closes it. A session in template1 is never saved,
// because it would make CREATE DATABASE fail.
func (e *Engine) keep(c *client) {
	m := &e.monitor
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.lent == c {
		m.lent = nil
	}
	if c.conn.IsClosed() || c.database != mainDatabase {
		c.Close()
		return
	}
	if m.idle != nil {
		m.idle.Close()
	}
	m.idle = c
}

// Close closes the engine's idle connections. The engine remains usable.
func (e *Engine) Close() error {
	e.abandoned.close()
	m := &e.monitor
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.idle != nil {
		m.idle.Close()
	}
	m.idle = nil
	return nil
}

// frozen reports whether the process was stopped by a signal.
func (p *process) frozen() bool {
	stat, err := proc.ReadStat(p.Pid)
	return err == nil && stat.Stopped()
}
