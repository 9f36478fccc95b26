package standby

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"

	"ferryman/dbhooks"
	"ferryman/dbhooks/postgres/internal/backup"
	"ferryman/dbhooks/postgres/internal/datadir"
	"ferryman/dbhooks/postgres/internal/repair"
	"ferryman/dbhooks/postgres/internal/report"
	"ferryman/dbhooks/postgres/internal/session"
	"ferryman/dbhooks/postgres/internal/wal"
	"ferryman/model"
)

// clone copies the remote cluster's database. It prefers the repository, which puts no load on the
// source. The local data are preserved, unless the repository has all of their writes and they can
// be rewound, or there is no room.
func (m *Manager) clone(
	ctx context.Context, st datadir.State, data string, remote dbhooks.StandbySource, args model.Args,
) (result model.Result, err error) {
	joined, err := st.JoinRemote(args.Epoch)
	if err = cmp.Or(err, repair.CheckReplaceable(st, data, args)); err != nil {
		return result, err
	}
	if m.data.SystemID(st) != "" && !st.Torn && !args.Force {
		return result, nil
	}
	if st.Epoch < args.Epoch { // from now on, data in this directory are the cluster's own
		err = m.data.ReplaceState(&st, joined)
	}
	if err = cmp.Or(err, m.server.PrepareRepair(ctx, st, data)); err == nil && st.Torn {
		err = m.data.ClearTorn(ctx, &st, data)
	}
	if err = cmp.Or(err, m.data.RemoveTemporary(data)); err != nil {
		return result, err
	}
	defer m.data.RemoveTemporary(data) // the next clone reports any failure
	c := m.repair.NewClone(st)
	if remote.Repository != nil {
		c.Args = &model.CopyArgs{InPlace: true, AfterRestore: true}
	}
	found := m.survey(ctx, dbhooks.StandbySource{Addresses: remote.Addresses}, wal.Lineage{})
	rewound, err := m.rewind(ctx, c, data, found.primary)
	if err == nil && !rewound {
		result.SetAside, err = m.replace(ctx, c, data, remote, found)
	}
	if err != nil {
		return result, err
	}
	if joined, err = c.State.JoinRemote(args.Epoch); err != nil {
		return result, err
	}
	m.condition.SetDiverged("")
	m.remote.reset()
	return result, cmp.Or(m.data.ReplaceState(&c.State, joined), m.settings.WriteConfig(ctx, joined, data))
}

// rewind takes back the writes that a restore of the source has undone, and reports whether it has.
// primary is the source's, or "".
func (m *Manager) rewind(ctx context.Context, c *repair.Clone, data, primary string) (bool, error) {
	if c.Args == nil || primary == "" || m.data.SystemID(c.State) == "" {
		return false, nil
	}
	source, err := m.dialer.OpenSource(ctx, primary)
	if err != nil {
		return false, context.Cause(ctx) // the repository may be enough for a copy
	}
	defer source.Close()
	c.Primary = source
	if err := source.Query(ctx, repair.RequirementsQuery, &c.Needs); err != nil {
		return false, context.Cause(ctx)
	}
	return c.RewindAfterRestore(ctx, data)
}

// replace installs a new copy, and returns the directory in which the old data are preserved.
func (m *Manager) replace(ctx context.Context, c *repair.Clone, data string, remote dbhooks.StandbySource, found remoteSurvey) (string, error) {
	if err := m.copyRemote(ctx, c, data, remote, found); err != nil {
		return "", err
	}
	if err := m.settings.DisableInvalidSettings(ctx, c.Volumes.Spare(c.Suffix).Data()); err != nil {
		return "", err
	}
	return c.Swap(ctx)
}

// copyRemote fills the spare directories.
func (m *Manager) copyRemote(ctx context.Context, c *repair.Clone, data string, remote dbhooks.StandbySource, found remoteSurvey) error {
	system := m.data.SystemID(c.State) // a mistaken source must not replace the data with another database
	problems := found.problems
	if remote.Repository != nil {
		err := m.backups.RunForRepair(ctx, nil, func(ctx context.Context, j *backup.Job) error {
			return m.restoreRemote(ctx, c, j, found.line, system)
		})
		// The next attempt continues a copy that has begun.
		if begun := len(m.data.DeltaDirs(data)) > 0; err == nil || ctx.Err() != nil || begun && !errors.Is(err, dbhooks.ErrDamagedBackup) && !errors.Is(err, repair.ErrNoBackup) {
			return err
		}
		problems = append([]string{err.Error()}, problems...)
	}
	if found.address == "" {
		return errors.New("cannot copy the source cluster's database: " + remoteSurvey{problems: problems}.describeProblems())
	}
	if remote.Repository != nil {
		report.Note(ctx, "took a base backup from %s, because no backup could be restored from the repository: "+
			"%s", found.address, problems[0])
	}
	s, err := m.dialer.OpenSource(ctx, found.address)
	if err != nil {
		return err
	}
	defer s.Close()
	if err := cmp.Or(checkSameSystem(system, s.Lineage.System),
		s.Query(ctx, repair.RequirementsQuery, &c.Needs)); err != nil {
		return err
	}
	if err := m.data.RemoveDelta(ctx, data, nil); err != nil {
		return err
	}
	if c.Volumes, err = m.repair.PlaceCopy(ctx, c.Needs, data, system != ""); err != nil {
		return err
	}
	c.Primary = s
	return c.Attempt(found.address, func(to datadir.Volumes) error {
		return m.repair.BaseBackup(ctx, found.address, "", !s.Standby, to)
	})
}

func checkSameSystem(own, remote string) error {
	if own == "" || own == remote {
		return nil
	}
	return fmt.Errorf("%w: the source cluster has a different database (system identifier %s instead of "+
		"%s); to copy it, stop this server and move the contents of its data directory away", model.ErrConflict, remote, own)
}

// restoreRemote restores the newest backup from which archived WAL leads to the source's timeline.
// primary is the timeline of the source's primary, if one has answered.
func (m *Manager) restoreRemote(
	ctx context.Context, c *repair.Clone, j *backup.Job, primary remoteLine, system string,
) error {
	catalog, err := j.ReadCatalog(ctx)
	if err != nil {
		return err
	}
	if !catalog.Current {
		return fmt.Errorf("%w: repository %s has no backup of the source cluster's current timeline yet", repair.ErrNoBackup, j.Repository.Repository)
	}
	s := catalog.Spans[len(catalog.Spans)-1]
	line := lineOf(s)
	line.LSN = s.LastRecord
	if primary.System != "" && (primary.System != line.System || line.ForksFrom(primary.Lineage)) {
		return fmt.Errorf("%w: the WAL archive in repository %s is from a different database or timeline "+
			"than the source cluster's primary", repair.ErrNoBackup, j.Repository.Repository)
	}
	if major := m.data.Major(); major != "" && major != s.Database.Version {
		return fmt.Errorf("the source cluster runs PostgreSQL %s, but this host uses version %s", s.Database.Version, major)
	}
	if err := checkSameSystem(system, line.System); err != nil {
		return err
	}
	for _, base := range slices.Backward(s.Backups) {
		if err = downloadRemote(ctx, c, j, s.PlanEnd(base), line); !errors.Is(err, dbhooks.ErrDamagedBackup) {
			break
		}
		report.Note(ctx, "backup %s could not be restored: %v", base.Label, err)
	}
	return err
}

// downloadRemote restores the plan's backup into spare directories, with line's history files.
func downloadRemote(ctx context.Context, c *repair.Clone, j *backup.Job, plan backup.RecoveryPlan, line remoteLine) error {
	restored, err := j.NewCopy(ctx, plan)
	if err != nil {
		return err
	}
	if c.Volumes, err = restored.FinalVolumes(); err != nil {
		return err
	}
	c.Primary, c.Needs.Major = &session.Source{Lineage: line.Lineage}, plan.Database.Version
	to := c.Volumes.Spare(datadir.DeltaSuffix)
	if err := c.MakeRoom(ctx, repair.Backup{Size: restored.Base.Info.Size, Check: j.CheckFiles(restored.Base.Label)}); err != nil {
		return err
	}
	if err := restored.DownloadClone(ctx, to); err != nil {
		return err
	}
	c.Suffix = datadir.DeltaSuffix
	return cmp.Or(line.install(to.Data(), restored.Plan.Base.Timeline), c.Seal())
}
