package runner

import (
	"context"
	"strings"
	"testing"
	"time"

	"ferryman/dbhooks"
	"ferryman/model"
)

// weeklyBackups has three full backups and an incremental one, and records an expiry.
type weeklyBackups struct {
	dbhooks.BackupEngine
	oldestKept *string
}

func (weeklyBackups) BackupTraits() model.BackupTraits { return model.BackupTraits{} }

func week(n int) time.Time { return time.Unix(0, 0).AddDate(0, 0, 7*n) }

func (weeklyBackups) ListBackups(context.Context, dbhooks.BackupJob) (model.Catalog, error) {
	return model.Catalog{Backups: []model.Backup{{ID: "f1", Ended: week(1)}, {ID: "f2", Ended: week(2)},
		{ID: "i2", Ended: week(3), Incremental: true}, {ID: "f4", Ended: week(4)}}}, nil
}

func (e weeklyBackups) ExpireBackups(_ context.Context, job dbhooks.BackupJob) error {
	*e.oldestKept = job.Backup.ID
	return nil
}

func TestExpiryKeepsASoundBackupBeforeTheCutoff(t *testing.T) {
	t.Parallel()
	for damaged, want := range map[string]string{"": "f4", "f2": "f4", "f4": "f2", "i2 f4": "f1"} {
		kept, job := "f1", dbhooks.BackupJob{Damaged: strings.Fields(damaged)}
		err := expireBackups(t.Context(), weeklyBackups{oldestKept: &kept}, job, model.BackupArgs{Cutoff: week(5)})
		if err != nil || kept != want {
			t.Errorf("damaged %q: kept %s (%v), want %s", damaged, kept, err, want)
		}
	}
}

func TestDamagedSnapshotIsRestoredOnlyByName(t *testing.T) {
	t.Parallel()
	job := dbhooks.BackupJob{Damaged: []string{"f4"}}
	for target, want := range map[model.RestoreTarget]string{
		{}: "earlier backup i2", {Time: week(5)}: "earlier backup i2", {Time: week(3)}: "", {Backup: "f4"}: "",
	} {
		_, err := PlanRestore(t.Context(), weeklyBackups{}, job, target)
		if (err == nil) != (want == "") || err != nil && !strings.Contains(err.Error(), want) {
			t.Errorf("restore to %s: got %v, want %q", target, err, want)
		}
	}
}
