package backup

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"ferryman/dbhooks/postgres/internal/binaries"
	"ferryman/dbhooks/postgres/internal/conf"
	"ferryman/dbhooks/postgres/internal/control"
	"ferryman/dbhooks/postgres/internal/datadir"
	"ferryman/dbhooks/postgres/internal/fsutil"
	"ferryman/dbhooks/postgres/internal/pgbackrest"
	"ferryman/dbhooks/postgres/internal/session"
	"ferryman/dbhooks/postgres/internal/wal"
	"ferryman/model"
)

// pgBackRest needs the primary for an online backup, so a standby cluster takes a base backup of
// its own server and stores that offline. pgBackRest would drop its backup_label, without which
// recovery begins too late. A scratch server therefore recovers the copy first, which moves the
// label's contents into pg_control.
//
// The backup keeps its WAL. That may begin before the repository's archive does, and usually ends
// in a segment that is still being written, which a standby cannot switch.

// backUpStandby takes a backup on a node of a standby cluster.
func (j *Job) backUpStandby(ctx context.Context) (label string, err error) {
	began := time.Now().UTC()
	in, err := j.queryStandby(ctx)
	if err != nil {
		return "", err
	}
	if err := cmp.Or(refuseRoot(), pgbackrest.CheckVersion(ctx, j.Repository.Repository, in.Major())); err != nil {
		return "", err
	}
	full, err := j.needsFullCopy(ctx, in)
	if err = cmp.Or(err, j.manager.removeCopies(ctx, j.data, verifySuffix)); err != nil {
		return "", err
	}
	defer func() {
		// A failed cleanup does not fail the backup. The next backup or verification retries it.
		if failed := j.manager.removeCopies(context.WithoutCancel(ctx), j.data, verifySuffix); failed != nil {
			j.Notef("cannot remove the temporary copy of the database: %v", failed)
		}
	}()
	dirs, err := j.copyStandby(ctx)
	if err != nil {
		return "", err
	}
	described, timeline, err := j.settleCopy(ctx, dirs.Data(), in)
	if err != nil {
		return "", err
	}
	// The source may have had a failover since the repository was prepared.
	in.Timeline = timeline
	database, err := j.claimStanza(ctx, in)
	if err == nil {
		err = j.pushHistories(ctx, database, timeline)
	}
	if err = cmp.Or(err, j.useDataDirectory(dirs.Data())); err != nil {
		return "", err
	}
	j.begin("is storing the copy of the database", dirs.Size())
	described.Began = began
	return j.Tool.BackupStandbyCopy(ctx, full, described)
}

// queryStandby returns the state of the local server, if its data are those of the source cluster.
func (j *Job) queryStandby(ctx context.Context) (session.Info, error) {
	c, err := j.manager.dialer.DialLocal(ctx)
	if err != nil {
		return session.Info{}, err
	}
	defer c.Close()
	in, err := j.manager.monitor.QueryInfo(ctx, c)
	if err != nil {
		return in, err
	}
	return in, j.checkRole(in)
}

// needsFullCopy reports whether the backup must be a full one. It fails if the node is behind the
// newest backup, because the backups must be in the order of their data.
func (j *Job) needsFullCopy(ctx context.Context, in session.Info) (bool, error) {
	o, err := j.manager.ReadOwner(ctx, j.Repository)
	if err != nil {
		return false, err
	}
	if newer := o.newestFollowed(in.System); newer > in.Timeline {
		return false, fmt.Errorf("this node is still on timeline %d, but the source cluster is on timeline %d; "+
			"the backup will be taken once a node has caught up", in.Timeline, newer)
	}
	stanza, err := j.Tool.Info(ctx)
	if err != nil || len(stanza.Backups) == 0 {
		return true, err
	}
	newest := decodeBackup(stanza.Backups[len(stanza.Backups)-1])
	if d := CurrentDatabase(stanza); d.System() == in.System && newest.Database.ID == d.ID &&
		newest.Timeline == in.Timeline && newest.stop > in.LSN {
		return false, fmt.Errorf("this node's WAL ends at LSN %s, before that of backup %s; the backup will "+
			"be taken once a node has caught up", in.LSN, newest.Label)
	}
	// Never build on an online backup: pgBackRest would then verify page checksums, and report the
	// torn pages that the copy's WAL repairs.
	return j.Full || newest.Standby == nil, nil
}

// copyStandby takes a base backup of the local server into the scratch directories.
func (j *Job) copyStandby(ctx context.Context) (datadir.Volumes, error) {
	source, err := j.manager.describeSource(ctx, "")
	if err != nil {
		return nil, err
	}
	here, err := datadir.VolumesOf(j.data)
	if err != nil {
		return nil, err
	}
	// The backup must not contain a link to a scratch directory for WAL.
	here = slices.DeleteFunc(here, func(v datadir.Volume) bool { return v.Link == wal.DirName })
	err = j.manager.data.UseVolumes(here)
	dirs := here.Spare(verifySuffix)
	for _, v := range dirs {
		err = cmp.Or(err, os.MkdirAll(v.Dir, 0o700))
	}
	if err = cmp.Or(err, j.checkSpace(dirs, "a backup of a standby cluster", source.Size)); err != nil {
		return nil, err
	}
	j.fills(dirs)
	j.begin("is copying the database for a backup", source.Size)
	j.count(dirs.Size)
	return dirs, j.manager.repair.BaseBackup(ctx, j.manager.cfg.Address, "", false, dirs)
}

// settleCopy turns a base backup into a data directory that needs no backup_label. It returns its
// description and its last timeline. before is the server's state before the base backup.
func (j *Job) settleCopy(
	ctx context.Context, data string, before session.Info,
) (described pgbackrest.StandbyCopy, timeline uint32, err error) {
	program, err := j.programFor(ctx, before.Major())
	if err != nil {
		return described, 0, err
	}
	start, _, err := control.BackupStart(data, nil)
	if err != nil {
		return described, 0, err
	}
	j.begin("is reading the WAL of the copy", 0)
	contents, err := wal.Scan(ctx, data, start.LSN, func(n uint64) { j.advance(model.Bytes(n)) })
	if err != nil {
		return described, 0, err
	}
	if contents.CreatesTablespace { // replay would link the copy to the live files, and overwrite them
		return described, 0, errors.New("the source cluster has created a tablespace since its last " +
			"checkpoint; the backup can be taken after the next one, so wait or run CHECKPOINT there")
	}
	if contents.LastRecord == start.LSN {
		// The backup's only WAL record is the source's shutdown checkpoint, so there is nothing to
		// replay.
		err = fsutil.RemoveFiles(data, control.BackupLabelName)
	} else {
		err = j.recoverCopy(ctx, program, before.Major(), data, contents)
	}
	// A restored server must not archive these segments, of which the last is incomplete.
	for _, name := range wal.Segments(data) {
		err = cmp.Or(err, os.WriteFile(filepath.Join(data, wal.DirName, "archive_status", name+".done"), nil, 0o600))
	}
	if err != nil {
		return described, 0, err
	}
	checkpoint, err := binaries.CheckpointTime(ctx, program, data)
	described = pgbackrest.StandbyCopy{
		End: contents.End.String(), Segment: wal.SegmentName(contents.Timeline, contents.End-1, contents.SegmentSize),
		LastCommit: latest(contents.LastCommit, before.Committed.Time),
	}
	described.Time = latest(described.LastCommit, checkpoint)
	return described, contents.Timeline, err
}

func latest(times ...time.Time) time.Time { return slices.MaxFunc(times, time.Time.Compare).UTC() }

// recoverCopy replays a base backup's own WAL, and shuts the server down in recovery.
func (j *Job) recoverCopy(ctx context.Context, program string, major int, data string, contents wal.Contents) error {
	limits, _, err := binaries.RecordedSettings(ctx, program, data)
	auto, saved := filepath.Join(data, conf.AutoName), filepath.Join(data, SavedAutoName)
	err = cmp.Or(err, fsutil.Ignore(os.Rename(auto, saved), fs.ErrNotExist),
		fsutil.RemoveFiles(data, append([]string{control.StandbySignal}, control.StrayFiles...)...),
		os.WriteFile(filepath.Join(data, control.RecoverySignal), nil, 0o600))
	if err != nil {
		return err
	}
	j.begin("is replaying WAL onto the copy", 0)
	s, err := j.manager.startScratch(program, data, slices.Concat(limitSettings(limits), noArchive,
		conf.AllOrigins(major), []conf.Setting{
			conf.Set("recovery_target_lsn", contents.LastRecord.String()),
			conf.Set("recovery_target_timeline", fmt.Sprint(contents.Timeline)),
			conf.Set("recovery_target_action", "shutdown"), conf.Set("hot_standby", "off"),
			conf.Set("fsync", "off"), conf.Set("wal_recycle", "off"),
		}))
	if err != nil {
		return err
	}
	defer s.Close()
	j.watch(s.Pid)
	select {
	case <-ctx.Done():
		return context.Cause(ctx)
	case <-s.Exited:
	}
	if c, err := control.Read(data); err != nil || c.State != control.ShutDownInRecovery ||
		!strings.Contains(s.Output.String(), "shutdown at recovery target") {
		// The error must not match ErrDamagedBackup: no backup in the repository is concerned.
		return fmt.Errorf("cannot recover the copy of the database: %v", cmp.Or(err, s.failure()))
	}
	return fsutil.Ignore(os.Rename(saved, auto), fs.ErrNotExist)
}

// noArchive restricts a recovery to the WAL in pg_wal.
var noArchive = []conf.Setting{conf.Set(conf.RestoreSetting, "exit 1")}

// endsWithOwnWAL reports whether the plan ends where a standby's backup ends. Such a recovery runs
// without a target, because PostgreSQL recognizes most targets only at a later record, which may
// not exist. It still fails unless it reaches the consistent point in pg_control.
func (p RecoveryPlan) endsWithOwnWAL() bool {
	return p.Base.Standby != nil && (p.target.Name == "recovery_target" ||
		p.target.Name == "recovery_target_lsn" && p.LastRecord < p.Base.stop)
}

// spanAlone returns the span of a standby's backup whose last segment is not in the archive.
func (a *walArchive) spanAlone(line Lineage, b BaseBackup) Span {
	s := Span{walArchive: a, Line: line, Backups: []BaseBackup{b}, last: a.number(b.Start), Alone: true, idle: true,
		LastRecord: b.Start, LastCommit: b.Standby.LastCommit}
	if a.hasLater(line, s.last) {
		s.Gap = "WAL segment " + s.name(s.last) + " is missing from the archive"
	}
	return s
}

// expireStandbyWAL removes the WAL that precedes a database's oldest backup, if a standby took it.
func (j *Job) expireStandbyWAL(ctx context.Context) error {
	stanza, err := j.Tool.Info(ctx)
	for _, d := range stanza.Databases {
		backups := slices.DeleteFunc(slices.Clone(stanza.Backups), func(b pgbackrest.Backup) bool {
			return b.Database.ID != d.ID || b.Archive.Start == ""
		})
		if err == nil && len(backups) > 0 && backups[0].Standby != nil {
			first := slices.MinFunc(backups, func(x, y pgbackrest.Backup) int { return cmp.Compare(x.Archive.Start, y.Archive.Start) })
			j.begin("is removing expired WAL", 0)
			err = j.Tool.Archive(d).Remove(ctx, "", first.Archive.Start, func() { j.advance(1) })
		}
	}
	return err
}
