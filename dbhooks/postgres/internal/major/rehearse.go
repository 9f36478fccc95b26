package major

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"

	"ferryman/dbhooks"
	"ferryman/dbhooks/internal/files"
	"ferryman/dbhooks/postgres/internal/binaries"
	"ferryman/dbhooks/postgres/internal/datadir"
	"ferryman/dbhooks/postgres/internal/postmaster"
	"ferryman/dbhooks/postgres/internal/serverconf"
	"ferryman/dbhooks/postgres/internal/subprocess"
	"ferryman/dbhooks/postgres/internal/wal"
	"ferryman/model"
)

// trial is one run of the checks.
type trial struct {
	*job
	survey
	plan  datadir.Upgrade
	found model.MajorFindings
}

func (t *trial) block(format string, args ...any) {
	t.found.Blockers = append(t.found.Blockers, fmt.Sprintf(format, args...))
}

// rehearse finds out what would prevent the upgrade on this node. It leaves nothing behind.
func (j *job) rehearse(ctx context.Context) error {
	_, err := j.check(ctx)
	return err
}

func (j *job) check(ctx context.Context) (t *trial, err error) {
	if err := j.data.CheckNotHeld(); err != nil {
		return nil, err
	}
	if err := j.removeSpares(ctx); err != nil {
		return nil, err
	}
	defer func() { err = errors.Join(err, j.removeSpares(context.WithoutCancel(ctx))) }()
	t = &trial{job: j}
	if t.survey, err = j.takeSurvey(ctx); err != nil {
		return nil, err
	}
	if t.Standby == j.Args.Major.Primary {
		return nil, errors.New("the node's role has changed")
	}
	cluster, err := dbhooks.ReadClusterInfo(j.cfg.Dir)
	if err != nil {
		return nil, err
	}
	checkData := t.checkVolumes
	switch {
	case !t.Standby:
		t.found = t.judge(j.Args.Major.Version, cluster.Members)
		if t.found.Size = t.size(); cluster.Backups == nil {
			t.found.Risks = append(t.found.Risks, t.ownArchiveRisks()...)
		}
	case j.Args.Standby && cluster.Standby != nil:
		checkData = func(ctx context.Context) error { return t.checkSource(ctx, *cluster.Standby) }
	case cluster.Settings.ApplyDelay > 0:
		t.found.Notices = []string{"the delayed replica catches up for the upgrade, and is delayed again afterwards"}
	}
	j.result.Major = &t.found
	t.checkBackupTool(ctx, cluster)
	known := len(t.found.Blockers)
	// Each of these needs the ones before it.
	for _, step := range []func(context.Context) error{t.findPrograms, checkData, t.checkSettings, t.checkServer} {
		if err := step(ctx); err != nil || len(t.found.Blockers) > known {
			return t, err
		}
	}
	if t.Standby {
		return t, nil
	}
	if err := j.reserve.Forecast(ctx, j.Args, t.plan.To.Settings, &t.found); err != nil {
		return t, err
	}
	if t.plan.Logical && t.found.NoReserve == "" {
		t.found.Notices = append(t.found.Notices, "the reserve needs wal_level logical; after its release, "+lowerWALLevel)
	}
	if err := t.upgradeSchema(ctx); err != nil {
		return t, err
	}
	return t, t.checkSearchPath(ctx)
}

func (t *trial) findPrograms(ctx context.Context) (err error) {
	t.plan = datadir.Upgrade{ID: t.Args.Major.Upgrade, Runs: t.record.Runs, Role: t.Role}
	from, to := &t.plan.From, &t.plan.To
	from.Major, from.Settings, to.Major = t.Major, t.running, t.Args.Major.Version
	if from.Program, err = t.programs.Tool("postgres"); err != nil {
		return err
	}
	if to.Program, err = binaries.InRelease(t.Args.Home, strconv.Itoa(to.Major)); err != nil {
		t.block("%v; correct the release of version %s", err, t.Args.Version)
		return nil
	}
	for side, names := range map[*datadir.UpgradeSide][]string{
		from: {"postgres", "initdb", "pg_ctl", "pg_controldata", "pg_resetwal", "pg_dumpall", "psql"},
		to:   {"postgres", "initdb", "pg_ctl", "pg_controldata", "pg_upgrade", "pg_dump", "pg_restore", "vacuumdb", "pg_basebackup"},
	} {
		for _, name := range names {
			banner, err := subprocess.Run(ctx, tool(*side, name), nil, "--version")
			if m := subprocess.ProgramMajor.FindStringSubmatch(banner); err != nil || m == nil || m[1] != strconv.Itoa(side.Major) {
				t.block("%s is not a working program of PostgreSQL %d (%s%v); install that version's server and client "+
					"programs", tool(*side, name), side.Major, banner, errorText(err))
				break
			}
		}
	}
	if to.Major <= from.Major && !t.Args.Standby {
		t.block("the server already runs PostgreSQL %d; correct the desired state", from.Major)
	}
	slices.Sort(t.found.Blockers)
	return ctx.Err()
}

func errorText(err error) string {
	if err == nil {
		return ""
	}
	return err.Error()
}

// tool returns the path of a program of one version.
func tool(side datadir.UpgradeSide, name string) string {
	return subprocess.SiblingOf(side.Program, name)
}

// spare returns the volumes of one of the upgrade's spare databases, without tablespaces.
func (t *trial) spare(name string) datadir.Volumes {
	return t.plan.Here.WithoutTablespaces().Spare(datadir.UpgradePrefix + name)
}

// checkVolumes chooses the directories, and tries a hard link between them.
func (t *trial) checkVolumes(context.Context) (err error) {
	plan := &t.plan
	if plan.Here, err = datadir.VolumesOf(t.path); err == nil {
		err = t.data.UseVolumes(plan.Here)
	}
	if err != nil {
		t.block("%v", err)
		return nil
	}
	plan.Old, plan.New = plan.Here.Spare(datadir.UpgradePrefix+"old"), t.spare("new")
	for _, v := range plan.Here {
		if v.OID() != "" { // each version has its own directory in a tablespace
			plan.New = append(plan.New, v)
		}
	}
	if plan.To.Major < keepsTablespaceOIDsTo && len(plan.Here.WithoutTablespaces()) < len(plan.Here) {
		t.block("the cluster has tablespaces, which pg_upgrade of PostgreSQL %d renumbers; choose PostgreSQL %d or later",
			plan.To.Major, keepsTablespaceOIDsTo)
	}
	for _, dir := range plan.Here.VersionDirs(plan.To.Major) {
		t.block("%s already exists, perhaps from an earlier attempt with pg_upgrade; move it elsewhere", dir)
	}
	t.found.Space = t.space(files.SizeOf(filepath.Join(t.path, "pg_xact")) + files.SizeOf(filepath.Join(t.path, "pg_multixact")))
	for _, v := range plan.Here.WithoutTablespaces() {
		need := t.found.Space
		if v.Link == wal.DirName {
			need = model.Bytes(8*t.Segment) << 20
		}
		if _, free, known := datadir.FreeSpace(v.Dir); known && free < need {
			t.block("the upgrade needs %s on the file system of %s, but only %s is free; free disk space",
				need.Human(), v.Dir, free.Human())
		}
	}
	if _, free, known := datadir.FreeSpace(t.path); known && t.Args.Major.Reserve && free < t.size() {
		t.found.Notices = append(t.found.Notices, fmt.Sprintf("a clone after an undo, or without backups after the release of the reserve, "+
			"needs up to %s beside the preserved data, but only %s is free", t.size().Human(), free.Human()))
	}
	dir := t.spare("link").Data()
	if err = os.MkdirAll(dir, 0o700); err == nil {
		err = os.Link(filepath.Join(t.path, "global", "pg_filenode.map"), filepath.Join(dir, "trial"))
	}
	if err != nil {
		t.block("the file system of %s does not allow hard links (%v); move the data to one that does", t.path, err)
	}
	return nil
}

// prepare repeats the possibly outdated checks, and does all work that needs no downtime.
func (j *job) prepare(ctx context.Context) error {
	t, err := j.check(ctx)
	if err != nil || len(t.found.Blockers) > 0 {
		return err
	}
	j.record = t.plan
	if err := j.enter(datadir.UpgradePrepared); err != nil {
		return err
	}
	if t.Standby {
		return j.prepareStandby(ctx)
	}
	if err := t.initdb(ctx, t.plan.To, t.plan.New); err != nil {
		return err
	}
	c, err := j.dialer.DialLocal(ctx)
	if err != nil {
		return err
	}
	defer c.Close()
	// Archive the old version's WAL now: its backups must be complete, and the shutdown would wait
	// for the archiver.
	if cluster, _ := dbhooks.ReadClusterInfo(j.cfg.Dir); cluster.Backups != nil && t.running["archive_mode"] != "off" {
		if _, err := j.archive.Flush(ctx, c, false, func(model.Bytes) {}); err != nil {
			return err
		}
	}
	ctx, cancel := context.WithTimeout(ctx, backlogPatience)
	defer cancel()
	return errors.Join(syncVolumes(t.plan.New), checkpointAndAwaitSlots(ctx, c))
}

// prepareStandby lets the replica catch up, ignoring its apply delay, and runs a restartpoint.
func (j *job) prepareStandby(ctx context.Context) error {
	st, err := j.data.LoadState()
	if err != nil {
		return err
	}
	p, err := postmaster.Find(j.path)
	if err != nil || p == nil {
		return errors.Join(postmaster.ErrNotRunning, err)
	}
	if err := errors.Join(j.settings.WriteConfig(ctx, st, j.path), j.settings.SignalReload(st, p)); err != nil {
		return err
	}
	primary, err := j.dialer.OpenSource(ctx, st.From)
	if err != nil {
		return err
	}
	primary.Close()
	c, err := j.dialer.DialLocal(ctx)
	if err != nil {
		return err
	}
	defer c.Close()
	defer serverconf.ResumeDelay(p, j.path) // Tend repeats it
	if err := j.awaitReplay(ctx, c, p, primary.Lineage.LSN, catchUpPatience); err != nil {
		return err
	}
	return c.Query(ctx, "checkpoint", nil)
}
