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
	"strconv"
	"strings"

	"ferryman/dbhooks"
	"ferryman/dbhooks/postgres/internal/conf"
	"ferryman/dbhooks/postgres/internal/control"
	"ferryman/dbhooks/postgres/internal/datadir"
	"ferryman/dbhooks/postgres/internal/fsutil"
	"ferryman/dbhooks/postgres/internal/pgbackrest"
	"ferryman/dbhooks/postgres/internal/postmaster"
	"ferryman/dbhooks/postgres/internal/repair"
	"ferryman/dbhooks/postgres/internal/session"
	"ferryman/dbhooks/postgres/internal/wal"
	"ferryman/internal/host/atomicfile"
	"ferryman/model"
)

// The suffixes of the spare directories that hold restored copies.
const restoreSuffix, verifySuffix = ".restore", ".verify"

// SavedAutoName holds a backup's postgresql.auto.conf while a scratch server runs without it.
const SavedAutoName = conf.AutoName + ".original"

// RestoredCopy is a backup that is being restored and recovered.
type RestoredCopy struct {
	*Job
	Plan    RecoveryPlan
	Base    pgbackrest.Backup
	program string
	dirs    datadir.Volumes

	downloaded bool // the backup's own files were intact
}

// NewCopy checks that this host can recover the plan's backup.
func (j *Job) NewCopy(ctx context.Context, p RecoveryPlan) (c *RestoredCopy, err error) {
	c = &RestoredCopy{Job: j, Plan: p}
	major := p.Database.Major()
	if err := cmp.Or(refuseRoot(), pgbackrest.CheckVersion(ctx, j.Repository.Repository, major)); err != nil {
		return nil, err
	}
	if c.program, err = j.programFor(ctx, major); err != nil {
		return nil, err
	}
	if c.Base, err = j.Tool.Describe(ctx, p.Base.Label); err != nil {
		return nil, err
	}
	for i, t := range c.Base.Tablespaces { // a standby's backup was taken from scratch directories
		c.Base.Tablespaces[i].Destination = datadir.SpareOrigin(t.Destination, verifySuffix)
	}
	return c, c.checkTablespaces(ctx)
}

// FinalVolumes returns the directories that the copy will occupy if it replaces the node's data.
func (c *RestoredCopy) FinalVolumes() (datadir.Volumes, error) {
	old, givenUp, err := c.manager.data.KnownVolumes(c.data)
	if err != nil {
		return nil, err
	}
	here := old.WithoutTablespaces()
	related := givenUp || c.manager.data.SystemID(datadir.State{}) == c.Plan.Database.System()
	for _, t := range c.Base.Tablespaces {
		v := datadir.Volume{Link: filepath.Join(datadir.TablespaceLinks, t.OID.String())}
		if v.Dir = old.DirOf(v.Link); v.Dir == "" || !related {
			v.Dir = c.manager.data.TablespaceDir(t.Destination, c.Plan.Database.Version, old)
		}
		here = append(here, v)
	}
	return here, c.manager.data.UseVolumes(slices.Concat(old, here))
}

// volumesIn returns volumes for the whole copy in dir, which is the data directory unless nested.
func (c *RestoredCopy) volumesIn(dir string, nested bool) datadir.Volumes {
	dirs := datadir.Volumes{{Dir: dir}}
	if nested {
		dirs[0].Dir = filepath.Join(dir, "data")
	}
	for _, t := range c.Base.Tablespaces {
		dirs = append(dirs, datadir.Volume{Link: filepath.Join(datadir.TablespaceLinks, t.OID.String()),
			Dir: filepath.Join(dir, "tablespace-"+t.OID.String())})
	}
	return dirs
}

// removeCopies removes the spare directories with a suffix, after stopping any server that a killed
// agent has left there.
func (m *Manager) removeCopies(ctx context.Context, data, suffix string) (err error) {
	if dir := m.verifyDir(); suffix == verifySuffix && dir != "" && fsutil.Exists(dir) {
		err = errors.Join(postmaster.StopOrKill(ctx, filepath.Join(dir, "data")), os.RemoveAll(dir))
	}
	for _, dir := range m.data.Spares(data, suffix) {
		if !strings.HasSuffix(dir, suffix) { // an operator's own directory, such as main.restored
			continue
		}
		if fsutil.HasAny(dir, "postmaster.pid") {
			err = errors.Join(err, postmaster.StopOrKill(ctx, dir))
		}
		err = errors.Join(err, os.RemoveAll(dir))
	}
	for _, dir := range append(m.data.UsedVolumes(), data) {
		_ = os.Remove(filepath.Join(dir, datadir.ScratchName)) // fails if it contains anything else
	}
	return err
}

// checkSpace fails early if a copy cannot fit into dirs, which it creates.
func (j *Job) checkSpace(dirs datadir.Volumes, purpose string, size model.Bytes) error {
	for _, v := range dirs {
		if err := os.MkdirAll(v.Dir, 0o700); err != nil {
			return err
		}
	}
	if room, fits := j.manager.data.Fits(dirs, dirs, size, true); !fits {
		return fmt.Errorf("%w: %s needs %s in %s, but only %s can be used without risking "+
			"a full disk; free some space (`ferryman set-aside` lists preserved data) or use another node",
			dbhooks.ErrNoRoom, purpose, size.Human(), dirs.Data(), room.Human())
	}
	return nil
}

// Download is like download, for a file system that a running database may need too.
func (c *RestoredCopy) Download(ctx context.Context, dirs datadir.Volumes) error {
	if err := c.checkSpace(dirs, "restoring backup "+c.Base.Label, c.Base.Info.Size); err != nil {
		return err
	}
	c.fills(dirs)
	return c.download(ctx, dirs)
}

// prepareDelta readies dirs for a restore over their contents, and reports whether they have any.
func (c *RestoredCopy) prepareDelta(ctx context.Context, dirs datadir.Volumes) (bool, error) {
	data := dirs.Data()
	if !slices.ContainsFunc(dirs, func(v datadir.Volume) bool { return len(fsutil.Entries(v.Dir)) > 0 }) {
		return false, nil
	}
	if err := errors.Join(pgbackrest.EndStrayRestores(ctx, filepath.Dir(c.Tool.Dir)), postmaster.StopOrKill(ctx, data)); err != nil {
		return false, err
	}
	// pgBackRest would leave the WAL on another volume, and needs PG_VERSION as a sign of a
	// database.
	err := os.RemoveAll(filepath.Join(data, wal.DirName))
	if walDir := dirs.DirOf(wal.DirName); walDir != "" {
		err = errors.Join(err, os.RemoveAll(walDir), os.MkdirAll(walDir, 0o700))
	}
	return true, errors.Join(err, fsutil.RemoveFiles(data, "postmaster.pid"),
		fsutil.EnsureFile(filepath.Join(data, "PG_VERSION"), []byte(c.Plan.Database.Version+"\n")))
}

// download restores the backup's files into dirs, ready for recovery. It keeps the files there that
// are correct, so that it continues an interrupted copy, and fetches only what old data lack.
func (c *RestoredCopy) download(ctx context.Context, dirs datadir.Volumes) error {
	c.dirs = dirs
	tablespaces := map[string]string{}
	for _, v := range dirs {
		if err := cmp.Or(os.MkdirAll(v.Dir, 0o700), os.Chmod(v.Dir, 0o700)); err != nil {
			return err
		}
		if v.OID() != "" {
			tablespaces[v.OID()] = v.Dir
		}
	}
	data := dirs.Data()
	delta, err := c.prepareDelta(ctx, dirs)
	if err != nil {
		return err
	}
	c.Tool.Server.Data, c.Tool.LockDir, c.Tool.AllCores = data, c.Tool.Dir, c.hostIsIdle()
	if err := cmp.Or(c.Tool.WriteConfig(), c.Tool.WriteScripts(pgbackrest.UnlimitedBacklog),
		pgbackrest.CopyProgram(c.Tool.Dir)); err != nil {
		return err
	}
	c.begin("is restoring backup "+c.Base.Label, c.Base.Info.Size)
	if err := c.Tool.Restore(ctx, c.Base.Label, tablespaces, delta); err != nil {
		return err
	}
	for _, v := range dirs {
		if delta && err == nil { // pgBackRest flushes only the files that it has written
			err = atomicfile.SyncTree(v.Dir)
		}
	}
	if err != nil {
		return err
	}
	c.downloaded = true
	err = cmp.Or(repair.Relink(dirs), fsutil.RemoveFiles(data, control.StandbySignal, "tablespace_map"),
		conf.EditAuto(data, append([]string{conf.RestoreSetting}, conf.RecoveryTargets...)),
		fsutil.Ignore(atomicfile.Rename(filepath.Join(data, conf.AutoName), filepath.Join(data, SavedAutoName)), fs.ErrNotExist),
		atomicfile.Write(filepath.Join(data, control.RecoverySignal), nil, 0o600))
	for _, b := range c.Plan.Line {
		if text := c.Plan.Histories[b.Timeline]; text != "" && b.Timeline <= c.timeline() && err == nil {
			err = fsutil.EnsureFile(wal.HistoryPath(data, b.Timeline), []byte(text))
		}
	}
	return err
}

// hostIsIdle reports whether the node's own server is down, so that a job may take all cores.
func (j *Job) hostIsIdle() bool {
	p, err := postmaster.Find(j.data)
	return err == nil && p == nil
}

// timeline returns the timeline along which the copy recovers.
func (c *RestoredCopy) timeline() uint32 { return c.Plan.timelineOf(c.Plan.Line, c.Plan.last) }

// recoverySettings hide the archive's history files, so that the copy can follow no other timeline.
func (c *RestoredCopy) recoverySettings() []conf.Setting {
	if c.Plan.endsWithOwnWAL() {
		return slices.Concat(noArchive, conf.AllOrigins(c.Plan.Database.Major()),
			[]conf.Setting{conf.Set("recovery_target_timeline", strconv.FormatUint(uint64(c.Plan.Base.Timeline), 10))})
	}
	timeline := "current"
	if c.timeline() != c.Plan.Base.Timeline {
		timeline = strconv.FormatUint(uint64(c.timeline()), 10)
	}
	all := []conf.Setting{c.Plan.target, conf.Set("recovery_target_timeline", timeline),
		conf.Set(conf.RestoreSetting, "case %f in *.history) exit 1;; esac; "+pgbackrest.RestoreCommand(c.Tool.Dir))}
	if c.Plan.Gap != "" && c.Plan.Database.Major() >= 15 { // reading ahead would fail at damaged WAL
		all = append(all, conf.Set("recovery_prefetch", "off"))
	}
	if c.Plan.exclusive {
		all = append(all, conf.Set("recovery_target_inclusive", "off"))
	}
	return append(all, conf.AllOrigins(c.Plan.Database.Major())...)
}

// replayAndPromote starts a scratch server that recovers the copy, and accepts connections only
// afterwards. A hot standby would depend on the primary's limits, such as max_connections, and
// would keep the locks of the transactions that were open at the target.
func (c *RestoredCopy) replayAndPromote(ctx context.Context, settings ...conf.Setting) (*scratchServer, error) {
	kept, err := c.keptSettings(ctx)
	if err != nil {
		return nil, err
	}
	if c.Plan.Database.Major() >= 17 { // a login trigger could reach another system
		kept = append(kept, conf.Set("event_triggers", "off"))
	}
	c.begin("is replaying WAL onto backup "+c.Base.Label, 0)
	s, err := c.manager.startScratch(c.program, c.dirs.Data(), slices.Concat(c.recoverySettings(), kept, settings,
		[]conf.Setting{conf.Set("hot_standby", "off"), conf.Set("recovery_target_action", "promote")}))
	if err != nil {
		return nil, err
	}
	c.watch(s.Pid)
	if s.repository = c.Repository.Repository.String(); c.Repository.S3 != nil {
		go c.stopAtOutage(s)
	}
	return s, nil
}

// reached returns how far a server has recovered.
func (c *RestoredCopy) reached(ctx context.Context, client *session.Client) (model.RestorePoint, error) {
	var replayed struct {
		LSN    wal.LSN
		Commit session.Instant
	}
	err := client.Query(ctx, `select json_build_object('lsn', pg_last_wal_replay_lsn(),
		'commit', extract(epoch from pg_last_xact_replay_timestamp()))`, &replayed)
	if err != nil {
		return model.RestorePoint{}, err
	}
	end := c.Plan.place(replayed.LSN - 1) // its timeline may end exactly there
	end.Position++
	return model.RestorePoint{Backup: c.Base.Label, End: end, Time: replayed.Commit.Time}, nil
}
