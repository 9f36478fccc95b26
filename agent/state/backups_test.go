package state_test

import (
	"testing"

	"ferryman"
)

// failedWith runs a backup step on n1 that fails.
func failedWith(t *testing.T, s ferryman.State, op ferryman.Op, result ferryman.BackupResult) ferryman.State {
	t.Helper()
	s = apply(t, s, backupStep(s, op, "n1", ""))
	return apply(t, s, command{Outcomes: []ferryman.Outcome{{
		Step: s.LastStep, Status: ferryman.StatusFailed, Reason: "it failed", Result: ferryman.Result{Backup: &result},
	}}})
}

func TestDamageIsTracedToTheNodeThatTookTheBackup(t *testing.T) {
	t.Parallel()
	for format, want := range map[uint32]ferryman.NodeID{ferryman.FormatControls: "", ferryman.FormatOperations: "id-n2"} {
		s := running(t)
		s.Format = format
		s = succeeded(t, apply(t, s, withBackups(s, "/a")), ferryman.OpBackupCreate)
		s = failedWith(t, s, ferryman.OpBackupVerify, ferryman.BackupResult{Backup: "b1", Damaged: true})
		if got := s.Backups.DamagedOn; got != want {
			t.Errorf("format %d: got %q, want %q", format, got, want)
		}
	}
}

func TestReclaimLastsUntilTheRepositoryIsPrepared(t *testing.T) {
	t.Parallel()
	s := running(t)
	s = apply(t, s, withBackups(s, "/a"))
	older := s
	older.Format = ferryman.FormatControls
	reclaim := ask(ferryman.RequestReclaimBackups, func(r *request) { r.Owner = "drill-1" })
	confirmed := document(9, "1")
	confirmed.Backups = &ferryman.BackupPolicy{Bootstrap: &ferryman.BackupBootstrap{TakeOverFrom: "orders-1"}}
	try(t, []row{
		{"reclaim with older agents", older, reclaim, "older agent"},
		{"takeOverFrom with older agents", older, accept(confirmed), "takeOverFrom is not supported"},
	})
	s = failedWith(t, apply(t, s, reclaim), ferryman.OpBackupPrepare, ferryman.BackupResult{})
	if b := s.Backups; b.ReclaimFrom != "drill-1" || b.FullFrom == 0 {
		t.Errorf("got %+v, want a pending reclaim and full backup", b)
	}
	if b := succeeded(t, s, ferryman.OpBackupPrepare).Backups; b.ReclaimFrom != "" {
		t.Errorf("got %+v, want the reclaim to be over", b)
	}
}
