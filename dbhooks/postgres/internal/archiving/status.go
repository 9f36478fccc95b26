package archiving

import (
	"context"
	"path/filepath"
	"strings"
	"time"

	"ferryman/dbhooks"
	"ferryman/dbhooks/postgres/internal/conf"
	"ferryman/dbhooks/postgres/internal/datadir"
	"ferryman/dbhooks/postgres/internal/fsutil"
	"ferryman/dbhooks/postgres/internal/pgbackrest"
	"ferryman/dbhooks/postgres/internal/serverconf"
	"ferryman/dbhooks/postgres/internal/session"
	"ferryman/dbhooks/postgres/internal/wal"
	"ferryman/model"
)

// archiveClock derives from successive observations a time before which every commit is archived.
type archiveClock struct {
	pending []Progress // the last observation in each unarchived segment, oldest first
	covered Progress   // the newest one whose commits are all archived
}

func (c *archiveClock) observe(p Progress) time.Time {
	const maxPending = 1024
	if p.Standby { // the source may have later commits at any time
		p.Now, p.Snapshot = p.Commit, p.Commit.String()
	}
	segment := func(p Progress) uint64 { return uint64(p.Insert-wal.LongHeaderSize-1) / p.Segment }
	if n := len(c.pending); n == maxPending || n > 0 && segment(c.pending[n-1]) == segment(p) {
		c.pending = c.pending[:n-1]
	}
	c.pending = append(c.pending, p)
	// After a segment switch, the insert position is just past the next segment's header.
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

// TendStatus measures the archiving of a primary, or of a standby cluster's node, for Status.
func (m *Manager) TendStatus(ctx context.Context, c *session.Client, in session.Info, data string) error {
	var first, second *model.ArchiveStatus
	defer func() {
		m.status.Store(first)
		m.secondStatus.Store(second)
	}()
	parameters, err := m.data.Parameters()
	if err != nil {
		return err
	}
	if !conf.EnablesArchiving(parameters) {
		return m.data.SetAwaitsArchive(false)
	}
	held, archived := m.data.AwaitsArchive(), m.upkeep.first.observed.Oldest
	cluster, err := dbhooks.ReadClusterInfo(m.cfg.Dir)
	if err == nil && !in.Replica && (cluster.Backups != nil || cluster.SecondBackups == nil) {
		first, err = m.observe(ctx, c, in, parameters, false)
	}
	if err == nil {
		err = m.data.SetAwaitsArchive(!cluster.Paused && m.mustHoldWrites(first, parameters))
	}
	if held && first != nil && archived != m.upkeep.first.observed.Oldest {
		m.upkeep.dequeued = time.Now()
	}
	if err == nil && cluster.SecondBackups != nil && (!in.Replica || cluster.Standby != nil) {
		second, err = m.observe(ctx, c, in, parameters, true)
	}
	for _, status := range []*model.ArchiveStatus{first, second} {
		if status != nil && status.Dropped.After(m.upkeep.dequeued) {
			m.upkeep.dequeued = status.Dropped
		}
	}
	m.removeDequeuedWAL(ctx, data)
	return err
}

// observe returns the status of one repository, or nil if the server does not archive.
func (m *Manager) observe(
	ctx context.Context, c *session.Client, in session.Info, parameters map[string]string, second bool,
) (*model.ArchiveStatus, error) {
	p, err := m.Measure(ctx, c, second)
	if err != nil || p.Mode == "off" {
		return nil, err
	}
	if p.Standby && p.Mode != "always" {
		return &model.ArchiveStatus{Error: p.Check().Error()}, nil
	}
	history := &m.upkeep.first
	if second {
		history = &m.upkeep.second
	}
	status := &model.ArchiveStatus{
		Through: history.clock.observe(p).Truncate(time.Second),
		End:     model.Place{History: in.Position().History(), Position: uint64(p.Boundary())},
		Pending: model.Bytes(uint64(p.Waiting) * p.Segment), Dropped: m.lastDrop(p, &history.observed),
		Error: m.DescribeFailure(p),
	}
	if links, err := fsutil.ModTime(filepath.Join(p.Data, datadir.TablespaceLinks)); err == nil {
		status.Altered = links.UTC()
	}
	if status.Error != "" {
		backlog, _ := serverconf.ParseBacklog(parameters)
		disk := datadir.DiskUsage(filepath.Join(p.Data, wal.DirName))
		if !p.Scripted {
			backlog = pgbackrest.UnlimitedBacklog
		} else if second {
			backlog = secondBacklog(status.Pending, disk, backlog)
		}
		status.FullIn = timeLeft(status.Pending, p.Now.Sub(p.Since.Time), disk, backlog)
	}
	return status, nil
}

// secondBacklog returns the second repository's limit on unarchived WAL: half of the usable space.
func secondBacklog(pending model.Bytes, d *model.Disk, limit pgbackrest.Backlog) pgbackrest.Backlog {
	if d == nil {
		return limit
	}
	half := pgbackrest.Backlog(max(pending+d.Free-pgbackrest.Reserve(d.Size), 2) / 2)
	if limit > 0 {
		return min(limit, half)
	}
	return half
}

// lastDrop returns when WAL was last marked as archived without reaching the repository.
func (m *Manager) lastDrop(p Progress, previous *Progress) time.Time {
	dir := m.settings.RepositoryDir(p.second)
	if p.bypassedRepository(*previous) && pgbackrest.RecordDrop(dir) != nil {
		return p.Now.UTC() // the next round tries again
	}
	*previous = p
	return pgbackrest.LastDrop(dir)
}

// removeDequeuedWAL requests a checkpoint while WAL is leaving the queue of a nearly full disk.
// Only a checkpoint removes the files, and with a large max_wal_size the disk would fill up first.
func (m *Manager) removeDequeuedWAL(ctx context.Context, data string) {
	const interval = 10 * time.Second
	last, dequeued := &m.upkeep.checkpointed, m.upkeep.dequeued
	if !dequeued.After(*last) || time.Since(dequeued) > time.Minute || time.Since(*last) < interval {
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

const ownCommand = "no WAL reaches the backup repository, because the server has its own archive_command " +
	"or archive_library; remove that setting (an adopted server then needs `ferryman restart NODE`), " +
	"or turn backups off with `ferryman desired set --unset backups`"

// DescribeFailure returns why archiving is failing, or "".
func (m *Manager) DescribeFailure(p Progress) string {
	unwritten := m.settings.ArchiveFilesError(p.second)
	switch script := pgbackrest.LastFailure(m.settings.RepositoryDir(p.second)); {
	case unwritten != nil && (script != "" || p.Failing != ""):
		return unwritten.Error()
	case script != "" && p.Scripted: // also while it discards WAL
		return script
	case p.Failing != "" && fsutil.HasAny(statusDir(p.Data), p.Failing+".ready"):
		return "archive_command fails for " + p.Failing + "; see the server log"
	case p.Waiting > 0 && p.Now.Sub(p.Since.Time) > archiveStallAfter:
		return "the oldest WAL segment has been waiting for more than 5 minutes; the repository is slow or hung"
	case !p.usesPgBackRest():
		return ownCommand
	}
	return ""
}

// timeLeft estimates how much longer WAL can pile up, if pending bytes have piled up during age.
func timeLeft(pending model.Bytes, age time.Duration, d *model.Disk, limit pgbackrest.Backlog) model.Duration {
	if d == nil || pending == 0 {
		return 0
	}
	left := d.Free
	if limit != pgbackrest.UnlimitedBacklog {
		left -= pgbackrest.Reserve(d.Size)
	}
	if limit > 0 {
		left = min(left, model.Bytes(limit)-pending)
	}
	const year = 365 * 24 * 3600
	seconds := float64(left) / float64(pending) * max(age, 10*time.Second).Seconds()
	return model.Duration(min(max(seconds, 1), year)) * model.Duration(time.Second)
}

// Describe adds the state of archiving to the status of a running server.
func (m *Manager) Describe(in session.Info, out *model.Instance) {
	if s := m.status.Load(); s != nil && !in.Replica && s.End.History == in.Position().History() {
		out.Archive = s
	}
	if s := m.secondStatus.Load(); s != nil && (s.End.History == "" || s.End.History == in.Position().History()) {
		out.SecondArchive = s
	}
	if !in.Replica && m.data.AwaitsArchive() {
		out.ReadOnly, out.AtLimit = holdCause, true
	}
	warn := func(what string, err error) {
		if err != nil {
			out.Warnings = append(out.Warnings, "cannot update "+what+": "+strings.ReplaceAll(err.Error(), "\n", "; "))
		}
	}
	warn("pgBackRest's configuration", m.settings.ArchiveFilesError(false))
	warn("pgBackRest's configuration for the second repository", m.settings.ArchiveFilesError(true))
}

// ExcludeSecond removes from d the files that wait only for the second repository. They do not
// delay a shutdown, so they must not prevent a switchover.
func (m *Manager) ExcludeSecond(d *model.Detail) {
	data, err := m.data.Path()
	if err != nil || d.Archive == nil || d.Archive.Waiting == 0 || !fsutil.Exists(m.settings.RepositoryDir(true)) {
		return
	}
	marks, waiting := pgbackrest.ReadMarks(m.settings.ArchiveDir()), 0
	for _, entry := range fsutil.Entries(statusDir(data)) {
		if name, ready := strings.CutSuffix(entry, ".ready"); ready && !marks.Has(name) {
			waiting++
		}
	}
	if marks.Has(d.Archive.File) && pgbackrest.FailedAt(m.settings.ArchiveDir()).IsZero() {
		d.Archive = &model.Archiving{Last: marks.Changed()}
	}
	d.Archive.Waiting = waiting
}
