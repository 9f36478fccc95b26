package archiving

import (
	"context"
	"path/filepath"

	"ferryman/dbhooks/postgres/internal/postmaster"
	"ferryman/dbhooks/postgres/internal/serverconf"
	"ferryman/dbhooks/postgres/internal/wal"
)

// IsAhead reports whether the archive has the segment that a stopped primary would write
// next, as it does after a file system snapshot was restored.
func (m *Manager) IsAhead(ctx context.Context, data string) bool {
	ctx, cancel := context.WithTimeout(ctx, serverconf.TimelineCheckTimeout)
	defer cancel()
	own, err := m.data.EndOfWAL()
	if err != nil {
		return false
	}
	l, err := wal.Open(filepath.Join(data, wal.DirName))
	if err != nil {
		return false
	}
	defer l.Close()
	command, _ := m.settings.UserSetting(data, "archive_command") // restore_command may still find it
	q := queue{m, archiver{Command: command, SegmentSize: l.SegmentSize}, &postmaster.Process{Data: data}}
	return q.isArchived(ctx, wal.SegmentName(own.Timeline, own.LSN, l.SegmentSize))
}
