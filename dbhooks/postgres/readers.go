package postgres

import (
	"context"
	"strings"
	"syscall"
	"time"
)

// holdsReplay is an SQL condition that selects from pg_stat_activity the sessions that may be
// blocking WAL replay.
const holdsReplay = `backend_type = 'client backend' and pid in (select pid from pg_locks where locktype = 'virtualxid')
	and exists (select from pg_stat_activity
	where backend_type = 'startup' and (wait_event like 'RecoveryConflict%' or wait_event_type in ('Lock', 'BufferPin')))`

// endReaders terminates the sessions that block replay. A standby reconnects only after replaying
// the WAL that it has; until then it receives nothing and acknowledges no commit.
func (c *client) endReaders(ctx context.Context) error {
	return c.ask(ctx, "select count(pg_terminate_backend(pid)) from pg_stat_activity where "+holdsReplay, nil)
}

// reconnect calls endReaders for a standby that lost its connection to an unchanged primary, once
// that primary is reachable again.
func (e *Engine) reconnect(ctx context.Context, c *client, from string) error {
	primary, err := e.reach(ctx, from)
	if err != nil {
		return err
	}
	primary.Close()
	return c.endReaders(ctx)
}

// conflictAfter is how long replay must have stalled before a recovery conflict is assumed, if
// neither a session nor a process title shows the cause.
const conflictAfter = 5 * time.Second

// unblockReplay terminates the sessions that a standby's replay is waiting for. If the agent gets
// no session to identify them, it terminates all clients.
func (e *Engine) unblockReplay(ctx context.Context, p *process, stalled time.Duration) {
	ctx, cancel := context.WithTimeout(ctx, sessionPatience/4)
	defer cancel()
	c, err := e.dial(ctx)
	if err == nil {
		defer c.Close()
		err = c.endReaders(ctx)
	}
	title := p.title("startup")
	assumed := title == "" && stalled >= conflictAfter && p.has("startup")
	if err != nil && (assumed || strings.HasSuffix(title, " waiting")) {
		for _, pid := range p.clientBackends() {
			_ = syscall.Kill(pid, syscall.SIGTERM) // it may have exited
		}
	}
}
