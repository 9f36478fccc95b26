package server

import (
	"context"
	"strings"
	"syscall"
	"time"

	"ferryman/dbhooks/postgres/internal/postmaster"
	"ferryman/dbhooks/postgres/internal/session"
)

// Reconnect calls EndReaders for a standby that lost its connection to an unchanged primary, once
// that primary is reachable again.
func (c *Controller) Reconnect(ctx context.Context, client *session.Client, from string) error {
	primary, err := c.dialer.Dial(ctx, from)
	if err != nil {
		return err
	}
	primary.Close()
	return client.EndReaders(ctx)
}

// conflictAfter is how long replay must have stalled before a recovery conflict is assumed, if
// neither a session nor a process title shows the cause.
const conflictAfter = 5 * time.Second

// replayMayBeBlocked reports whether queries may be blocking replay. It uses the monitoring
// session, because a new login, as in UnblockReplay, would take CPU time from a merely slow
// promotion.
func (c *Controller) replayMayBeBlocked(ctx context.Context, p *postmaster.Process) bool {
	if p.Phase() != "ready" { // there are no readers
		return false
	}
	ctx, cancel := context.WithTimeout(ctx, session.Patience/4)
	defer cancel()
	client, in, err := c.monitor.Watch(ctx, p)
	if err != nil {
		return true
	}
	c.monitor.Release(client)
	return in.IsReplayBlocked()
}

// UnblockReplay terminates the sessions that a standby's replay is waiting for. If the agent gets
// no session to identify them, it terminates all clients.
func (c *Controller) UnblockReplay(ctx context.Context, p *postmaster.Process, stalled time.Duration) {
	ctx, cancel := context.WithTimeout(ctx, session.Patience/4)
	defer cancel()
	client, err := c.dialer.DialLocal(ctx)
	if err == nil {
		defer client.Close()
		err = client.EndReaders(ctx)
	}
	title := p.Title("startup")
	assumed := title == "" && stalled >= conflictAfter && p.HasChild("startup")
	if err != nil && (assumed || strings.HasSuffix(title, " waiting")) {
		for _, pid := range p.ClientBackends() {
			_ = syscall.Kill(pid, syscall.SIGTERM) // it may have exited
		}
	}
}
