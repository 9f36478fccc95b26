package backup

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"ferryman"
	"ferryman/dbhooks"
)

// restoreTarget plans a restore to the job's target and carries it out with restore. If a backup's
// files are damaged, the previous backup and more WAL lead to the same data.
func (j *Job) restoreTarget(
	ctx context.Context, restore func(*RestoredCopy, context.Context) (ferryman.RestorePoint, error),
) (point ferryman.RestorePoint, err error) {
	listed, err := j.ReadCatalog(ctx)
	if err != nil {
		return point, err
	}
	plan, err := listed.plan(j.Target, j.Reach)
	if err != nil {
		return point, err
	}
	for first := plan.Base.Label; ; {
		c, err := j.NewCopy(ctx, plan)
		if err == nil {
			point, err = restore(c, ctx)
		}
		i := slices.IndexFunc(plan.Backups, func(b BaseBackup) bool { return b.Label == plan.Base.Label })
		switch past, overshot := errors.AsType[*overshoot](err); {
		case err == nil:
			return point, nil
		case overshot:
			plan.target, plan.repeats = past.target, &past.reached
		// Damage that only replay finds is in WAL that every older backup needs too.
		case errors.Is(err, dbhooks.ErrDamagedBackup) && c != nil && !c.downloaded && j.Target.Backup == "" && i > 0:
			j.Notef("backup %s is damaged, so the restore starts from backup %s: %v",
				plan.Base.Label, plan.Backups[i-1].Label, err)
			plan.Base = plan.Backups[i-1]
		case plan.Base.Label != first:
			return point, fmt.Errorf("backup %s is damaged, and an older one could not be restored: %w", first, err)
		default:
			return point, err
		}
	}
}
