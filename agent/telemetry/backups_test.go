package telemetry_test

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"ferryman/agent/telemetry"
	"ferryman/model"
)

// backupFacts describes a cluster whose repository has been unreachable for two days.
func backupFacts() telemetry.Facts {
	f := facts()
	s := &f.Report.State
	s.Accepted.Document.Backups = &model.BackupPolicy{}
	last := before(48 * time.Hour)
	s.Backups = &model.BackupState{
		Catalog: model.Catalog{
			Backups: []model.Backup{{ID: "b1", Began: last, Ended: last}},
			Ranges:  []model.RestoreRange{{From: last, To: last}},
		},
		Create:  model.BackupAttempts{Step: 1, Began: last},
		Prepare: model.BackupAttempts{Failures: 3, Error: "no route to host"},
	}
	primary := f.Report.View.Nodes["a1"]
	primary.Status.Services = []model.ServiceStatus{service(model.RolePrimary)}
	primary.Status.Services[0].Instance.Archive = &model.ArchiveStatus{Error: "no route to host", Pending: 4096}
	f.Report.View.Nodes["a1"] = primary
	// Its second repository works.
	s.Accepted.Document.Backups.Repository.Path, s.Accepted.Document.Backups.Second = "/a", &model.SecondBackupPolicy{}
	s.SecondBackups = &model.BackupState{Since: before(0)}
	primary.Status.Services[0].Instance.SecondArchive = &model.ArchiveStatus{}
	return f
}

func TestBackupMetrics(t *testing.T) {
	t.Parallel()
	if page := scrape(t, facts()); strings.Contains(page, "ferryman_backup") {
		t.Errorf("a cluster without backups has backup metrics:\n%s", page)
	}
	page := scrape(t, backupFacts())
	for _, want := range []string{
		fmt.Sprintf(`ferryman_backup_last_success_timestamp_seconds{cluster="orders-0123abcd"} %g`, float64(before(48*time.Hour).Unix())),
		`ferryman_backup_overdue{cluster="orders-0123abcd"} 1`,
		`ferryman_backup_verified_timestamp_seconds{cluster="orders-0123abcd"} 0`,
		`ferryman_backup_failures{cluster="orders-0123abcd",operation="backup-prepare"} 3`,
		`ferryman_backup_failures{cluster="orders-0123abcd",operation="backup-create"} 0`,
		`ferryman_backup_archive_failing{cluster="orders-0123abcd"} 1`,
		`ferryman_backup_archive_pending_bytes{cluster="orders-0123abcd"} 4096`,
		`ferryman_second_backup_overdue{cluster="orders-0123abcd"} 0`,
		`ferryman_second_backup_failures{cluster="orders-0123abcd",operation="backup-prepare"} 0`,
		`ferryman_second_backup_archive_failing{cluster="orders-0123abcd"} 0`,
	} {
		if !strings.Contains(page, want+"\n") {
			t.Errorf("the metrics lack %s", want)
		}
	}
}
