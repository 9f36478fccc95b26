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

func TestPromotionOfTheStandbyDemotesTheCluster(t *testing.T) {
	t.Parallel()
	// The block is left over from the promotion that made this cluster the active one.
	stale := ferryman.StandbyPolicy{Promote: &ferryman.StandbyPromotion{AcceptDataLoss: true}}
	replaced := func(s ferryman.State) ferryman.State {
		return failedWith(t, s, ferryman.OpBackupPrepare, ferryman.BackupResult{Invalid: true, ReplacedBy: "west"})
	}
	s := apply(t, running(t), standbyDocument(2, stale))
	if replaced(s).WantsDemotion() {
		t.Error("a record from before the cluster owned the repository demotes it")
	}
	s = succeeded(t, s, ferryman.OpBackupPrepare)
	if replaced(apply(t, s, standbyDocument(3, ferryman.StandbyPolicy{Demote: true}))).ReplacedBy != "" {
		t.Error("the record overrides the operator's standby block")
	}
	s = apply(t, replaced(s), standbyStep(ferryman.OpFence, "n1", ferryman.Args{Epoch: 1}))
	s = apply(t, s, finishing(s, finalPlace, demotion), standbyDocument(3, stale))
	if s.Standby == nil || s.PendingPromotion() != nil {
		t.Fatalf("got standby %+v with promotion %+v, want it to stay a standby", s.Standby, s.PendingPromotion())
	}
	again := ferryman.StandbyPolicy{Promote: &ferryman.StandbyPromotion{AcceptDataLoss: true, Attempt: 1}}
	if s = apply(t, s, standbyDocument(4, again)); s.PendingPromotion() == nil {
		t.Error("a new standby block does not promote the cluster")
	}
}

func TestRestoreThatFindsDamageRecordsIt(t *testing.T) {
	t.Parallel()
	for format, want := range map[uint32]int{ferryman.FormatControls: 0, ferryman.FormatOperations: 1} {
		s := promoted(t)
		s.Format = format
		s = succeeded(t, apply(t, s, withBackups(s, "/a")), ferryman.OpBackupVerify)
		s = apply(t, s, ask(ferryman.RequestRestore, nil), moves(change{Kind: ferryman.MovePlaceRestore, Node: "id-n1", Slot: "db"}))
		b := failedWith(t, s, ferryman.OpRestoreCopy, ferryman.BackupResult{Damaged: true}).Backups
		if len(b.Damaged) != want || (b.Verified == nil) != (want > 0) || len(b.SoundBackups()) != 1-want {
			t.Errorf("format %d: got %+v, want %d damaged backups", format, b, want)
		}
	}
}
