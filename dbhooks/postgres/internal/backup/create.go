package backup

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"slices"
	"strconv"
	"strings"
	"time"

	"ferryman/dbhooks"
	"ferryman/dbhooks/postgres/internal/archiving"
	"ferryman/dbhooks/postgres/internal/fsutil"
	"ferryman/dbhooks/postgres/internal/pgbackrest"
	"ferryman/dbhooks/postgres/internal/session"
	"ferryman/dbhooks/postgres/internal/subprocess"
	"ferryman/dbhooks/postgres/internal/wal"
	"ferryman/internal/backupstore"
	"ferryman/internal/host/hostfs"
	"ferryman/internal/wait"
	"ferryman/model"
)

// BackupTraits implements dbhooks.BackupEngine.
func (m *Manager) BackupTraits() model.BackupTraits {
	return model.BackupTraits{Incremental: true, PointInTime: true, Delta: true, WALDirectory: wal.DirName}
}

// PrepareBackups implements dbhooks.BackupEngine.
func (m *Manager) PrepareBackups(ctx context.Context, job dbhooks.BackupJob) error {
	err := m.RunJob(ctx, job, func(ctx context.Context, j *Job) error { return j.prepare(ctx) })
	if err == nil {
		m.saveFolderIndex(ctx, job)
	}
	return err
}

func (j *Job) prepare(ctx context.Context) error {
	m := j.manager
	c, err := m.dialer.DialLocal(ctx)
	if err != nil {
		return err
	}
	defer c.Close()
	in, err := m.monitor.QueryInfo(ctx, c)
	if err != nil {
		return err
	}
	if err := j.checkRole(in); err != nil {
		return err
	}
	archiver, err := m.archive.Measure(ctx, c, j.Second)
	if err != nil {
		return err
	}
	if err := errors.Join(archiver.Check(), pgbackrest.CheckVersion(ctx, j.Repository.Repository, in.Major())); err != nil {
		return err
	}
	j.begin("is preparing the backup repository", 0)
	if err := j.useDataDirectory(archiver.Data); err != nil {
		return err
	}
	database, err := j.claimStanza(ctx, in)
	if err != nil {
		return err
	}
	if err = j.writeArchiveScripts(); err == nil {
		err = j.pushHistories(ctx, database, in.Timeline)
	}
	if err != nil {
		return err
	}
	if err := j.recordCreationTimes(ctx, database.System()); err != nil {
		j.Notef("cannot update %s: %v", j.creationTimesPath(), err)
	}
	return j.flushArchive(ctx, c, in)
}

// checkRole fails unless the server is the primary or, for the second repository, follows the
// source of a standby cluster. No other server's timeline may enter the owner record.
func (j *Job) checkRole(in session.Info) error {
	st, err := j.manager.data.LoadState()
	switch diverged := j.manager.condition.Divergence(); {
	case err != nil:
		return err
	case !j.Second || !st.FollowsRemote():
		if in.Replica || !st.Primary || st.Fenced {
			return errors.New("this node is no longer the primary")
		}
	case !in.Replica || st.Fenced:
		return errors.New("this node of the standby cluster has been promoted by hand")
	case diverged != "":
		return errors.New("this node cannot follow the source cluster: " + diverged)
	}
	return nil
}

// useDataDirectory gives pgBackRest the data directory's path exactly as the server reports it.
func (j *Job) useDataDirectory(path string) error {
	j.Tool.Server.Data = path
	return j.Tool.WriteConfig()
}

// claimStanza creates, takes over or upgrades the stanza, and records the server's timeline.
func (j *Job) claimStanza(ctx context.Context, in session.Info) (pgbackrest.Database, error) {
	var none pgbackrest.Database
	o, err := j.manager.ReadOwner(ctx, j.Repository)
	next, foreign := o, checkOwner(j.BackupJob, o)
	claim := backupstore.Claim{Cluster: j.Repository.Cluster, TakeOver: j.TakeOver, Reclaim: j.Reclaim}
	if err != nil || claim.Check(o.Owner) != nil {
		return none, cmp.Or(err, foreign)
	}
	if claim.Reclaims(o.Owner) {
		next = o.withoutSuccessors(in.System, in.Timeline, j.data)
	}
	stanza, err := j.Tool.Info(ctx)
	if err != nil {
		return none, err
	}
	current := CurrentDatabase(stanza)
	switch {
	case current.System() == in.System:
	case foreign != nil: // only the archive of this very database is taken over
		err = foreign
	case current == none && (j.Existed || j.TakeOver && j.manager.wasSource(j.Repository)):
		err = fmt.Errorf("%s: %w", j.Repository.Repository, backupstore.ErrEmptied)
	case current == none:
		err = j.Tool.CreateStanza(ctx, in.Replica)
	case o.Cluster != "" && current.Major() != in.Major(): // a major upgrade, or its undo
		err = j.Tool.UpgradeStanza(ctx, in.Replica)
	default:
		return none, fmt.Errorf("%w: repository %s holds another database (PostgreSQL %s, system identifier %s); "+
			"give this cluster another location or name", model.ErrInvalid, j.Repository.Repository,
			current.Version, current.System())
	}
	if err == nil && current.System() != in.System {
		stanza, err = j.Tool.Info(ctx)
	}
	if err != nil {
		return none, err
	}
	promoted, _ := fsutil.ModTime(wal.HistoryPath(j.data, in.Timeline)) // zero on the first timeline
	if in.Replica {
		next = next.withoutAbandoned(in.System, in.Timeline, j.data)
	}
	if !in.Replica || next.newestFollowed(in.System) <= in.Timeline { // otherwise this node is behind
		next = next.with(OwnedTimeline{System: in.System, Timeline: in.Timeline, Since: promoted.UTC(),
			Origin: originOf(wal.ReadBranches(j.data, in.Timeline)), Followed: in.Replica})
	}
	return CurrentDatabase(stanza), j.manager.claim(ctx, j.Repository, o, j.TakeOver && !j.Second, next.Timelines)
}

// CurrentDatabase returns the database that archives to the stanza, or the zero value.
func CurrentDatabase(s pgbackrest.Stanza) (current pgbackrest.Database) {
	for _, d := range s.Databases {
		if d.ID > current.ID {
			current = d
		}
	}
	return current
}

// pushHistories archives the timeline history files that the repository lacks. That includes
// wal.PlaceholderHistory files, because a restore without Ferryman stops looking for the latest
// timeline at the first missing number. It also replaces the current timeline's file if a restored
// copy has overwritten it.
func (j *Job) pushHistories(ctx context.Context, d pgbackrest.Database, current uint32) error {
	archived, err := j.Tool.Archive(d).Histories(ctx)
	if i := slices.Index(archived, current); i >= 0 && err == nil {
		var text string
		text, err = j.Tool.Archive(d).History(ctx, current)
		if errors.Is(err, dbhooks.ErrDamagedBackup) ||
			originOf(wal.ParseBranches(text)) != originOf(wal.ReadBranches(j.data, current)) {
			archived, err = slices.Delete(archived, i, i+1), nil
		}
	}
	for _, n := range wal.HistoryFiles(j.data) {
		if err == nil && n <= current && !slices.Contains(archived, n) {
			err = j.Tool.Push(ctx, wal.HistoryPath(j.data, n))
		}
	}
	return err
}

// flushArchive waits until everything that was committed so far is in the job's repository. On a
// standby, that excludes the segment that it is still receiving.
func (j *Job) flushArchive(ctx context.Context, c *session.Client, in session.Info) error {
	if !in.Replica {
		j.awaitInheritedSegments(ctx, in)
	}
	flushed, err := j.manager.archive.Flush(ctx, c, j.Second, func(done model.Bytes) {
		j.Report(model.Work{What: "is archiving WAL", Done: done})
	})
	if err != nil || flushed.Scripted {
		return err
	}
	return j.requireSegment(ctx, wal.SegmentName(in.Timeline, flushed.Insert-1, flushed.Segment))
}

// requireSegment fails, and records a loss of WAL, if the user's own archive_command has reported
// success for a segment that is not in the repository.
func (j *Job) requireSegment(ctx context.Context, segment string) error {
	stanza, err := j.Tool.Info(ctx)
	if err != nil {
		return err
	}
	found := false
	err = j.Tool.Archive(CurrentDatabase(stanza)).ListFolder(ctx, segment[:pgbackrest.FolderLength], func(name string) {
		found = found || name == segment
	})
	if err != nil || found {
		return err
	}
	return errors.Join(fmt.Errorf("%w: the server's own archive_command has accepted WAL segment %s, but it is not "+
		"in repository %s; correct or remove that setting", model.ErrInvalid, segment, j.Repository.Repository),
		pgbackrest.RecordDrop(j.manager.settings.RepositoryDir(j.Second)))
}

// writeArchiveScripts makes the server archive to the job's repository.
func (j *Job) writeArchiveScripts() error {
	parameters, err := j.manager.data.Parameters()
	if err != nil {
		return err
	}
	st, err := j.manager.data.LoadState()
	if err != nil {
		return err
	}
	return j.manager.settings.WriteArchiveScripts(j.Repository, j.Second, st, j.data, parameters)
}

// awaitInheritedSegments gives Tend time to queue the former primary's unarchived WAL. Segments
// that Tend queues later are archived too, but look like a gap until then.
func (j *Job) awaitInheritedSegments(ctx context.Context, in session.Info) {
	ctx, cancel := context.WithTimeout(ctx, 20*time.Second)
	defer cancel()
	for ; ctx.Err() == nil; wait.Sleep(ctx, 100*time.Millisecond) {
		mark := fsutil.LoadRecord[archiving.Mark](j.manager.cfg.Dir, archiving.MarkName)
		if mark.System != in.System || mark.Timeline >= in.Timeline {
			return
		}
	}
}

// CreateBackup implements dbhooks.BackupEngine.
func (m *Manager) CreateBackup(ctx context.Context, job dbhooks.BackupJob) (id string, err error) {
	err = m.RunJob(ctx, job, func(ctx context.Context, j *Job) (err error) {
		if id, err = j.create(ctx); err != nil {
			return err
		}
		if err := j.renewOlderObjects(ctx, id); err != nil {
			j.Notef("%v", err)
		}
		return nil
	})
	return id, err
}

func (j *Job) create(ctx context.Context) (string, error) {
	if err := j.requireOwnership(ctx); err != nil {
		return "", err
	}
	if st, data, err := j.manager.data.Load(); err != nil {
		return "", err
	} else if err := j.manager.data.CheckTablespaces(data); err != nil {
		return "", err
	} else if j.Second && st.FollowsRemote() {
		return j.backUpStandby(ctx)
	}
	local, err := j.manager.describeSource(ctx, "")
	if err == nil {
		err = pgbackrest.CheckVersion(ctx, j.Repository.Repository, local.Major)
	}
	if err == nil {
		err = j.useDataDirectory(local.Data)
	}
	if err != nil {
		return "", err
	}
	var primary *pgbackrest.Primary
	if local.Standby {
		if j.Primary == "" || j.Dial == nil {
			return "", errors.New("this standby cannot take the backup, because it has no connection to " +
				"the primary's agent")
		}
		remote, err := j.manager.describeSource(ctx, j.Primary)
		if err != nil {
			return "", fmt.Errorf("cannot query the primary: %w", err)
		}
		primary = &pgbackrest.Primary{Data: remote.Data, Dial: func(ctx context.Context) (io.ReadWriteCloser, error) {
			return j.Dial(ctx, j.Primary)
		}}
	}
	if j.Full {
		j.begin("is taking a full backup", local.Size)
	} else {
		j.begin("is taking an incremental backup", 0)
	}
	return j.Tool.Backup(ctx, j.Full, primary)
}

// backupSource describes a server that takes part in a backup.
type backupSource struct {
	Standby bool
	Major   int
	Data    string
	Size    model.Bytes
}

// describeSource queries the server at addr, or the local one if addr is empty. It runs a
// checkpoint on a primary, as the backup is about to. Until the first one after a promotion,
// pg_control has the previous timeline, and pgBackRest refuses to start.
func (m *Manager) describeSource(ctx context.Context, addr string) (s backupSource, err error) {
	var c *session.Client
	size := "0"
	if addr == "" {
		c, err = m.dialer.DialLocal(ctx)
		size = "(select sum(pg_tablespace_size(oid)) from pg_tablespace)"
	} else {
		c, err = m.dialer.Dial(ctx, addr)
	}
	if err != nil {
		return s, err
	}
	defer c.Close()
	err = c.Query(ctx, `select json_build_object('standby', pg_is_in_recovery(),
		'major', current_setting('server_version_num')::int / 10000,
		'data', current_setting('data_directory'), 'size', `+size+`)`, &s)
	if err == nil && !s.Standby {
		err = c.Query(ctx, "checkpoint", nil)
	}
	return s, err
}

// ServeBackup implements dbhooks.BackupServer. It runs the primary's part of a standby's backup.
func (m *Manager) ServeBackup(ctx context.Context, job dbhooks.BackupJob, stream io.ReadWriter) error {
	return m.RunJob(ctx, job, func(ctx context.Context, j *Job) error {
		// pgBackRest takes the list of files from the primary, even for a standby's backup.
		data, err := m.data.Path()
		if err = cmp.Or(err, m.data.CheckTablespaces(data)); err != nil {
			return err
		}
		return j.Tool.Serve(ctx, stream)
	})
}

// programFor returns the postgres binary for a backup of the given major version.
func (j *Job) programFor(ctx context.Context, major int) (string, error) {
	own, _ := j.manager.programs.Tool("postgres") // there may be none for another version
	if j.Home != "" {
		own, _ = j.manager.programs.FindServer(j.Home)
	}
	programs := []string{own, subprocess.FindInstalled("/usr", strconv.Itoa(major))}
	const store = "/releases/postgresql/" // after a major upgrade, it may still have the other version's tarball
	if root, _, stored := strings.Cut(own, store); stored {
		others, _ := hostfs.Glob(root+store, strconv.Itoa(major)+".*/bin/postgres")
		programs = append(programs, others...)
	}
	for _, program := range programs {
		banner, _ := subprocess.Run(ctx, program, nil, "--version")
		if m := subprocess.ProgramMajor.FindStringSubmatch(banner); m != nil && m[1] == strconv.Itoa(major) {
			return program, nil
		}
	}
	return "", cmp.Or(ctx.Err(), fmt.Errorf("the backup is of PostgreSQL %d, which is not installed on this host", major))
}

var errRoot = fmt.Errorf("%w: PostgreSQL cannot run as root; run this command as the database's user",
	model.ErrInvalid)

func refuseRoot() error {
	if os.Geteuid() == 0 {
		return errRoot
	}
	return nil
}
