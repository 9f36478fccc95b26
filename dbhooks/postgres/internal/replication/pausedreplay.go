package replication

import (
	"context"
	"time"

	"ferryman/dbhooks/postgres/internal/report"
	"ferryman/dbhooks/postgres/internal/session"
)

// resumeReplayAfter is how long other standbys have to connect before a paused one is needed.
const resumeReplayAfter = 5 * time.Second

// resumeReplayForCommits ends a pg_wal_replay_pause() if commits on the source are waiting for this
// standby, which cannot reconnect while it is paused. At a recovery target, resuming would promote.
func (m *Manager) resumeReplayForCommits(
	ctx context.Context, c *session.Client, in session.Info, s *session.Source,
) error {
	if c == nil || !in.Paused || in.Target != "" || s.Standby || m.settings.ApplyDelay() != nil {
		return nil
	}
	primary, err := s.QueryInfo(ctx)
	if err != nil || !primary.CommitsAwait(m.cfg.Address) {
		return err
	}
	if err := c.Query(ctx, "select pg_wal_replay_resume()", nil); err != nil {
		return err
	}
	report.Note(ctx, "resumed the paused WAL replay, because commits on %s were waiting for this standby", s.Addr)
	return nil
}
