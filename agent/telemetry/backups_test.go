package telemetry_test

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"ferryman"
	"ferryman/agent/telemetry"
)

// backupFacts describes a cluster whose repository has been unreachable for two days.
func backupFacts() telemetry.Facts {
	f := facts()
	s := &f.Report.State
	s.Accepted.Document.Backups = &ferryman.BackupPolicy{}
	last := before(48 * time.Hour)
	s.Backups = &ferryman.BackupState{
		Catalog: ferryman.Catalog{
			Backups: []ferryman.Backup{{ID: "b1", Began: last, Ended: last}},
			Ranges:  []ferryman.RestoreRange{{From: last, To: last}},
		},
		Create:  ferryman.BackupAttempts{Step: 1, Began: last},
		Prepare: ferryman.BackupAttempts{Failures: 3, Error: "no route to host"},
	}
	primary := f.Report.View.Nodes["a1"]
	primary.Status.Services = []ferryman.ServiceStatus{service(ferryman.RolePrimary)}
	primary.Status.Services[0].Instance.Archive = &ferryman.ArchiveStatus{Error: "no route to host", Pending: 4096}
	f.Report.View.Nodes["a1"] = primary
	// Its second repository works.
	s.Accepted.Document.Backups.Repository.Path, s.Accepted.Document.Backups.Second = "/a", &ferryman.SecondBackupPolicy{}
	s.SecondBackups = &ferryman.BackupState{Since: before(0)}
	primary.Status.Services[0].Instance.SecondArchive = &ferryman.ArchiveStatus{}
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
