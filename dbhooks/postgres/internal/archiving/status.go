package archiving

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"strings"
	"time"

	"ferryman"
	"ferryman/dbhooks/postgres/internal/conf"
	"ferryman/dbhooks/postgres/internal/datadir"
	"ferryman/dbhooks/postgres/internal/fsutil"
	"ferryman/dbhooks/postgres/internal/pgbackrest"
	"ferryman/dbhooks/postgres/internal/serverconf"
	"ferryman/dbhooks/postgres/internal/session"
	"ferryman/dbhooks/postgres/internal/wal"
)

// Progress is one observation of a primary's archiver.
type Progress struct {
	Now      session.Instant
	Snapshot string // changes with every commit
	Insert   wal.LSN
	Segment  uint64 // the size of a WAL segment
	Waiting  int    // queued segments
	Oldest   string // the oldest of them, without its timeline
	Since    session.Instant
	Failing  string // the file of the last attempt, if that failed
	Failures int
	Archived int
	Mode     string
	Command  string
	Data     string
}

// ProgressQuery returns a Progress as JSON.
const ProgressQuery = `select json_build_object('now', extract(epoch from now()),
	'snapshot', pg_current_snapshot()::text, 'insert', pg_current_wal_insert_lsn(),
	'segment', pg_size_bytes(current_setting('wal_segment_size')),
	'waiting', waiting, 'oldest', oldest, 'since', extract(epoch from since),
	'failing', case when last_failed_time > coalesce(last_archived_time, '-infinity') then last_failed_wal end,
	'failures', failed_count, 'archived', archived_count, 'mode', current_setting('archive_mode'),
	'command', current_setting('archive_command'), 'data', current_setting('data_directory'))
from pg_stat_archiver, (select count(*) waiting, min(substr(name, 9, 16) collate "C") oldest,
	min(modification) since from pg_ls_archive_statusdir() where name ~ '^[0-9A-F]{24}\.ready$') queue`

// Boundary returns the LSN before which all WAL has left the queue.
func (p Progress) Boundary() wal.LSN {
	var high, low uint64
	if _, err := fmt.Sscanf(p.Oldest, "%8X%8X", &high, &low); err == nil {
		return wal.LSN(high<<32 + low*p.Segment)
	}
	return p.Insert - p.Insert%wal.LSN(p.Segment)
}

// usesPgBackRest reports whether archive_command can reach the repository. It is empty while
// archive_library is set.
func (p Progress) usesPgBackRest() bool { return strings.Contains(p.Command, "pgbackrest") }

// bypassedRepository reports whether another command may have taken WAL from the queue since the
// previous observation, which is zero if there was none. A command that is failing takes nothing.
func (p Progress) bypassedRepository(previous Progress) bool {
	bypasses := func(p Progress) bool { return !p.usesPgBackRest() && p.Failing == "" }
	if previous.Segment == 0 {
		return bypasses(p)
	}
	return p.Boundary() > previous.Boundary() && (bypasses(p) || bypasses(previous))
}

// archiveClock derives from successive observations a time before which every commit is archived.
type archiveClock struct {
	pending []Progress // the last observation in each unarchived segment, oldest first
	covered Progress   // the newest one whose commits are all archived
}

func (c *archiveClock) observe(p Progress) time.Time {
	const maxPending = 1024
	segment := func(p Progress) uint64 { return uint64(p.Insert-wal.LongHeaderSize-1) / p.Segment }
	if n := len(c.pending); n == maxPending || n > 0 && segment(c.pending[n-1]) == segment(p) {
		c.pending = c.pending[:n-1]
	}
	c.pending = append(c.pending, p)
	// After a switch, the insert position lies behind the next segment's header.
	for len(c.pending) > 0 && c.pending[0].Insert <= p.Boundary()+wal.LongHeaderSize {
		c.covered, c.pending = c.pending[0], c.pending[1:]
	}
	if p.Snapshot == c.covered.Snapshot {
		c.covered.Now = p.Now
	}
	return c.covered.Now.Time
}

// archiveStallAfter is how long a segment may wait before a hung archiver is reported.
const archiveStallAfter = 5 * time.Minute

// TendStatus measures a primary's archiving for Status.
func (m *Manager) TendStatus(ctx context.Context, c *session.Client, in session.Info, data string) error {
	parameters, err := m.data.Parameters()
	if err != nil || !conf.EnablesArchiving(parameters) || in.Replica {
		m.setArchiveStatus(nil)
		return err
	}
	var p Progress
	if err := c.Query(ctx, ProgressQuery, &p); err != nil || p.Mode == "off" {
		m.setArchiveStatus(nil)
		return err
	}
	status := &ferryman.ArchiveStatus{
		Through: m.upkeep.clock.observe(p).Truncate(time.Second),
		End:     ferryman.Place{History: in.Position().History(), Position: uint64(p.Boundary())},
		Pending: ferryman.Bytes(uint64(p.Waiting) * p.Segment), Dropped: m.lastDrop(p),
		Error: m.DescribeFailure(p, data),
	}
	if status.Error != "" {
		backlog, _ := serverconf.ParseBacklog(parameters)
		if !m.runsArchiveScript(p) {
			backlog = pgbackrest.UnlimitedBacklog
		}
		status.FullIn = timeLeft(status.Pending, p.Now.Sub(p.Since.Time),
			datadir.DiskUsage(filepath.Join(data, wal.DirName)), backlog)
	}
	m.setArchiveStatus(status)
	m.removeDiscardedWAL(ctx, status.Dropped, data)
	return nil
}

// lastDrop returns when WAL last left the queue without reaching the repository.
func (m *Manager) lastDrop(p Progress) time.Time {
	dir := m.settings.ArchiveDir()
	if p.bypassedRepository(m.upkeep.observed) && pgbackrest.RecordDrop(dir) != nil {
		return p.Now.UTC() // the next round tries again
	}
	m.upkeep.observed = p
	return pgbackrest.LastDrop(dir)
}

// removeDiscardedWAL requests a checkpoint while WAL is being discarded for lack of space. Only a
// checkpoint removes the files, and with a large max_wal_size the disk would fill up first.
func (m *Manager) removeDiscardedWAL(ctx context.Context, dropped time.Time, data string) {
	const interval = 10 * time.Second
	last := &m.upkeep.checkpointed
	if !dropped.After(*last) || time.Since(dropped) > time.Minute || time.Since(*last) < interval {
		return
	}
	if d := datadir.DiskUsage(filepath.Join(data, wal.DirName)); d == nil || d.Free > m.data.Reserve(d.Size) ||
		datadir.IsOutOfSpace(data) {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, time.Second)
	defer cancel()
	if c, err := m.dialer.DialLocal(ctx); err == nil { // otherwise the next round tries again
		defer c.Close()
		*last = time.Now()
		_ = c.Query(ctx, "checkpoint", nil) // the checkpoint continues if the query times out
	}
}

func (m *Manager) runsArchiveScript(p Progress) bool {
	return p.Command == pgbackrest.ArchiveCommand(m.settings.ArchiveDir())
}

const ownCommand = "no WAL reaches the backup repository, because the server has its own archive_command " +
	"or archive_library; remove that setting, or remove the backups block from the desired state"

// DescribeFailure returns why archiving is failing, or "".
func (m *Manager) DescribeFailure(p Progress, data string) string {
	unwritten := m.settings.ArchiveFilesError()
	switch script := pgbackrest.LastFailure(m.settings.ArchiveDir()); {
	case unwritten != nil && (script != "" || p.Failing != ""):
		return unwritten.Error()
	case script != "" && m.runsArchiveScript(p): // also while it discards WAL
		return script
	case p.Failing != "" && fsutil.HasAny(filepath.Join(data, wal.DirName, "archive_status"), p.Failing+".ready"):
		return "archive_command fails for " + p.Failing + "; see the server log"
	case p.Waiting > 0 && p.Now.Sub(p.Since.Time) > archiveStallAfter:
		return "the oldest WAL segment has been waiting for more than 5 minutes; the repository is slow or hung"
	case !p.usesPgBackRest():
		return ownCommand
	}
	return ""
}

// timeLeft estimates how long WAL can accumulate, given that pending has accumulated in age.
func timeLeft(pending ferryman.Bytes, age time.Duration, d *ferryman.Disk, limit pgbackrest.Backlog) ferryman.Duration {
	if d == nil || pending == 0 {
		return 0
	}
	left := d.Free
	if limit != pgbackrest.UnlimitedBacklog {
		left -= pgbackrest.Reserve(d.Size)
	}
	if limit > 0 {
		left = min(left, ferryman.Bytes(limit)-pending)
	}
	const year = 365 * 24 * 3600
	seconds := float64(left) / float64(pending) * max(age, 10*time.Second).Seconds()
	return ferryman.Duration(min(max(seconds, 1), year)) * ferryman.Duration(time.Second)
}

func (m *Manager) setArchiveStatus(s *ferryman.ArchiveStatus) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.status = s
}

// Describe adds the state of archiving to the status of a running server.
func (m *Manager) Describe(in session.Info, out *ferryman.Instance) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if s := m.status; s != nil && !in.Replica && s.End.History == in.Position().History() {
		out.Archive = s
	}
	if err := m.settings.ArchiveFilesError(); err != nil {
		out.Warnings = append(out.Warnings, "cannot update pgBackRest's configuration: "+
			strings.ReplaceAll(err.Error(), "\n", "; "))
	}
}

// Check fails if the user's own settings keep WAL out of pgBackRest's repositories.
func (p Progress) Check() error {
	switch {
	case p.Mode == "off":
		return errors.New("archive_mode is off; remove that setting from the parameters, postgresql.conf " +
			"and postgresql.auto.conf, then run `ferryman restart`")
	case !p.usesPgBackRest():
		return fmt.Errorf("%w: %s", ferryman.ErrInvalid, ownCommand)
	}
	return nil
}
