package backup

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"

	"ferryman/dbhooks"
	"ferryman/model"
)

// restorer recovers a copy and installs it at its destination.
type restorer func(*RestoredCopy, context.Context) (model.RestorePoint, error)

// PlanRestore returns job with the backup from which RestoreBackup would start, and with the
// position at which it is to stop.
func (m *Manager) PlanRestore(ctx context.Context, job dbhooks.BackupJob) (dbhooks.BackupJob, error) {
	err := m.RunJob(ctx, job, func(ctx context.Context, j *Job) error {
		listed, err := j.ReadCatalog(ctx)
		if err != nil {
			return err
		}
		plan, err := j.planTarget(ctx, listed)
		if err != nil {
			return err
		}
		bases, _ := j.orderBases(listed, plan)
		job.Backup, job.Reach = listed.backups[model.Catalog{Backups: listed.backups}.Index(bases[0].Label)], plan.found
		if job.Target.IsLatest() {
			job.Reach = plan.place(plan.LastRecord)
		}
		return nil
	})
	return job, err
}

// orderBases returns the backups to try, best first, and the result of Catalog.doubt for each.
func (j *Job) orderBases(listed Catalog, plan RecoveryPlan) (bases []BaseBackup, doubts map[string]int) {
	if bases = []BaseBackup{plan.Base}; j.Target.Backup == "" && j.Target.FromBackup == "" {
		bases = plan.usableBases()
	}
	doubts = map[string]int{}
	if len(j.Damaged) == 0 {
		return bases, doubts
	}
	for _, b := range bases {
		doubts[b.Label] = listed.doubt(b.Label, j.Damaged)
	}
	slices.SortStableFunc(bases, func(x, y BaseBackup) int { return cmp.Compare(doubts[x.Label], doubts[y.Label]) })
	return bases, doubts
}

// restoreTarget plans a restore to the job's target and runs it with restore. If a backup is
// damaged, an earlier backup and more WAL lead to the same data.
func (j *Job) restoreTarget(ctx context.Context, restore restorer) (model.RestorePoint, error) {
	listed, err := j.ReadCatalog(ctx)
	if err != nil {
		return model.RestorePoint{}, err
	}
	plan, err := j.planTarget(ctx, listed)
	if err != nil {
		return model.RestorePoint{}, err
	}
	newest := plan.Base.Label
	if major := j.manager.data.Major(); j.Dir == "" && major != "" && major != plan.Database.Version {
		return model.RestorePoint{}, fmt.Errorf("%w: backup %s is of PostgreSQL %s, but this node runs version %s; "+
			"restore it with --into, or into a new cluster of that version", model.ErrInvalid, newest, plan.Database.Version, major)
	}
	bases, doubts := j.orderBases(listed, plan)
	if bases[0].Label != newest {
		j.Notef("a verification found damage in the files of backup %s, so the restore starts from backup %s",
			newest, bases[0].Label)
	}
	for {
		plan.Base, bases = bases[0], bases[1:]
		point, badFiles, err := j.restoreBase(ctx, plan, restore)
		switch {
		case err == nil && doubts[plan.Base.Label] > 0:
			j.Notef("check the restored data: backup %s was restored, although a verification found damage "+
				"in it or in a backup with which it shares files", plan.Base.Label)
			return point, nil
		case err == nil:
			return point, nil
		case badFiles:
		case errors.Is(err, dbhooks.ErrDamagedBackup), errors.Is(err, model.ErrInvalid):
			// Older backups need the same WAL, so keep only the newer ones that have not been
			// tried.
			bases = slices.DeleteFunc(bases, func(b BaseBackup) bool { return b.Start < plan.Base.Start })
		default:
			bases = nil
		}
		if len(bases) > 0 {
			j.Notef("backup %s could not be restored, so the restore starts from backup %s: %v",
				plan.Base.Label, bases[0].Label, err)
			continue
		}
		if plan.Base.Label != newest {
			err = fmt.Errorf("backup %s is damaged, and an older one could not be restored: %w", newest, err)
		}
		return point, err
	}
}

// restoreBase runs one plan. badFiles reports that it failed on the backup's own files.
func (j *Job) restoreBase(
	ctx context.Context, plan RecoveryPlan, restore restorer,
) (point model.RestorePoint, badFiles bool, err error) {
	for {
		c, err := j.NewCopy(ctx, plan)
		if err == nil {
			point, err = restore(c, ctx)
		}
		past, overshot := errors.AsType[*overshoot](err)
		if !overshot {
			return point, errors.Is(err, dbhooks.ErrDamagedBackup) && c != nil && !c.downloaded, err
		}
		plan.target, plan.exclusive, plan.repeats = past.target, true, &past.reached
	}
}

// usableBases returns the plan's backup and the earlier backups of the same Span, newest first.
func (p RecoveryPlan) usableBases() []BaseBackup {
	i := slices.IndexFunc(p.Backups, func(b BaseBackup) bool { return b.Label == p.Base.Label })
	bases := slices.Clone(p.Backups[:i+1])
	slices.Reverse(bases)
	return bases
}

// doubt rates a backup: 2 if it or an earlier backup of its incremental chain is damaged, 1 if a
// later backup of the chain is, and otherwise 0.
func (c Catalog) doubt(label string, damaged []string) (level int) {
	i := model.Catalog{Backups: c.backups}.Index(label)
	for _, backups := range [][]model.Backup{c.backups, c.backups[:i+1]} {
		if b := (model.BackupState{Catalog: model.Catalog{Backups: backups}, Damaged: damaged}); b.Suspect(i) {
			level++
		}
	}
	return level
}
