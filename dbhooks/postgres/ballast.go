package postgres

import (
	"cmp"
	"context"

	"ferryman/dbhooks/postgres/internal/datadir"
	"ferryman/dbhooks/postgres/internal/session"
	"ferryman/model"
)

// While the agent has released its ballast, the server is read-only by default, so that the space
// lasts until a new host has cloned it.

const ballastCause = "the disk is full; the server is read-only while its host is being replaced"

// describeBallast reports that the server rejects writes, so that any other node takes over.
func describeBallast(data string, out *model.Instance) {
	if out.Running && datadir.IsBallastReleased(data) {
		out.Refuses, out.MayAccept = ballastCause, false
		out.Healthy, out.Reason = false, cmp.Or(out.Reason, ballastCause)
	}
}

// endWriters ends the sessions that write although the server is read-only to save space: their
// transactions began earlier, or have overridden the default.
func (e *Engine) endWriters(ctx context.Context, c *session.Client, in session.Info, data string) error {
	if in.Replica || !e.data.StopsWrites(data) {
		return nil
	}
	return c.Query(ctx, `select to_json(count(pg_terminate_backend(pid))) from pg_stat_activity
		where backend_xid is not null and backend_type = 'client backend' and usename <> session_user`, new(int))
}
