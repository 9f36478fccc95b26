package archiving

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"ferryman/dbhooks/postgres/internal/fsutil"
	"ferryman/dbhooks/postgres/internal/pgbackrest"
	"ferryman/dbhooks/postgres/internal/session"
	"ferryman/dbhooks/postgres/internal/wal"
	"ferryman/model"
)

// Progress is one observation of a server's archiving to one repository.
type Progress struct {
	Now      session.Instant
	Standby  bool
	Snapshot string          // changes with every commit
	Commit   session.Instant // on a standby, the last one that was replayed
	Insert   wal.LSN         // on a standby, the end of the replayed WAL
	Flushing string          // on a primary, the segment before which all WAL is on disk
	Segment  uint64          // the size of a WAL segment
	Waiting  int             // queued segments that the repository lacks
	Oldest   string          // the oldest of them, without its timeline
	Since    session.Instant
	Failing  string // the file of the last attempt, if that failed
	Failures int
	Mode     string
	Command  string
	Data     string

	Scripted bool // Command is Ferryman's

	second bool // the repository is the second one
}

const progressQuery = `select json_build_object('now', extract(epoch from now()), 'standby', pg_is_in_recovery(),
	'snapshot', pg_current_snapshot()::text, 'commit', extract(epoch from pg_last_xact_replay_timestamp()),
	'insert', case when pg_is_in_recovery() then pg_last_wal_replay_lsn() else pg_current_wal_insert_lsn() end,
	'flushing', case when not pg_is_in_recovery() then pg_walfile_name(pg_current_wal_flush_lsn()) end,
	'segment', pg_size_bytes(current_setting('wal_segment_size')),
	'failing', case when last_failed_time > coalesce(last_archived_time, '-infinity') then last_failed_wal end,
	'failures', failed_count, 'mode', current_setting('archive_mode'),
	'command', current_setting('archive_command'), 'data', current_setting('data_directory'))
from pg_stat_archiver`

// Measure returns how far the server has archived to the first or the second repository. It first
// completes the server's queue, because a segment that is not queued would pass for archived.
func (m *Manager) Measure(ctx context.Context, c *session.Client, second bool) (p Progress, err error) {
	if err := c.Query(ctx, progressQuery, &p); err != nil {
		return p, err
	}
	p.second, p.Scripted = second, pgbackrest.IsArchiveCommand(p.Command, m.settings.ArchiveDir())
	var marks pgbackrest.Marks
	if p.Scripted {
		if name := queueSkipped(p.Data, p.Flushing); name != "" {
			p.Waiting, p.Oldest, p.Since = 1, name[8:], p.Now
		}
		marks = pgbackrest.ReadMarks(m.settings.RepositoryDir(second))
	}
	dir := statusDir(p.Data)
	entries, err := os.ReadDir(dir)
	for _, e := range entries {
		name := strings.TrimSuffix(e.Name(), ".ready")
		if !readySegment.MatchString(e.Name()) || marks.Has(name) {
			continue
		}
		info, gone := e.Info()
		if gone != nil {
			continue
		}
		if p.Waiting++; p.Waiting == 1 || info.ModTime().Before(p.Since.Time) {
			p.Since.Time = info.ModTime()
		}
		p.Oldest = min(cmp.Or(p.Oldest, name[8:]), name[8:])
	}
	// Ignore failures of the script that only mean that the other repository fails, or the second
	// is slow.
	if second && p.Scripted || marks.Has(p.Failing) || !fsutil.HasAny(dir, p.Failing+".ready") && p.Scripted {
		p.Failing = ""
	}
	return p, err
}

// queueSkipped queues the complete segments of the current timeline for which the server could not
// create a status file, for example on a full disk. The server would retry only when it recycles
// them. Segments before the first status file may be from a time when archive_mode was off.
// It returns the first segment that it could not queue either, or "".
func queueSkipped(data, flushing string) (failed string) {
	if flushing == "" {
		return ""
	}
	dir, archiving := statusDir(data), false
	listed := fsutil.Entries(dir)
	for _, name := range wal.Segments(data) {
		if name[:8] != flushing[:8] || name >= flushing {
			continue
		}
		_, ready := slices.BinarySearch(listed, name+".ready")
		_, done := slices.BinarySearch(listed, name+".done")
		// Look again, in the order in which the server renames and removes these files.
		if ready || done || fsutil.HasAny(dir, name+".ready", name+".done") {
			archiving = true
		} else if archiving && fsutil.Exists(filepath.Join(data, wal.DirName, name)) {
			if os.WriteFile(filepath.Join(dir, name+".ready"), nil, 0o600) != nil {
				return name
			}
		}
	}
	return ""
}

func statusDir(data string) string { return filepath.Join(data, wal.DirName, "archive_status") }

// Boundary returns the LSN before which no WAL is waiting to be archived.
func (p Progress) Boundary() wal.LSN {
	var high, low uint64
	if _, err := fmt.Sscanf(p.Oldest, "%8X%8X", &high, &low); err == nil {
		return wal.LSN(high<<32 + low*p.Segment)
	}
	return p.Insert - p.Insert%wal.LSN(p.Segment)
}

// usesPgBackRest reports whether archive_command pushes to the repository. The command is empty
// while archive_library is set.
func (p Progress) usesPgBackRest() bool {
	return p.Scripted || !p.second && strings.Contains(p.Command, "pgbackrest")
}

// bypassedRepository reports whether another archive_command may have marked WAL as archived since
// the previous observation, which is zero if there was none. A failing command marks nothing.
func (p Progress) bypassedRepository(previous Progress) bool {
	bypasses := func(p Progress) bool { return !p.usesPgBackRest() && p.Failing == "" }
	if previous.Segment == 0 {
		return bypasses(p)
	}
	return p.Boundary() > previous.Boundary() && (bypasses(p) || bypasses(previous))
}

// Check fails if the user's own settings keep WAL out of pgBackRest's repositories.
func (p Progress) Check() error {
	switch {
	case p.Mode == "off":
		return errors.New("archive_mode is off; remove that setting from the parameters, postgresql.conf " +
			"and postgresql.auto.conf, then run `ferryman restart`; an adopted server may need only the restart")
	case p.Standby && p.Mode != "always":
		return errors.New("a standby archives only with archive_mode=always; remove other values from the " +
			"parameters, postgresql.conf and postgresql.auto.conf, then run `ferryman restart`")
	case !p.usesPgBackRest():
		return fmt.Errorf("%w: %s", model.ErrInvalid, ownCommand)
	}
	return nil
}
