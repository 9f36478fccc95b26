package postgres

import "context"

// holdsReplay chooses from pg_stat_activity the sessions that the replay may be waiting for.
const holdsReplay = `backend_type = 'client backend' and xact_start is not null and exists (select from pg_stat_activity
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
