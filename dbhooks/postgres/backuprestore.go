package postgres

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

	"ferryman"
	"ferryman/dbhooks"
	"ferryman/internal/atomicfile"
)

// A restore ends its recovery in a scratch server, before the cluster stops serving. What remains
// for ActivateRestore is to rename directories.

// restoreRecordName is the file in Config.Dir that describes a complete copy.
const restoreRecordName = "ferryman-restore.json"

type restoreRecord struct {
	ID     uint64                 `json:"id"`
	Target ferryman.RestoreTarget `json:"target,omitzero"`
	// Epoch is the cluster's epoch when the copy was made, and Timeline the one that the copy
	// began.
	Epoch    uint64 `json:"epoch"`
	Timeline uint32 `json:"timeline"`
	System   string `json:"system"`
	// Volumes are the copy's final directories, each a link and a path.
	Volumes [][2]string `json:"volumes"`
	// Aside is the suffix for the old data, once activation has begun. Preserved is their path.
	Aside     string `json:"aside,omitempty"`
	Preserved string `json:"preserved,omitempty"`
	Vacated   bool   `json:"vacated,omitempty"`
	Active    bool   `json:"active,omitempty"`
}

// spareTimelines is how many timeline numbers a copy leaves for the failovers that the cluster may
// have while the copy is being made. The archive cannot hold two timelines with one number.
const spareTimelines = 8

// RestoreBackup implements dbhooks.BackupEngine.
func (e *Engine) RestoreBackup(ctx context.Context, job dbhooks.BackupJob) (point ferryman.RestorePoint, err error) {
	err = e.runJob(ctx, job, func(ctx context.Context, j *backupJob) (err error) {
		if j.Dir != "" {
			point, err = j.restoreInto(ctx)
		} else {
			point, err = j.restoreBeside(ctx)
		}
		return err
	})
	return point, err
}

func (j *backupJob) planCopy(ctx context.Context) (*restoredCopy, error) {
	listed, err := j.readCatalog(ctx)
	if err != nil {
		return nil, err
	}
	plan, err := listed.plan(j.Target, j.Reach)
	if err != nil {
		return nil, err
	}
	return j.newCopy(ctx, plan)
}

func (j *backupJob) restoreBeside(ctx context.Context) (point ferryman.RestorePoint, err error) {
	e := j.engine
	if err := e.DiscardRestore(ctx, j.BackupJob); err != nil {
		return point, err
	}
	c, err := j.planCopy(ctx)
	if err != nil {
		return point, err
	}
	if major := e.major(); major != "" && major != c.plan.database.Version {
		return point, fmt.Errorf("%w: backup %s is of PostgreSQL %s, but this node runs version %s; restore it "+
			"with --into, or into a new cluster of that version", ferryman.ErrInvalid, c.base.Label,
			c.plan.database.Version, major)
	}
	here, err := c.finalVolumes()
	if err != nil {
		return point, err
	}
	defer func() {
		if err != nil {
			err = errors.Join(fmt.Errorf("backup %s: %w", c.base.Label, err),
				e.removeCopies(context.WithoutCancel(ctx), j.data, restoreSuffix))
		}
	}()
	if err := c.download(ctx, here.spare(restoreSuffix)); err != nil {
		return point, err
	}
	taken, err := c.takenTimeline(ctx)
	if err != nil {
		return point, err
	}
	// With archive_mode on and no command, the new timeline's WAL waits for the cluster's archiver.
	if point, err = c.finishRecovery(ctx, taken, setting{"archive_mode", "on"}); err != nil {
		return point, err
	}
	c.dirs.inheritGroup(here.data())
	record := restoreRecord{ID: j.Restore, Target: j.Target, Epoch: j.Epoch, Timeline: taken + 1,
		System: c.plan.database.System()}
	for _, v := range here {
		if v.link == "" || exists(filepath.Join(c.dirs.data(), v.link)) { // recovery may drop a tablespace
			record.Volumes = append(record.Volumes, [2]string{v.link, v.dir})
		}
	}
	return point, saveRecord(e.cfg.Dir, restoreRecordName, record)
}

// takenTimeline returns the highest timeline number that the copy must not use.
func (c *restoredCopy) takenTimeline(ctx context.Context) (uint32, error) {
	archived, err := c.tool.Archive(c.plan.database).Histories(ctx)
	taken := slices.Max(append(archived, c.timeline()))
	if c.Epoch > 0 {
		taken = slices.Max(append(historyFiles(c.data), taken, c.engine.clusterTimeline(c.data))) + spareTimelines
	}
	return taken, err
}

// finishRecovery recovers the copy to its target, begins the timeline after taken, and shuts the
// server down. PostgreSQL fails instead of promoting if it does not reach the target.
func (c *restoredCopy) finishRecovery(ctx context.Context, taken uint32, settings ...setting) (ferryman.RestorePoint, error) {
	var none ferryman.RestorePoint
	kept, err := c.keptSettings(ctx)
	if err = cmp.Or(err, reserveTimelines(c.dirs.data(), taken)); err != nil {
		return none, err
	}
	// Without hot standby, replay does not depend on limits such as max_connections.
	s, err := c.replay(slices.Concat(kept, settings,
		[]setting{{"hot_standby", "off"}, {"recovery_target_action", "promote"}})...)
	if err != nil {
		return none, err
	}
	defer s.stop()
	session, err := s.session(ctx)
	if err != nil {
		return none, err
	}
	defer session.Close()
	point, err := c.reached(ctx, session)
	if err == nil && c.Dir == "" {
		err = c.admitAgent(ctx, s, session)
	}
	if isClone := c.Dir != "" || c.Epoch == 0 && !c.TakeOver; err == nil && isClone {
		err = c.detachSubscriptions(ctx, session)
	}
	if err == nil {
		err = s.shutDown(ctx)
	}
	return point, err
}

// detachSubscriptions keeps a copy from using the publishers' slots, which belong to its source: an
// enabled subscription would consume them, and DROP SUBSCRIPTION would drop them. It updates the
// shared catalog, because ALTER SUBSCRIPTION needs a session in each database.
func (c *restoredCopy) detachSubscriptions(ctx context.Context, session *client) error {
	var detached []string
	err := session.ask(ctx, `with changed as (
		update pg_subscription set subenabled = false, subslotname = null
		where subslotname is not null returning subname)
	select coalesce(json_agg(subname order by subname), '[]') from changed`, &detached)
	if err != nil {
		return fmt.Errorf("cannot disable the subscriptions of the restored database: %w", err)
	}
	if len(detached) > 0 {
		c.Notef("disabled the subscriptions of the copy (%s), because the source cluster uses their "+
			"replication slots; to resume one, set its slot_name and enable it with ALTER SUBSCRIPTION",
			strings.Join(detached, ", "))
	}
	return nil
}

// keptSettings returns the settings that the scratch server records in pg_control and the WAL. They
// are those of this node's next start, which would otherwise have to raise its own.
func (c *restoredCopy) keptSettings(ctx context.Context) ([]setting, error) {
	values, tracks, err := recordedSettings(ctx, c.program, c.dirs.data())
	if err != nil {
		return nil, fmt.Errorf("%w: %w", dbhooks.ErrDamagedBackup, err)
	}
	// Invalid parameters are reported when the node is configured.
	if next, _ := c.engine.nextLimits(ctx, c.Home, c.Parameters); next != nil {
		prepared := slices.Index(limits, "max_prepared_transactions") // replay needs these
		next[prepared] = max(next[prepared], values[prepared])
		values = next
	}
	const name = "track_commit_timestamp" // turning it off deletes the recorded times
	own, _ := c.engine.effective(ctx, c.Home, c.Parameters, name)
	return append(limitSettings(values), setting{name, fmt.Sprint(tracks || own == "on")}), nil
}

// admitAgent gives the agent's role its current password, which may be newer than the target.
func (c *restoredCopy) admitAgent(ctx context.Context, s *scratchServer, session *client) error {
	role := c.engine.user()
	if s.role != role {
		if err := session.ask(ctx, "create role "+quoted(role), nil); err != nil && !hasCode(err, duplicateObject) {
			return fmt.Errorf("cannot create role %s in the restored database: %w", role, err)
		}
	}
	// The restored role or database may log statements, and errors quote the server's log.
	if err := session.ask(ctx, "set log_min_messages = fatal", nil); err != nil {
		return err
	}
	alter := "alter role " + quoted(role) + " superuser login replication"
	if password := c.engine.cfg.CurrentPassword(); password != "" {
		alter += " valid until 'infinity' password " + quote(password)
	}
	if err := session.ask(ctx, alter, nil); err != nil {
		return fmt.Errorf("cannot update role %s in the restored database: %w", role, err)
	}
	return nil
}

// DiscardRestore implements dbhooks.BackupEngine.
func (e *Engine) DiscardRestore(ctx context.Context, _ dbhooks.BackupJob) error {
	data, err := e.pgdata()
	if err != nil {
		return err
	}
	// The record goes first, so that a partly removed copy is never activated.
	if err := removeFiles(e.cfg.Dir, restoreRecordName); err != nil {
		return err
	}
	return errors.Join(e.removeCopies(ctx, data, restoreSuffix), e.removeCopies(ctx, data, verifySuffix))
}

// ActivateRestore implements dbhooks.BackupEngine.
func (e *Engine) ActivateRestore(ctx context.Context, job dbhooks.BackupJob) (setAside string, err error) {
	data, err := e.pgdata()
	if err != nil {
		return "", err
	}
	r := loadRecord[restoreRecord](e.cfg.Dir, restoreRecordName)
	if r.ID != job.Restore || len(r.Volumes) == 0 {
		return "", fmt.Errorf("%w: the data directory that was restored from the backup is not on this node", ferryman.ErrInvalid)
	}
	if !r.Active {
		if r, err = e.refreshCopy(ctx, job, r, data); err == nil {
			err = e.activate(ctx, &r, data)
		}
		if err != nil {
			return "", err
		}
	}
	if job.TakeOver {
		o, err := e.readOwner(ctx, job.Repository)
		if err != nil {
			return "", err
		}
		if err := e.claim(ctx, job.Repository, o); err != nil {
			return "", err
		}
	}
	return r.Preserved, e.removeCopies(ctx, data, restoreSuffix)
}

func (r restoreRecord) volumes() (here volumes) {
	for _, v := range r.Volumes {
		here = append(here, volume{v[0], v[1]})
	}
	return here
}

// refreshCopy restores the copy again if the cluster may have used its timeline number, or if a
// start of the server has cleared away an interrupted activation.
func (e *Engine) refreshCopy(ctx context.Context, job dbhooks.BackupJob, r restoreRecord, data string) (restoreRecord, error) {
	st, err := e.load()
	if err != nil {
		return r, err
	}
	copied := r.volumes().spare(restoreSuffix).data()
	moving := st.Torn && st.Spare == restoreSuffix || r.Vacated && !st.Torn && e.system(st) == r.System
	collides := r.Aside == "" && r.Epoch > 0 &&
		(job.Epoch > r.Epoch+spareTimelines || slices.Max(append(historyFiles(data), 0)) >= r.Timeline)
	if !collides && (moving || hasVersionFile(copied)) {
		return r, nil
	}
	job.Notef("restored the backup a second time, because the data directory from the first restore was " +
		"no longer usable")
	job.Target, job.Reach = r.Target, ferryman.Place{}
	if _, err := e.RestoreBackup(ctx, job); err != nil {
		return r, errors.Join(err, saveRecord(e.cfg.Dir, restoreRecordName, restoreRecord{
			ID: r.ID, Target: r.Target, Volumes: r.Volumes, Preserved: r.Preserved})) // for the next attempt
	}
	next := loadRecord[restoreRecord](e.cfg.Dir, restoreRecordName)
	next.Preserved = r.Preserved
	return next, nil
}

// activate swaps the directories. The record lets it continue after an interruption.
func (e *Engine) activate(ctx context.Context, r *restoreRecord, data string) error {
	e.operating.RLock()
	defer e.operating.RUnlock()
	if err := e.stopGate(ctx); err != nil {
		return err
	}
	unlock, err := e.lockData()
	if err != nil {
		return err
	}
	defer unlock()
	st, err := e.load()
	if err != nil {
		return err
	}
	here := r.volumes()
	// A start after an interruption puts a placeholder into the vacated directory.
	if !r.Vacated || !st.Torn && e.system(st) != r.System {
		if err := e.preserveOldData(ctx, &st, r, data); err != nil {
			return err
		}
	}
	if st.Torn {
		if err := e.install(&st, here, restoreSuffix); err != nil {
			return err
		}
	}
	next := st
	next.Initialised, next.Blank, next.Stock, next.System = st.Epoch == 0, "", false, r.System
	next.Torn, next.Spare, next.Spared, next.Rewound = false, "", 0, ""
	err = cmp.Or(e.forbidWrites(data), removeFiles(e.cfg.Dir, archiveMarkName, archiveGapName))
	if err == nil {
		err = e.replace(&st, next)
	}
	if err != nil {
		return err
	}
	e.setDiverged("")
	r.Active = true
	return saveRecord(e.cfg.Dir, restoreRecordName, r)
}

// preserveOldData moves the node's database aside, unless it is the placeholder.
func (e *Engine) preserveOldData(ctx context.Context, st *state, r *restoreRecord, data string) error {
	if interrupted := st.Torn && r.Aside != "" && st.Spare == r.Aside; !interrupted {
		if dir := r.volumes().spare(r.Aside).data(); strings.HasPrefix(r.Aside, asidePrefix) && exists(dir) {
			r.Preserved = dir // a start of the server has finished an interrupted move
		}
		c, unreadable := readControl(data)
		blank := unreadable == nil && c.system == st.Blank
		if r.Aside, r.Vacated = stamped(asidePrefix), false; blank {
			r.Aside = stamped(copyPrefix)
		}
		// The WAL does not contain ALTER SYSTEM, so the node's current file is better than the
		// backup's.
		copied := r.volumes().spare(restoreSuffix).data()
		text, err := os.ReadFile(filepath.Join(data, autoName))
		if err != nil || blank {
			text, _ = os.ReadFile(filepath.Join(copied, savedAutoName)) // a backup need not have one
		}
		if err := atomicfile.Write(filepath.Join(copied, autoName), text, 0o600); err != nil {
			return err
		}
		if err := saveRecord(e.cfg.Dir, restoreRecordName, r); err != nil {
			return err
		}
	}
	old, err := e.vacate(ctx, st, data, r.Aside)
	if err != nil {
		return err
	}
	// Remove succeeds only if there was nothing to preserve.
	if dir := old.spare(r.Aside).data(); strings.HasPrefix(r.Aside, copyPrefix) {
		err = e.sweep(data)
	} else if os.Remove(dir) != nil {
		r.Preserved = dir
		for _, name := range stock { // so that an operator can start the preserved data
			_ = copyFile(filepath.Join(data, name), filepath.Join(dir, name))
		}
	}
	r.Vacated = true
	return cmp.Or(err, removeFiles(r.volumes().spare(restoreSuffix).data(), savedAutoName),
		saveRecord(e.cfg.Dir, restoreRecordName, r))
}

// sideCopySettings are in a side copy's postgresql.auto.conf, which overrides any other file that
// it may be started with.
var sideCopySettings = []setting{
	{"archive_mode", "off"}, {"archive_command", "false"}, {"max_logical_replication_workers", "0"},
	{"synchronous_standby_names", ""},
}

// restoreInto restores a side copy that an operator can start.
func (j *backupJob) restoreInto(ctx context.Context) (point ferryman.RestorePoint, err error) {
	if names, err := os.ReadDir(j.Dir); len(names) > 0 || ignore(err, fs.ErrNotExist) != nil {
		return point, cmp.Or(err, fmt.Errorf("%w: %s is not empty", ferryman.ErrInvalid, j.Dir))
	}
	c, err := j.planCopy(ctx)
	if err != nil {
		return point, err
	}
	dirs := volumes{{dir: j.Dir}}
	for _, t := range c.base.Tablespaces { // which cannot be inside the data directory
		dirs[0].dir = filepath.Join(j.Dir, "data")
		dirs = append(dirs, volume{filepath.Join(tablespaceLinks, t.OID.String()), filepath.Join(j.Dir, "tablespace-"+t.OID.String())})
	}
	defer func() {
		for _, name := range entries(j.Dir) {
			if err != nil {
				_ = os.RemoveAll(filepath.Join(j.Dir, name)) // the first error matters more
			}
		}
	}()
	if err := c.download(ctx, dirs); err != nil {
		return point, err
	}
	if point, err = c.finishRecovery(ctx, 0); err != nil {
		return point, err
	}
	if err := c.writeSideConfig(ctx); err != nil {
		return point, err
	}
	j.Notef("start the restored database with `%s -D %s start`, and connect with `psql -h %[2]s -U %s postgres`",
		siblingOf(c.program, "pg_ctl"), dirs.data(), j.engine.user())
	return point, nil
}

// writeSideConfig lets the copy start beside the running database, for its owner only.
func (c *restoredCopy) writeSideConfig(ctx context.Context) error {
	data := c.dirs.data()
	values, _, err := recordedSettings(ctx, c.program, data)
	lines := func(settings []setting) (text []byte) {
		for _, s := range settings {
			text = fmt.Appendln(text, s)
		}
		return text
	}
	for _, name := range stock {
		path := filepath.Join(data, name)
		err = errors.Join(err, ignore(os.Rename(path, path+".original"), fs.ErrNotExist))
	}
	return errors.Join(err,
		keepFile(filepath.Join(data, "postgresql.conf"), lines(append(limitSettings(values),
			setting{"listen_addresses", ""}, setting{"unix_socket_directories", data},
			setting{"unix_socket_permissions", "0700"}, setting{"max_replication_slots", "100"}))),
		keepFile(filepath.Join(data, "pg_hba.conf"), []byte("local all all trust\n")),
		keepFile(filepath.Join(data, "pg_ident.conf"), nil),
		keepFile(filepath.Join(data, autoName), lines(sideCopySettings)))
}
