package major

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"ferryman/dbhooks"
	"ferryman/dbhooks/postgres/internal/binaries"
	"ferryman/dbhooks/postgres/internal/conf"
	"ferryman/dbhooks/postgres/internal/control"
	"ferryman/dbhooks/postgres/internal/datadir"
	"ferryman/dbhooks/postgres/internal/fsutil"
	"ferryman/dbhooks/postgres/internal/postmaster"
	"ferryman/dbhooks/postgres/internal/private"
	"ferryman/dbhooks/postgres/internal/replslot"
	"ferryman/dbhooks/postgres/internal/report"
	"ferryman/dbhooks/postgres/internal/reserve"
	"ferryman/dbhooks/postgres/internal/session"
	"ferryman/dbhooks/postgres/internal/wal"
	"ferryman/internal/host/atomicfile"
	"ferryman/model"
)

// activate replaces the old data with the converted data, after the commit. The primary then does
// the work that must precede the first write.
func (j *job) activate(ctx context.Context) error {
	runs := strconv.Itoa(j.record.To.Major)
	if j.require(datadir.UpgradeNone) == nil && j.data.Major() == runs {
		return nil
	}
	err := j.require(datadir.UpgradeLinked, datadir.UpgradeVacating, datadir.UpgradeInstalling, datadir.UpgradeInstalled)
	if err == nil {
		j.programs.SetServer(j.record.To.Program) // swap may need its pg_controldata
		err = j.swap()
	}
	if err != nil {
		return err
	}
	hasWork := j.record.To.Major < carriesStatisticsTo || len(j.record.Slots) > 0 || j.Args.Major.Reserve
	if j.Args.Major.Primary && hasWork && control.RanAsPrimary(j.path) {
		if err := private.With(ctx, j.record.To, j.path, j.record.Role, func(s *private.Server) error {
			return j.precedeClients(ctx, s)
		}); err != nil {
			return err
		}
	}
	j.record.Runs = runs
	return j.enter(datadir.UpgradeNone)
}

// swap moves the old files out and the new ones in, from whichever stage it had reached.
func (j *job) swap() (err error) {
	u := &j.record
	if u.Stage == datadir.UpgradeLinked {
		if err := j.carryAutoConfig(); err != nil {
			return err
		}
		if err := j.enter(datadir.UpgradeVacating); err != nil {
			return err
		}
	}
	if u.Stage == datadir.UpgradeVacating {
		// The old data share their tables with the new ones, and would corrupt them.
		path := filepath.Join(j.path, "global", "pg_control")
		if err := fsutil.Ignore(atomicfile.Rename(path, path+".old"), fs.ErrNotExist); err != nil {
			return err
		}
		if err := u.Here.MoveTo(u.Old); err != nil {
			return err
		}
		if err := j.enter(datadir.UpgradeInstalling); err != nil {
			return err
		}
	}
	if u.Stage != datadir.UpgradeInstalling {
		return nil
	}
	u.New.InheritGroup(j.path)
	inheritGroupAccess(u.New, j.path)
	if err := u.New.MoveTo(u.Here); err != nil {
		return err
	}
	if err := errors.Join(j.returnForeignFiles(), j.recordSystem()); err != nil {
		return err
	}
	return j.enter(datadir.UpgradeInstalled)
}

// inheritGroupAccess lets the group read the new files if it may read data, as a backup user may
// need.
func inheritGroupAccess(vs datadir.Volumes, data string) {
	if info, err := os.Stat(data); err != nil || info.Mode()&0o040 == 0 {
		return
	}
	_ = walk(vs.Data(), "", func(name string, info fs.FileInfo) error { // the server does not depend on it
		return os.Chmod(filepath.Join(vs.Data(), name), info.Mode()|(info.Mode()&0o500)>>3)
	})
}

// carryAutoConfig copies postgresql.auto.conf to the new data. If a reserve node needs wal_level
// logical, it sets that there too, so that nodes which are cloned later inherit it.
func (j *job) carryAutoConfig() error {
	text, err := os.ReadFile(filepath.Join(j.path, conf.AutoName))
	if err = fsutil.Ignore(err, fs.ErrNotExist); err != nil {
		return err
	}
	data := j.record.New.Data()
	// The next start would remove these, and the reserve would take that for an ALTER SYSTEM.
	text = conf.Without(text, slices.Collect(maps.Keys(j.Args.Parameters)))
	if err := atomicfile.Write(filepath.Join(data, conf.AutoName), text, 0o600); err != nil || !j.record.Logical {
		return err
	}
	return conf.EditAuto(data, []string{"wal_level"}, conf.Set("wal_level", "logical"))
}

// oldVersionsFiles describe the old data, so they must not move to the new data directory even if
// it has no such file.
var oldVersionsFiles = []string{
	wal.NamesFile, "postmaster.opts", "postmaster.pid", control.StandbySignal, control.RecoverySignal, "promote",
	control.BackupLabelName, control.BackupLabelName + ".old", "tablespace_map", "tablespace_map.old", "backup_manifest",
}

// returnForeignFiles moves back what an operator or an extension has put in the data directory,
// since the old directory will be removed.
func (j *job) returnForeignFiles() error {
	old := j.record.Old.Data()
	for _, name := range fsutil.Entries(old) {
		if slices.Contains(oldVersionsFiles, name) || fsutil.HasAny(j.path, name) {
			continue
		}
		if err := os.Rename(filepath.Join(old, name), filepath.Join(j.path, name)); err != nil {
			return err
		}
	}
	return atomicfile.SyncDir(j.path)
}

// recordSystem makes the new system identifier that of the cluster.
func (j *job) recordSystem() error {
	ctl, err := control.Read(j.path)
	if err != nil {
		return err
	}
	st, err := j.data.LoadState()
	if err != nil {
		return err
	}
	next := st
	next.System, next.Spared, next.Rewound = ctl.System, 0, ""
	return j.data.ReplaceState(&st, next)
}

// precedeClients runs before clients are admitted. It creates the logical slots, and gathers the
// statistics without which the first queries could be very slow.
func (j *job) precedeClients(ctx context.Context, s *private.Server) error {
	if err := analyzeCoarsely(ctx, s, j.record.To.Major); err != nil {
		return err
	}
	var failover string // setting it later would need the consumer to disconnect
	if cluster, _ := dbhooks.ReadClusterInfo(j.cfg.Dir); cluster.ProtectSlots && j.record.To.Major >= replslot.SyncSince {
		failover = ", failover => true"
	}
	for _, slot := range j.record.Slots { // pg_upgrade carries them from PostgreSQL 17 on
		name := session.Literal(slot.Name)
		err := s.Query(ctx, slot.Database, fmt.Sprintf(`select pg_create_logical_replication_slot(%s, %s, false, %t%s)
			where not exists (select from pg_replication_slots where slot_name = %[1]s)`,
			name, session.Literal(slot.Plugin), slot.TwoPhase, failover), nil)
		if session.ServerError(err) != nil { // it would fail again, and there is no way back
			report.Note(ctx, "could not create logical replication slot %s, so its consumer needs a new snapshot: %v", slot.Name, err)
		} else if err != nil {
			return fmt.Errorf("cannot create logical replication slot %s: %w", slot.Name, err)
		}
	}
	if j.Args.Major.Reserve {
		return reserve.Publish(ctx, s, j.record.To.Major)
	}
	return nil
}

// clean removes the old version's files. Its tables live on in the new version's directories.
func (j *job) clean(ctx context.Context) error {
	if err := j.data.CheckNotHeld(); err != nil {
		return err
	}
	return j.removeSpares(ctx)
}

// reset moves aside data of another major version than the cluster's, so that a clone follows.
func (j *job) reset(ctx context.Context) error {
	goal := model.Goal{Target: j.Args.Target()}
	if j.Args.Release != nil {
		goal.Release = *j.Args.Release
	}
	runs := strconv.Itoa(goal.Major())
	program, err := binaries.InRelease(j.Args.Home, runs)
	if err == nil && j.record.Stage == datadir.UpgradeReserve { // it has only copies of the primary's rows
		err = datadir.MarkExpendable(j.path)
	}
	if err == nil {
		err = j.settleFiles(ctx)
	}
	if err == nil && j.isKeptElsewhere() {
		err = datadir.MarkExpendable(j.path)
	}
	if err == nil {
		j.result.SetAside, err = j.setAside(ctx)
	}
	if err == nil { // an older version would reject the settings for slot synchronization
		err = fsutil.EnsureFile(filepath.Join(j.cfg.Dir, conf.SlotSettingsName), nil)
	}
	if err != nil {
		return err
	}
	j.programs.SetServer(program)
	j.condition.SetDiverged("")
	j.record = datadir.Upgrade{ID: j.Args.Major.Upgrade, Runs: runs}
	return j.enter(datadir.UpgradeNone)
}

// isKeptElsewhere reports whether the stopped data are those of a replica, and another node
// preserves all of their WAL. A former primary that has not been rewound can have its own writes.
func (j *job) isKeptElsewhere() bool {
	own, err := j.data.Inspect(j.path)
	kept := j.Args.Major.Kept
	return err == nil && fsutil.HasAny(j.path, control.StandbySignal) && own.IsWithin(kept.History, kept.Position)
}

// settleFiles leaves one whole database in the data directory, and no other files of the upgrade.
func (j *job) settleFiles(ctx context.Context) (err error) {
	if err := postmaster.StopOrKill(ctx, j.path); err != nil {
		return err
	}
	switch j.record.Stage {
	case datadir.UpgradeLinking, datadir.UpgradeLinked:
		err = j.restoreControlFile(ctx)
	case datadir.UpgradeVacating, datadir.UpgradeInstalling:
		err = j.swap()
	}
	if err != nil {
		return err
	}
	if err := errors.Join(j.discardConversion(ctx), j.reserve.Forget()); err != nil {
		return err
	}
	return j.enter(datadir.UpgradeHalted)
}

// setAside empties the data directory. If that held a real database, it returns the path at which
// the database was preserved.
func (j *job) setAside(ctx context.Context) (aside string, err error) {
	st, err := j.data.LoadState()
	if err != nil {
		return "", err
	}
	if st.Torn { // an earlier attempt was interrupted
		return "", j.data.ClearTorn(ctx, &st, j.path)
	}
	if !fsutil.HasAny(j.path, "global", "base") {
		return "", nil
	}
	suffix := datadir.NewSuffix(datadir.AsidePrefix)
	if st.IsPlaceholder(j.path) {
		suffix = datadir.NewSuffix(datadir.CopyPrefix)
	}
	here, err := j.data.Vacate(ctx, &st, j.path, suffix)
	if err != nil {
		return "", err
	}
	if strings.HasPrefix(suffix, datadir.AsidePrefix) {
		aside = here.Spare(suffix).Data()
		for _, name := range datadir.InitdbFiles { // so that an operator can start the preserved data
			_ = fsutil.CopyFile(filepath.Join(j.path, name), filepath.Join(aside, name))
		}
	}
	next := st
	next.Torn, next.Spare, next.Rewound, next.System, next.Spared, next.Initialised = false, "", "", "", 0, false
	return aside, j.data.ReplaceState(&st, next)
}
