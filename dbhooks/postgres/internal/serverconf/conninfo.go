package serverconf

import (
	"context"
	"os"
	"path/filepath"
	"strings"

	"ferryman/dbhooks/postgres/internal/fsutil"
	"ferryman/dbhooks/postgres/internal/session"
)

// maxReconnectLag is the replay lag, in bytes, above which a standby keeps its connection.
const maxReconnectLag = 32 << 20

// heldConninfoName is a file, because a restart of the agent can change the TLS options.
const heldConninfoName = "ferryman-held-conninfo"

// HoldConnection postpones verification while a streaming standby's replay lags. After a change
// of primary_conninfo, the WAL receiver starts again at the replay position, whose WAL the primary
// may have removed. Synchronous commits would then wait until replay has caught up.
func (m *Manager) HoldConnection(ctx context.Context, c *session.Client, in session.Info) error {
	// Blocked replay would reconnect only when it resumes, with whatever lag it has by then.
	lags := in.Received > in.Replayed+maxReconnectLag || in.IsReplayWaiting() || in.HasUnappliedWAL()
	if !in.IsStreaming() || !lags {
		return m.ReleaseConnection()
	}
	var running string
	if err := c.Query(ctx, "select to_json(current_setting('primary_conninfo'))", &running); err != nil {
		return err
	}
	return fsutil.EnsureFile(filepath.Join(m.cfg.Dir, heldConninfoName), []byte(running))
}

// ReleaseConnection undoes HoldConnection.
func (m *Manager) ReleaseConnection() error { return fsutil.RemoveFiles(m.cfg.Dir, heldConninfoName) }

// conninfo returns the primary_conninfo to configure for the source at from. Options that verify
// are never kept, because the source's next certificate could fail them.
func (m *Manager) conninfo(from string) string {
	wanted := m.dialer.Conninfo(from)
	held, _ := os.ReadFile(filepath.Join(m.cfg.Dir, heldConninfoName)) // usually missing
	if string(held) == withoutTLSOptions(wanted)+" sslmode='prefer'" {
		return string(held)
	}
	return wanted
}

// withoutTLSOptions relies on session.Dialer.Conninfo to put those options last.
func withoutTLSOptions(conninfo string) string {
	source, _, _ := strings.Cut(conninfo, " sslmode=")
	return source
}
