package postgres

import (
	"context"
	"strings"
	"syscall"
	"time"
)

// holdsReplay chooses from pg_stat_activity the sessions that the replay may be waiting for.
const holdsReplay = `backend_type = 'client backend' and pid in (select pid from pg_locks where locktype = 'virtualxid')
	and exists (select from pg_stat_activity
	where backend_type = 'startup' and (wait_event like 'RecoveryConflict%' or wait_event_type in ('Lock', 'BufferPin')))`

// endReaders ends the sessions that keep a standby from its primary. A standby connects anew only
// when it has replayed what it has: until then it receives nothing, and confirms no commit.
func (c *client) endReaders(ctx context.Context) error {
	return c.ask(ctx, "select count(pg_terminate_backend(pid)) from pg_stat_activity where "+holdsReplay, nil)
}

// reconnect does that for a standby whose stream broke while the primary stayed the same, once that
// answers again.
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
