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

	"ferryman/dbhooks"
	"ferryman/dbhooks/postgres/internal/archiving"
	"ferryman/dbhooks/postgres/internal/binaries"
	"ferryman/dbhooks/postgres/internal/conf"
	"ferryman/dbhooks/postgres/internal/control"
	"ferryman/dbhooks/postgres/internal/datadir"
	"ferryman/dbhooks/postgres/internal/fsutil"
	"ferryman/dbhooks/postgres/internal/isolation"
	"ferryman/dbhooks/postgres/internal/repair"
	"ferryman/dbhooks/postgres/internal/report"
	"ferryman/dbhooks/postgres/internal/session"
	"ferryman/dbhooks/postgres/internal/subprocess"
	"ferryman/dbhooks/postgres/internal/wal"
	"ferryman/internal/host/atomicfile"
	"ferryman/model"
)

// A restore ends its recovery in a scratch server, before the cluster stops serving. What remains
// for ActivateRestore is to rename directories.

// restoreRecordName is the file in Config.Dir that describes a complete copy.
const restoreRecordName = "ferryman-restore.json"

type restoreRecord struct {
	ID     uint64              `json:"id"`
	Target model.RestoreTarget `json:"target,omitzero"`
	// Found is the position of Target's WAL record, if a search was needed.
	Found model.Place `json:"found,omitzero"`
	// Epoch is the cluster's epoch when the copy was made. Timeline is the new timeline that the
	// copy started at the end of its recovery.
	Epoch    uint64 `json:"epoch"`
	Timeline uint32 `json:"timeline"`
	System   string `json:"system"`
	// Volumes are the copy's final directories, each a link and a path.
	Volumes [][2]string `json:"volumes"`
	// InPlace reports that the copy is in the directories with datadir.DeltaSuffix.
	InPlace bool `json:"inPlace,omitempty"`
	// HasSettings reports that the copy has the primary's ALTER SYSTEM settings.
	HasSettings bool `json:"hasSettings,omitempty"`
	// Aside is the suffix of the old data's directories, set once activation has begun. Preserved
	// is their path.
	Aside     string `json:"aside,omitempty"`
	Preserved string `json:"preserved,omitempty"`
	Vacated   bool   `json:"vacated,omitempty"`
	Active    bool   `json:"active,omitempty"`
}

// suffix returns the suffix of the spare directories that hold the copy.
func (r restoreRecord) suffix() string {
	if r.InPlace {
		return datadir.DeltaSuffix
	}
	return restoreSuffix
}

// RestoreBackup implements dbhooks.BackupEngine.
func (m *Manager) RestoreBackup(ctx context.Context, job dbhooks.BackupJob) (point model.RestorePoint, err error) {
	err = m.RunJob(ctx, job, func(ctx context.Context, j *Job) (err error) {
		restore := (*RestoredCopy).restoreBeside
		if j.Dir != "" {
			restore, err = (*RestoredCopy).restoreInto, checkEmpty(j.Dir)
		} else {
			err = errors.Join(fsutil.RemoveFiles(m.cfg.Dir, restoreRecordName), m.removeCopies(ctx, j.data, verifySuffix))
		}
		if err == nil {
			point, err = j.restoreTarget(ctx, restore)
		}
		return err
	})
	return point, err
}

// restoreBeside restores the copy beside the node's data or, with InPlace, over them. A copy beside
// them is removed if it fails, unless it was only interrupted.
func (c *RestoredCopy) restoreBeside(ctx context.Context) (point model.RestorePoint, err error) {
	j, m := c.Job, c.manager
	here, err := c.FinalVolumes()
	if err != nil {
		return point, err
	}
	record := restoreRecord{ID: j.Restore, Target: j.Target, Found: c.Plan.found, Epoch: j.Epoch,
		System: c.Plan.Database.System(), InPlace: j.InPlace}
	defer func() {
		interrupted := ctx.Err() != nil && !errors.Is(context.Cause(ctx), dbhooks.ErrNoRoom)
		if err != nil && !interrupted {
			err = errors.Join(fmt.Errorf("backup %s: %w", c.Base.Label, err),
				m.removeCopies(context.WithoutCancel(ctx), j.data, restoreSuffix))
		}
	}()
	if j.InPlace {
		err = c.overwrite(ctx, here)
	} else {
		err = c.Download(ctx, here.Spare(restoreSuffix))
	}
	if err != nil {
		return point, err
	}
	taken, err := c.takenTimeline(ctx)
	if err != nil {
		return point, err
	}
	// With archive_mode on and no command, the new timeline's WAL waits for the cluster's archiver.
	// Recycled segments would be copied by the rewind of each other node.
	if point, err = c.finishRecovery(ctx, taken, conf.Set("archive_mode", "on"), conf.Set("wal_recycle", "off")); err != nil {
		return point, err
	}
	if c.isClone() {
		if err := c.detachArchive(); err != nil {
			return point, err
		}
	}
	record.Timeline = taken + 1
	if record.HasSettings, err = c.copyPrimarySettings(ctx); err != nil {
		return point, err
	}
	c.dirs.InheritGroup(here.Data())
	for _, v := range here {
		if v.Link == "" || fsutil.Exists(filepath.Join(c.dirs.Data(), v.Link)) { // recovery may drop a tablespace
			record.Volumes = append(record.Volumes, [2]string{v.Link, v.Dir})
		}
	}
	recovered, err := datadir.VolumesOf(c.dirs.Data()) // it may also create one
	if err != nil {
		return point, err
	}
	for i, v := range recovered {
		recovered[i].Dir = datadir.SpareOrigin(v.Dir, record.suffix())
	}
	point.Needs = recovered.ListTablespaces()
	return point, fsutil.SaveRecord(m.cfg.Dir, restoreRecordName, record)
}

// overwrite restores the backup over the data of this replica, which are in the volumes here.
func (c *RestoredCopy) overwrite(ctx context.Context, here datadir.Volumes) error {
	m := c.manager
	st, err := m.data.LoadState()
	if err == nil {
		err = repair.CheckReplaceable(st, c.data, model.Args{Epoch: c.Epoch})
	}
	if err == nil && st.Torn {
		err = m.data.ClearTorn(ctx, &st, c.data)
	}
	if err = cmp.Or(err, m.removeCopies(ctx, c.data, restoreSuffix)); err != nil {
		return err
	}
	clone := m.repair.NewClone(st)
	clone.Volumes, clone.Needs.Major, clone.Args = here, c.Plan.Database.Version, &model.CopyArgs{InPlace: true, Consent: c.Consent}
	if primary, err := m.dialer.OpenSource(ctx, c.Primary); err == nil {
		primary.Close()
		clone.Primary = primary
	} else if !st.HasNothingToPreserve(c.data) && !c.Consent.Covers(model.CostLostWrites) {
		return fmt.Errorf("cannot check that the primary has all writes of this node: %w", err)
	}
	var notes []string
	err = clone.MakeRoom(report.WithNotes(ctx, &notes), repair.Backup{Size: c.Base.Info.Size, Check: c.CheckFiles(c.Base.Label)})
	for _, note := range notes {
		c.Notef("%s", note)
	}
	if err != nil {
		return err
	}
	return c.download(ctx, here.Spare(datadir.DeltaSuffix))
}

// copyPrimarySettings gives a replica's copy the primary's ALTER SYSTEM settings, and reports
// whether it did. They are not replicated, and all nodes are about to be cloned from the copy.
func (c *RestoredCopy) copyPrimarySettings(ctx context.Context) (bool, error) {
	st, err := c.manager.data.LoadState()
	if st.From = cmp.Or(st.From, c.Primary); err != nil || st.From == "" {
		return false, err
	}
	var text string
	asking, cancel := context.WithTimeout(ctx, session.UpkeepTimeout)
	defer cancel()
	primary, err := c.manager.dialer.Dial(asking, st.From)
	if err == nil {
		defer primary.Close()
		err = primary.Query(asking, "select to_json(pg_read_file('"+conf.AutoName+"'))", &text)
	}
	if err != nil { // a restore must work without a primary
		c.Notef("the restored database gets the ALTER SYSTEM settings of this node or, if its data were overwritten, "+
			"of the backup, because the primary's could not be read: %v", err)
		return false, nil
	}
	if err := atomicfile.Write(filepath.Join(c.dirs.Data(), conf.AutoName), []byte(text), 0o600); err != nil {
		return false, err
	}
	return true, c.manager.settings.DisableInvalidSettings(ctx, c.dirs.Data())
}

// takenTimeline returns the highest timeline number that the copy must not use.
func (c *RestoredCopy) takenTimeline(ctx context.Context) (uint32, error) {
	archived, err := c.Tool.Archive(c.Plan.Database).Histories(ctx)
	elsewhere, known := c.takenElsewhere(ctx, c.Plan.Database.System())
	taken := slices.Max(append(archived, c.timeline(), elsewhere))
	if c.Epoch > 0 {
		taken = slices.Max(append(wal.HistoryFiles(c.data), taken, c.manager.data.ClusterTimeline(c.data))) + wal.SpareTimelines
	} else if !known {
		taken += wal.SpareTimelines
	}
	return taken, err
}

// finishRecovery recovers the copy to its target, begins the timeline after taken, and shuts the
// server down. PostgreSQL fails instead of promoting if it does not reach the target.
func (c *RestoredCopy) finishRecovery(
	ctx context.Context, taken uint32, settings ...conf.Setting,
) (model.RestorePoint, error) {
	var none model.RestorePoint
	if err := wal.ReserveTimelines(c.dirs.Data(), taken); err != nil {
		return none, err
	}
	if c.isClone() { // the WAL would have images of the pages with the passwords
		settings = append(settings, conf.Set("full_page_writes", "off"))
	}
	s, err := c.replayAndPromote(ctx, settings...)
	if err != nil {
		return none, err
	}
	defer s.Close()
	session, err := s.session(ctx)
	if err != nil {
		return none, err
	}
	defer session.Close()
	point, err := c.reached(ctx, session)
	if err == nil { // as a clone measures it
		err = session.Query(ctx, "select to_json(sum(pg_tablespace_size(oid))) from pg_tablespace", &point.Size)
	}
	if err == nil && (!c.Target.Time.IsZero() || c.Target.NeedsSearch()) {
		err = c.checkUnfinishedDrops(ctx, session, point)
	}
	if err == nil && c.isClone() { // before an index's functions run
		err = isolation.Apply(ctx, s.Server, session.Database, c.Keep, c.Notef)
	}
	if err == nil {
		err = c.repairCollations(ctx, s, session)
	}
	if err == nil && c.Dir == "" {
		err = c.admitAgent(ctx, s, session)
	}
	if err == nil {
		err = s.shutDownCleanly(ctx)
	}
	return point, err
}

// isClone reports whether the backed-up cluster keeps running, instead of being replaced.
func (c *RestoredCopy) isClone() bool { return c.Dir != "" || c.Epoch == 0 && !c.TakeOver }

// archiveSettings are the settings that refer to the WAL archive of a clone's source.
var archiveSettings = []string{
	"archive_command", "archive_library", "archive_cleanup_command", "recovery_end_command", conf.RestoreSetting,
}

// detachArchive keeps a clone from writing to, or cleaning up, a WAL archive that the backup's
// configuration files name. They would override the commands for the clone's own repository.
func (c *RestoredCopy) detachArchive() error {
	return filepath.WalkDir(c.dirs.Data(), func(path string, entry fs.DirEntry, err error) error {
		if err != nil || !entry.Type().IsRegular() || entry.Name() != SavedAutoName && filepath.Ext(path) != ".conf" {
			return err
		}
		text, err := os.ReadFile(path)
		if rest := conf.Without(text, archiveSettings); err == nil && len(rest) < len(text) {
			c.Notef("removed the settings of the source cluster's WAL archive from the copy's %s",
				strings.TrimSuffix(entry.Name(), ".original"))
			err = fsutil.ReplaceConfig(path, rest)
		}
		return err
	})
}

// keptSettings returns the settings that the scratch server records in pg_control and the WAL. They
// match this node's next start, which would otherwise have to raise its limits to the backup's.
func (c *RestoredCopy) keptSettings(ctx context.Context) ([]conf.Setting, error) {
	values, tracks, err := binaries.RecordedSettings(ctx, c.program, c.dirs.Data())
	if err != nil {
		return nil, err
	}
	// Invalid parameters are reported when the node is configured.
	if next, _ := c.manager.settings.NextLimits(ctx, c.Home, c.Parameters); next != nil {
		prepared := slices.Index(conf.Limits, "max_prepared_transactions") // replay needs these
		next[prepared] = max(next[prepared], values[prepared])
		values = next
	}
	const name = "track_commit_timestamp" // turning it off deletes the recorded times
	own, _ := c.manager.settings.EffectiveValue(ctx, c.Home, c.Parameters, name)
	return append(limitSettings(values), conf.Set(name, fmt.Sprint(tracks || own == "on"))), nil
}

// admitAgent gives the agent's role its current password, which may be newer than the target.
func (c *RestoredCopy) admitAgent(ctx context.Context, s *scratchServer, client *session.Client) error {
	role := c.manager.dialer.User()
	if s.Role != role {
		if err := client.Query(ctx, "create role "+session.Identifier(role), nil); err != nil &&
			!session.HasCode(err, session.DuplicateObject) {
			return fmt.Errorf("cannot create role %s in the restored database: %w", role, err)
		}
	}
	// The restored role or database may log statements, and errors quote the server's log.
	if err := client.Query(ctx, "set log_min_messages = fatal", nil); err != nil {
		return err
	}
	alter := "alter role " + session.Identifier(role) + " superuser login replication"
	if password := c.manager.cfg.CurrentPassword(); password != "" {
		alter += " valid until 'infinity' password " + session.Literal(password)
	}
	if err := client.Query(ctx, alter, nil); err != nil {
		return fmt.Errorf("cannot update role %s in the restored database: %w", role, err)
	}
	return nil
}

// DiscardRestore implements dbhooks.BackupEngine.
func (m *Manager) DiscardRestore(ctx context.Context, _ dbhooks.BackupJob) error {
	data, err := m.data.Path()
	if err != nil {
		return err
	}
	// The record goes first, so that a partly removed copy is never activated.
	if err := fsutil.RemoveFiles(m.cfg.Dir, restoreRecordName); err != nil {
		return err
	}
	return errors.Join(m.removeCopies(ctx, data, restoreSuffix), m.removeCopies(ctx, data, verifySuffix))
}

// ActivateRestore implements dbhooks.BackupEngine.
func (m *Manager) ActivateRestore(ctx context.Context, job dbhooks.BackupJob) (setAside string, err error) {
	data, err := m.data.Path()
	if err != nil {
		return "", err
	}
	r := fsutil.LoadRecord[restoreRecord](m.cfg.Dir, restoreRecordName)
	if r.ID != job.Restore || len(r.Volumes) == 0 {
		return "", fmt.Errorf("%w: the data directory that was restored from the backup is not on this node",
			model.ErrInvalid)
	}
	if !r.Active {
		if r, err = m.refreshCopy(ctx, job, r, data); err == nil {
			err = m.activate(ctx, &r, data)
		}
		if err != nil {
			return "", err
		}
	}
	if job.TakeOver {
		o, err := m.ReadOwner(ctx, job.Repository)
		if err != nil {
			return "", err
		}
		if err := m.claim(ctx, job.Repository, o, false, o.Timelines); err != nil {
			return "", err
		}
	}
	return r.Preserved, errors.Join(m.removeCopies(ctx, data, restoreSuffix), m.data.RemoveDelta(ctx, data, nil))
}

func (r restoreRecord) volumes() (here datadir.Volumes) {
	for _, v := range r.Volumes {
		here = append(here, datadir.Volume{Link: v[0], Dir: v[1]})
	}
	return here
}

// refreshCopy repeats the restore if the cluster may have used the copy's timeline number since, or
// if a server start has removed the copy after an interrupted activation.
func (m *Manager) refreshCopy(
	ctx context.Context, job dbhooks.BackupJob, r restoreRecord, data string,
) (restoreRecord, error) {
	st, err := m.data.LoadState()
	if err != nil {
		return r, err
	}
	copied := r.volumes().Spare(r.suffix()).Data()
	moving := st.Torn && st.Spare == r.suffix() || r.Vacated && !st.Torn && m.data.SystemID(st) == r.System
	collides := r.Aside == "" && r.Epoch > 0 &&
		(job.Epoch > r.Epoch+wal.SpareTimelines || slices.Max(append(wal.HistoryFiles(data), 0)) >= r.Timeline)
	if !collides && (moving || datadir.HasVersionFile(copied)) {
		return r, nil
	}
	job.Notef("restored the backup a second time, because the data directory from the first restore was " +
		"no longer usable")
	job.Target, job.Reach, job.InPlace = r.Target, r.Found, r.InPlace
	if _, err := m.RestoreBackup(ctx, job); err != nil {
		return r, errors.Join(err, fsutil.SaveRecord(m.cfg.Dir, restoreRecordName, restoreRecord{
			ID: r.ID, Target: r.Target, Found: r.Found, Volumes: r.Volumes, InPlace: r.InPlace, Preserved: r.Preserved})) // for a retry
	}
	next := fsutil.LoadRecord[restoreRecord](m.cfg.Dir, restoreRecordName)
	next.Preserved = r.Preserved
	return next, nil
}

// activate swaps the directories. The record lets it continue after an interruption.
func (m *Manager) activate(ctx context.Context, r *restoreRecord, data string) error {
	m.data.Operations.RLock()
	defer m.data.Operations.RUnlock()
	if err := m.server.StopGate(ctx); err != nil {
		return err
	}
	unlock, err := m.data.Lock()
	if err != nil {
		return err
	}
	defer unlock()
	st, err := m.data.LoadState()
	if err != nil {
		return err
	}
	here := r.volumes()
	// A start after an interruption puts a placeholder into the vacated directory.
	if !r.Vacated || !st.Torn && m.data.SystemID(st) != r.System {
		if err := m.preserveOldData(ctx, &st, r, data); err != nil {
			return err
		}
	}
	if st.Torn {
		if err := m.data.Install(&st, here, r.suffix()); err != nil {
			return err
		}
	}
	next := st
	next.Initialised, next.Blank, next.Stock, next.System = st.Epoch == 0, "", false, r.System
	next.Torn, next.Spare, next.Spared, next.Rewound = false, "", 0, ""
	// The server starts as a standby and may skip archiving the copy's WAL. The mark requeues that
	// WAL.
	mark := archiving.Mark{System: r.System, Timeline: r.Timeline}
	if ancestors := wal.ReadBranches(data, r.Timeline); len(ancestors) > 0 {
		mark.Unarchived = uint64(ancestors[len(ancestors)-1].End)
	}
	err = cmp.Or(control.ForbidWrites(data), fsutil.RemoveFiles(m.cfg.Dir, archiving.GapName),
		fsutil.SaveRecord(m.cfg.Dir, archiving.MarkName, mark))
	if err == nil {
		err = m.data.ReplaceState(&st, next)
	}
	if err != nil {
		return err
	}
	m.condition.SetDiverged("")
	r.Active = true
	return fsutil.SaveRecord(m.cfg.Dir, restoreRecordName, r)
}

// preserveOldData moves the node's database aside, unless it is the placeholder.
func (m *Manager) preserveOldData(ctx context.Context, st *datadir.State, r *restoreRecord, data string) error {
	if interrupted := st.Torn && r.Aside != "" && st.Spare == r.Aside; !interrupted {
		if dir := r.volumes().Spare(r.Aside).Data(); strings.HasPrefix(r.Aside, datadir.AsidePrefix) && fsutil.Exists(dir) {
			r.Preserved = dir // a start of the server has finished an interrupted move
		}
		blank := st.HasNothingToPreserve(data)
		if r.Aside, r.Vacated = datadir.NewSuffix(datadir.AsidePrefix), false; blank {
			r.Aside = datadir.NewSuffix(datadir.CopyPrefix)
		}
		// The WAL does not contain ALTER SYSTEM, so the node's current file is better than the
		// backup's.
		copied := r.volumes().Spare(r.suffix()).Data()
		text, err := os.ReadFile(filepath.Join(data, conf.AutoName))
		if err != nil || blank {
			text, _ = os.ReadFile(filepath.Join(copied, SavedAutoName)) // a backup need not have one
		}
		if !r.HasSettings {
			if err := atomicfile.Write(filepath.Join(copied, conf.AutoName), text, 0o600); err != nil {
				return err
			}
		}
		if err := fsutil.SaveRecord(m.cfg.Dir, restoreRecordName, r); err != nil {
			return err
		}
	}
	old, err := m.data.Vacate(ctx, st, data, r.Aside)
	if err != nil {
		return err
	}
	// Remove succeeds only if there was nothing to preserve.
	if dir := old.Spare(r.Aside).Data(); strings.HasPrefix(r.Aside, datadir.CopyPrefix) {
		err = m.data.RemoveTemporary(data)
	} else if os.Remove(dir) != nil {
		r.Preserved = dir
		for _, name := range datadir.InitdbFiles { // so that an operator can start the preserved data
			_ = fsutil.CopyFile(filepath.Join(data, name), filepath.Join(dir, name))
		}
	}
	r.Vacated = true
	return cmp.Or(err, fsutil.RemoveFiles(r.volumes().Spare(r.suffix()).Data(), SavedAutoName),
		fsutil.SaveRecord(m.cfg.Dir, restoreRecordName, r))
}

// sideCopySettings go into postgresql.auto.conf of a copy that is restored beside the database, so
// that they override any configuration file that the copy is started with.
var sideCopySettings = []conf.Setting{
	conf.Set("archive_mode", "off"), conf.Set("archive_command", "false"), conf.Set("max_logical_replication_workers", "0"),
	conf.Set("synchronous_standby_names", ""),
}

func checkEmpty(dir string) error {
	if names, err := os.ReadDir(dir); len(names) > 0 || fsutil.Ignore(err, fs.ErrNotExist) != nil {
		return cmp.Or(err, fmt.Errorf("%w: %s is not empty", model.ErrInvalid, dir))
	}
	return nil
}

// restoreInto restores a side copy that an operator can start. It removes the copy if it fails.
func (c *RestoredCopy) restoreInto(ctx context.Context) (point model.RestorePoint, err error) {
	j := c.Job
	dirs := c.volumesIn(j.Dir, len(c.Base.Tablespaces) > 0) // which cannot be inside the data directory
	defer func() {
		for _, name := range fsutil.Entries(j.Dir) {
			if err != nil {
				_ = os.RemoveAll(filepath.Join(j.Dir, name)) // the first error matters more
			}
		}
	}()
	if err := c.Download(ctx, dirs); err != nil {
		return point, err
	}
	if point, err = c.finishRecovery(ctx, 0); err != nil {
		return point, err
	}
	if err := c.writeSideConfig(ctx); err != nil {
		return point, err
	}
	j.Notef("start the restored database with `%s -D %s start`, and connect with `psql -h %[2]s -U %s postgres`",
		subprocess.SiblingOf(c.program, "pg_ctl"), dirs.Data(), j.manager.dialer.User())
	return point, nil
}

// writeSideConfig lets the copy start beside the running database, for its owner only.
func (c *RestoredCopy) writeSideConfig(ctx context.Context) error {
	data := c.dirs.Data()
	values, _, err := binaries.RecordedSettings(ctx, c.program, data)
	for _, name := range datadir.InitdbFiles {
		path := filepath.Join(data, name)
		err = errors.Join(err, fsutil.Ignore(atomicfile.Rename(path, path+".original"), fs.ErrNotExist))
	}
	return errors.Join(err,
		fsutil.EnsureFile(filepath.Join(data, "postgresql.conf"), conf.Append(conf.Append(nil, limitSettings(values)...),
			conf.Set("listen_addresses", ""), conf.Set("unix_socket_directories", data),
			conf.Set("unix_socket_permissions", "0700"), conf.Set("max_replication_slots", "100"))),
		fsutil.EnsureFile(filepath.Join(data, "pg_hba.conf"), []byte("local all all trust\n")),
		fsutil.EnsureFile(filepath.Join(data, "pg_ident.conf"), nil),
		fsutil.EnsureFile(filepath.Join(data, conf.AutoName), conf.Append(nil, sideCopySettings...)))
}
