package heartbeat

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"ferryman/dbhooks"
	"ferryman/internal/backupstore"
	"ferryman/model"
)

// CheckRestore adds the backups that the repository's owner has found damaged to job.Damaged. It
// fails if another cluster has taken the repository and job.Target could select that one's data.
func CheckRestore(ctx context.Context, e dbhooks.BackupEngine, s model.State, job *dbhooks.BackupJob) error {
	t, err := readTenure(ctx, e, job.Repository)
	switch {
	case err != nil && t.Cluster == "" && !errors.Is(err, backupstore.ErrDamaged):
		return fmt.Errorf("cannot read the owner of repository %s: %w", job.Repository.Repository, err)
	case t.Cluster == "" || t.Cluster == s.Cluster:
		return nil
	}
	job.Damaged = slices.Concat(job.Damaged, t.Damaged)
	for _, b := range s.BackupSets() {
		if b.Repository != job.Repository.Repository.String() || !b.Writable || !b.HasOwned() {
			continue
		}
		// A target within the last catalog is safe: it was read while this cluster was the owner.
		if at := job.Target.Time; b.Catalog.Index(job.Target.Backup) >= 0 || !at.IsZero() && !at.After(b.Listed) {
			return nil
		}
		return model.AdviseFor(b.Second, fmt.Errorf("%w: cluster %s has taken the backup repository over, so "+
			"this restore could return its data; %s, or choose a listed backup or a time until %s",
			model.ErrInvalid, t.Cluster, backupstore.ReclaimAdvice(t.Cluster), b.Listed.UTC().Format(time.RFC3339)))
	}
	return nil
}
