package postgres

import (
	"context"
	"time"
)

// resumeReplayAfter is how long other standbys have to connect before a paused one is needed.
const resumeReplayAfter = 5 * time.Second

// resumeReplayForCommits ends a pg_wal_replay_pause() if commits on the source are waiting for this
// standby, which cannot reconnect while it is paused. At a recovery target, resuming would promote.
func (e *Engine) resumeReplayForCommits(ctx context.Context, c *client, in info, s *source) error {
	if c == nil || !in.Paused || in.Target != "" || s.standby || e.applyDelay() != nil {
		return nil
	}
	primary, err := s.look(ctx)
	if err != nil || !primary.commitsAwait(e.cfg.Address) {
		return err
	}
	if err := c.ask(ctx, "select pg_wal_replay_resume()", nil); err != nil {
		return err
	}
	note(ctx, "resumed the paused WAL replay, because commits on %s were waiting for this standby", s.addr)
	return nil
}
