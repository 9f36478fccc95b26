package monitor

import (
	"context"
	"sync"
	"time"

	"ferryman/dbhooks"
	"ferryman/dbhooks/postgres/internal/binaries"
	"ferryman/dbhooks/postgres/internal/datadir"
	"ferryman/dbhooks/postgres/internal/postmaster"
	"ferryman/dbhooks/postgres/internal/session"
	"ferryman/dbhooks/postgres/internal/wal"
)

// Monitor observes the local server. It keeps one session for as long as that works, which is cheap
// and survives changes to the role and to pg_hba.conf.
type Monitor struct {
	data     *datadir.Dir
	programs *binaries.Set
	dialer   *session.Dialer

	tail     walTail
	recovery recoveryProgress
	suspect  stallSuspect // only Tend uses it
	preload  preloadTest  // likewise

	mu      sync.Mutex // guards the fields below
	idle    *session.Client
	lent    *session.Client
	pinged  time.Time
	stalled receiverPosition
	waiting waitingCommit
	delay   commitDelay
	replies standbyReplies
	last    session.Info // result of the last successful query
	lastPID int          // postmaster that last describes
	crash   lastCrash
	drained drained
	slow    slowDetails
	written wal.Position // the last position at which the server was seen as a primary
	scanned scanned
}

func New(data *datadir.Dir, programs *binaries.Set, dialer *session.Dialer) *Monitor {
	return &Monitor{data: data, programs: programs, dialer: dialer}
}

const (
	// pingEvery is how often the postmaster is checked. Sessions keep working while it hangs.
	pingEvery = 10 * time.Second
	// borrowTime is how long a caller waits for the monitoring session before it opens another.
	borrowTime = 200 * time.Millisecond
)

// borrow takes the session, or returns nil if there is none or it stays in use.
func (m *Monitor) borrow(ctx context.Context) (c *session.Client) {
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

// LastInfo returns the result of the last successful status query of p, or the zero value.
func (m *Monitor) LastInfo(p *postmaster.Process) session.Info {
	m.mu.Lock()
	defer m.mu.Unlock()
	if p.Pid != m.lastPID {
		return session.Info{}
	}
	return m.last
}

// Watch queries the server through the monitoring session. The caller must hand the returned client
// to Release.
func (m *Monitor) Watch(ctx context.Context, p *postmaster.Process) (*session.Client, session.Info, error) {
	if p != nil && !p.IsFrozen() && !m.dialer.LockedRecently() && m.acceptsConnections(ctx, p) {
		if c := m.borrow(ctx); c != nil {
			if c, in, err := m.watchWith(ctx, c, p); err == nil || ctx.Err() != nil {
				return c, in, err
			}
		}
	}
	c, err := m.dialer.DialLocal(ctx)
	if err != nil {
		return nil, session.Info{}, err
	}
	return m.watchWith(ctx, c, p)
}

// acceptsConnections reports whether the postmaster has answered a ping recently.
func (m *Monitor) acceptsConnections(ctx context.Context, p *postmaster.Process) bool {
	m.mu.Lock()
	due := time.Since(m.pinged) >= pingEvery
	m.mu.Unlock()
	if !due {
		return true
	}
	if p.IsStopping() || m.dialer.Ping(ctx) != nil {
		return false
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	m.pinged = time.Now()
	return true
}

// watchWith queries the server through c, and releases c if that fails.
func (m *Monitor) watchWith(
	ctx context.Context, c *session.Client, p *postmaster.Process,
) (*session.Client, session.Info, error) {
	var in session.Info
	err := c.PrepareInfo(ctx)
	if err == nil {
		in, err = m.QueryInfo(ctx, c)
	}
	m.mu.Lock()
	if err == nil && p != nil {
		m.last, m.lastPID = in, p.Pid
		m.crash.observe(in.Since.Time, c.Checkpointer.Time)
	}
	if session.HasCode(err, session.LockTimeout) && c.Database == session.MainDatabase {
		m.dialer.NoteLock()
	}
	m.mu.Unlock()
	if err == nil {
		return c, in, nil
	}
	if !session.HasCode(err, session.LockTimeout) {
		c.Close()
	}
	m.Release(c)
	return nil, in, err
}

// Release saves a session for the next query, or closes it. A session in template1 is never saved,
// because it would make CREATE DATABASE fail.
func (m *Monitor) Release(c *session.Client) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.lent == c {
		m.lent = nil
	}
	if c.Conn.IsClosed() || c.Database != session.MainDatabase {
		c.Close()
		return
	}
	if m.idle != nil {
		m.idle.Close()
	}
	m.idle = c
}

// Close closes the idle session. The monitor remains usable.
func (m *Monitor) Close() {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.idle != nil {
		m.idle.Close()
	}
	m.idle = nil
}

// ResetUpkeep forgets a suspected stall.
func (m *Monitor) ResetUpkeep() { m.suspect = stallSuspect{} }
