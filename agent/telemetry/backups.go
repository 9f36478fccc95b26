package telemetry

import "ferryman/model"

// backups adds the metrics of backups, which are absent without a backups block.
func (p *page) backups(r model.Report) {
	for _, b := range r.State.BackupSets() {
		if b.Writable {
			repositoryPage{p, b.Second}.repository(r.BackupStatusOf(b.Second), b)
			p.all("restore_in_progress", "Whether a restore of the cluster is in progress.", truth(r.State.Restore.Open()))
		}
	}
}

// repositoryPage gives the second repository's metrics names of their own. With a label instead,
// existing queries would mix the two.
type repositoryPage struct {
	page   *page
	second bool
}

func (p repositoryPage) all(name, help string, value float64, labels ...string) {
	if p.second {
		name, help = "second_"+name, "For the second repository: "+help
	}
	p.page.all(name, help, value, labels...)
}

func (p repositoryPage) repository(s *model.BackupStatus, b *model.BackupSet) {
	var last model.Backup
	if s.Last != nil {
		last = *s.Last
	}
	p.all("backup_last_success_timestamp_seconds", "When the newest backup ended, in Unix time; 0 if there is none.",
		unix(last.Ended))
	p.all("backup_last_size_bytes", "Size of the data in the newest backup.", float64(last.Size))
	p.all("backup_overdue", "Whether a scheduled backup is overdue.", truth(s.Overdue))
	var proof model.Verification
	if s.Verified != nil {
		proof = *s.Verified
	}
	p.all("backup_verified_timestamp_seconds", "When a test restore last succeeded, in Unix time; 0 if none has.",
		unix(proof.At))
	p.all("backup_verify_duration_seconds", "Duration of the last successful test restore.", proof.Took.Std().Seconds())
	for _, op := range []model.Op{
		model.OpBackupPrepare, model.OpBackupCreate, model.OpBackupVerify, model.OpBackupExpire,
	} {
		failures := b.Attempts(op).Failures
		if b.Attempts(op).Error != "" {
			failures = max(failures, 1) // a request resets the count, but proves nothing
		}
		p.all("backup_failures", "Number of consecutive failures of the backup operation; 0 after a success.",
			float64(failures), "operation", string(op))
	}
	if n := len(s.Ranges); n > 0 {
		p.all("backup_restorable_from_timestamp_seconds", "Earliest time in the newest continuous range that can be restored, in Unix time.",
			unix(s.Ranges[n-1].From))
		p.all("backup_restorable_to_timestamp_seconds", "Latest restorable time, in Unix time.", unix(s.Ranges[n-1].To))
	}
	p.all("backup_archive_gap", "Whether the WAL archive has a gap, so that recent changes cannot be "+
		"restored until the next backup.",
		truth(s.Gap != ""))
	if a := s.Archive; a != nil {
		p.all("backup_archive_failing", "Whether WAL archiving is failing on the primary.", truth(a.Error != ""))
		p.all("backup_archive_pending_bytes", "Size of the WAL that is waiting to be archived.", float64(a.Pending))
		if a.FullIn > 0 {
			p.all("backup_archive_full_in_seconds", "Estimated time until unarchived WAL fills the disk or is discarded.",
				a.FullIn.Std().Seconds())
		}
	}
}
