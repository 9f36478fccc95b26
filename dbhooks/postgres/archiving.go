package postgres

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"ferryman"
	"ferryman/dbhooks"
	"ferryman/dbhooks/postgres/internal/pgbackrest"
)

// archiveDirName is the directory in Config.Dir from which the server uses the backup repository.
const archiveDirName = "pgbackrest"

// backlogParameter limits the unarchived WAL while archiving fails: a size, or "unlimited".
const backlogParameter = "ferryman.max_unarchived_wal"

func (e *Engine) archiveDir() string { return filepath.Join(e.cfg.Dir, archiveDirName) }

// isPseudoParameter reports whether a parameter is addressed to the engine instead of the server.
func isPseudoParameter(name string) bool {
	return name == ferryman.ParameterAccess || name == ferryman.ParameterArchive
}

func archives(parameters map[string]string) bool { return parameters[ferryman.ParameterArchive] != "" }

func parseBacklog(parameters map[string]string) (pgbackrest.Backlog, error) {
	switch text := parameters[backlogParameter]; text {
	case "":
		return pgbackrest.DiskBacklog, nil
	case "unlimited":
		return pgbackrest.UnlimitedBacklog, nil
	default:
		var size ferryman.Bytes
		if err := size.UnmarshalText([]byte(text)); err != nil || size <= 0 {
			return 0, fmt.Errorf(`parameter %s must be a size such as 50GiB, or "unlimited"`, backlogParameter)
		}
		return pgbackrest.Backlog(size), nil
	}
}

// archivePresets returns the defaults that connect the server to the backup repository. The user's
// own settings override them.
func (e *Engine) archivePresets(data string, parameters map[string]string) (all []setting) {
	if archives(parameters) {
		all = []setting{{"archive_mode", "on"}, {"archive_timeout", "60s"}}
	} else if !exists(e.archiveDir()) { // otherwise archive_mode may be on until the next restart
		return nil
	}
	if command := pgbackrest.RestoreCommand(e.archiveDir()); command != "" {
		all = append(all, setting{restoreSetting, command})
	}
	// PostgreSQL refuses a command together with a library.
	const library = "archive_library"
	if host, _ := e.hostSettings(data); host[library] == "" && !sets(parameters, library) {
		all = append(all, setting{"archive_command", pgbackrest.ArchiveCommand(e.archiveDir())})
	}
	return all
}

// writeArchiveFiles keeps the server's scripts and pgBackRest's configuration in step with the
// desired state and the secrets. A failure must not prevent a start or a promotion. The archiver
// then fails or uses the previous files, and Status reports the cause.
func (e *Engine) writeArchiveFiles(data string, parameters map[string]string) {
	cluster, err := dbhooks.ReadClusterInfo(e.cfg.Dir)
	switch {
	case err != nil:
	case cluster.Backups != nil:
		err = e.writeArchiveScripts(*cluster.Backups, data, parameters)
	case cluster.Standby != nil && cluster.Standby.Repository != nil:
		tool := e.newTool(*cluster.Standby.Repository, e.archiveDir(), data)
		tool.ReadsAnyOwner = true
		backlog, _ := parseBacklog(parameters) // check has accepted it
		err = errors.Join(tool.WriteConfig(), tool.WriteScripts(backlog))
	case archives(parameters) || !exists(e.archiveDir()): // a missing ClusterInfo must not discard WAL
	default:
		if p, unknown := server(data); p == nil && unknown == nil {
			err = os.RemoveAll(e.archiveDir())
		} else {
			err = pgbackrest.Disable(e.archiveDir())
		}
	}
	e.mu.Lock()
	defer e.mu.Unlock()
	e.archiveFilesErr = err
}

func (e *Engine) writeArchiveScripts(r dbhooks.Repository, data string, parameters map[string]string) error {
	backlog, _ := parseBacklog(parameters) // check has accepted it
	tool := e.newTool(r, e.archiveDir(), data)
	return errors.Join(tool.WriteConfig(), tool.WriteScripts(backlog))
}

// newTool returns pgBackRest for this node's server, with its files in dir.
func (e *Engine) newTool(r dbhooks.Repository, dir, data string) *pgbackrest.Tool {
	host, port, _ := split(e.localAddress(), e.cfg.Bind()) // the configuration was validated
	if ip := net.ParseIP(host); ip != nil && ip.IsUnspecified() {
		host = "localhost"
	}
	return &pgbackrest.Tool{
		Repository: r, Dir: dir, LockDir: filepath.Join(e.cfg.Dir, jobsDirName, "locks"),
		Server: pgbackrest.Server{Data: data, Port: port, User: e.user()}, Reserve: e.reserve,
		Env: slices.Concat(environment, e.login(), []string{"PGHOST=" + host}),
	}
}

// archiveProgress is one observation of a primary's archiver.
type archiveProgress struct {
	Now      instant
	Snapshot string // changes with every commit
	Insert   lsn
	Segment  uint64 // the size of a WAL segment
	Waiting  int    // queued segments
	Oldest   string // the oldest of them, without its timeline
	Since    instant
	Failing  string // the file of the last attempt, if that failed
	Failures int
	Archived int
	Mode     string
	Command  string
	Data     string
}

const archiveProgressQuery = `select json_build_object('now', extract(epoch from now()),
	'snapshot', pg_current_snapshot()::text, 'insert', pg_current_wal_insert_lsn(),
	'segment', pg_size_bytes(current_setting('wal_segment_size')),
	'waiting', waiting, 'oldest', oldest, 'since', extract(epoch from since),
	'failing', case when last_failed_time > coalesce(last_archived_time, '-infinity') then last_failed_wal end,
	'failures', failed_count, 'archived', archived_count, 'mode', current_setting('archive_mode'),
	'command', current_setting('archive_command'), 'data', current_setting('data_directory'))
from pg_stat_archiver, (select count(*) waiting, min(substr(name, 9, 16) collate "C") oldest,
	min(modification) since from pg_ls_archive_statusdir() where name ~ '^[0-9A-F]{24}\.ready$') queue`

// boundary returns the LSN before which all WAL has left the queue.
func (p archiveProgress) boundary() lsn {
	var high, low uint64
	if _, err := fmt.Sscanf(p.Oldest, "%8X%8X", &high, &low); err == nil {
		return lsn(high<<32 + low*p.Segment)
	}
	return p.Insert - p.Insert%lsn(p.Segment)
}

// archiveClock derives from successive observations a time before which every commit is archived.
type archiveClock struct {
	pending []archiveProgress // the last observation in each unarchived segment, oldest first
	covered archiveProgress   // the newest one whose commits are all archived
}

func (c *archiveClock) observe(p archiveProgress) time.Time {
	const maxPending = 1024
	segment := func(p archiveProgress) uint64 { return uint64(p.Insert-longHead-1) / p.Segment }
	if n := len(c.pending); n == maxPending || n > 0 && segment(c.pending[n-1]) == segment(p) {
		c.pending = c.pending[:n-1]
	}
	c.pending = append(c.pending, p)
	// After a switch, the insert position lies behind the next segment's header.
	for len(c.pending) > 0 && c.pending[0].Insert <= p.boundary()+longHead {
		c.covered, c.pending = c.pending[0], c.pending[1:]
	}
	if p.Snapshot == c.covered.Snapshot {
		c.covered.Now = p.Now
	}
	return c.covered.Now.Time
}

// archiveStallAfter is how long a segment may wait before a hung archiver is reported.
const archiveStallAfter = 5 * time.Minute

// tendArchiveStatus measures a primary's archiving for Status.
func (e *Engine) tendArchiveStatus(ctx context.Context, c *client, in info, data string) error {
	parameters, err := e.parameters()
	if err != nil || !archives(parameters) || in.Replica {
		e.setArchiveStatus(nil)
		return err
	}
	var p archiveProgress
	if err := c.ask(ctx, archiveProgressQuery, &p); err != nil || p.Mode == "off" {
		e.setArchiveStatus(nil)
		return err
	}
	status := &ferryman.ArchiveStatus{
		Through: e.upkeep.archive.clock.observe(p).Truncate(time.Second),
		End:     ferryman.Place{History: in.place().history(), Position: uint64(p.boundary())},
		Pending: ferryman.Bytes(uint64(p.Waiting) * p.Segment), Dropped: pgbackrest.LastDrop(e.archiveDir()),
		Error: e.archiveFailure(p, data),
	}
	if status.Error != "" {
		backlog, _ := parseBacklog(parameters)
		if !e.runsArchiveScript(p) {
			backlog = pgbackrest.UnlimitedBacklog
		}
		status.FullIn = timeLeft(status.Pending, p.Now.Sub(p.Since.Time), disk(filepath.Join(data, walDir)), backlog)
	}
	e.setArchiveStatus(status)
	e.removeDiscardedWAL(ctx, status.Dropped, data)
	return nil
}

// removeDiscardedWAL requests a checkpoint while WAL is being discarded for lack of space. Only a
// checkpoint removes the files, and with a large max_wal_size the disk would fill up first.
func (e *Engine) removeDiscardedWAL(ctx context.Context, dropped time.Time, data string) {
	const interval = 10 * time.Second
	last := &e.upkeep.archive.checkpointed
	if !dropped.After(*last) || time.Since(dropped) > time.Minute || time.Since(*last) < interval {
		return
	}
	if d := disk(filepath.Join(data, walDir)); d == nil || d.Free > e.reserve(d.Size) || isOutOfSpace(data) {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, time.Second)
	defer cancel()
	if c, err := e.dial(ctx); err == nil { // otherwise the next round tries again
		defer c.Close()
		*last = time.Now()
		_ = c.ask(ctx, "checkpoint", nil) // the checkpoint continues if the query times out
	}
}

func (e *Engine) runsArchiveScript(p archiveProgress) bool {
	return p.Command == pgbackrest.ArchiveCommand(e.archiveDir())
}

// archiveFailure returns why archiving is failing, or "".
func (e *Engine) archiveFailure(p archiveProgress, data string) string {
	e.mu.Lock()
	unwritten := e.archiveFilesErr
	e.mu.Unlock()
	switch script := pgbackrest.LastFailure(e.archiveDir()); {
	case unwritten != nil && (script != "" || p.Failing != ""):
		return unwritten.Error()
	case script != "" && e.runsArchiveScript(p): // also while it discards WAL
		return script
	case p.Failing != "" && hasAny(filepath.Join(data, walDir, "archive_status"), p.Failing+".ready"):
		return "archive_command fails for " + p.Failing + "; see the server log"
	case p.Waiting > 0 && p.Now.Sub(p.Since.Time) > archiveStallAfter:
		return "the oldest WAL segment has been waiting for more than 5 minutes; the repository is slow or hung"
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

func (e *Engine) setArchiveStatus(s *ferryman.ArchiveStatus) {
	e.mu.Lock()
	defer e.mu.Unlock()
	e.archiveStatus = s
}

// describeArchive adds the state of archiving to the status of a running server.
func (e *Engine) describeArchive(in info, out *ferryman.Instance) {
	e.mu.Lock()
	defer e.mu.Unlock()
	if s := e.archiveStatus; s != nil && !in.Replica && s.End.History == in.place().history() {
		out.Archive = s
	}
	if e.backupKeyErr != nil && in.Replica {
		out.Warnings = append(out.Warnings, "this node could not archive WAL as the primary: "+
			strings.ReplaceAll(e.backupKeyErr.Error(), "\n", "; "))
	}
	if e.archiveFilesErr != nil {
		out.Warnings = append(out.Warnings, "cannot update pgBackRest's configuration: "+
			strings.ReplaceAll(e.archiveFilesErr.Error(), "\n", "; "))
	}
}
