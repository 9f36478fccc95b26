package state_test

import (
	"testing"

	"ferryman/model"
)

// failedWith runs a backup step on n1 that fails.
func failedWith(t *testing.T, s model.State, op model.Op, result model.BackupResult) model.State {
	t.Helper()
	s = apply(t, s, backupStep(s, op, "n1", ""))
	return apply(t, s, command{Outcomes: []model.Outcome{{
		Step: s.LastStep, Status: model.StatusFailed, Reason: "it failed", Result: model.Result{Backup: &result},
	}}})
}

func TestDamageIsTracedToTheNodeThatTookTheBackup(t *testing.T) {
	t.Parallel()
	for format, want := range map[uint32]model.NodeID{model.FormatControls: "", model.FormatOperations: "id-n2"} {
		s := running(t)
		s.Format = format
		s = succeeded(t, apply(t, s, withBackups(s, "/a")), model.OpBackupCreate)
		s = failedWith(t, s, model.OpBackupVerify, model.BackupResult{Backup: "b1", Damaged: true})
		if got := s.Backups.DamagedOn; got != want {
			t.Errorf("format %d: got %q, want %q", format, got, want)
		}
	}
}

func TestReclaimRequestIsKeptUntilARepositoryCheckSucceeds(t *testing.T) {
	t.Parallel()
	s := running(t)
	s = apply(t, s, withBackups(s, "/a"))
	older := s
	older.Format = model.FormatControls
	reclaim := ask(model.RequestReclaimBackups, func(r *request) { r.Owner = "drill-1" })
	confirmed := document(9, "1")
	confirmed.Backups = &model.BackupPolicy{Bootstrap: &model.BackupBootstrap{TakeOverFrom: "orders-1"}}
	try(t, []row{
		{"reclaim with older agents", older, reclaim, "older agent"},
		{"takeOverFrom with older agents", older, accept(confirmed), "takeOverFrom is not supported"},
	})
	s = failedWith(t, apply(t, s, reclaim), model.OpBackupPrepare, model.BackupResult{})
	if b := s.Backups; b.ReclaimFrom != "drill-1" || b.FullFrom == 0 {
		t.Errorf("got %+v, want a pending reclaim and full backup", b)
	}
	if b := succeeded(t, s, model.OpBackupPrepare).Backups; b.ReclaimFrom != "" {
		t.Errorf("got %+v, want the reclaim to be over", b)
	}
}

func TestClusterIsDemotedWhenItsStandbyTakesOverTheRepository(t *testing.T) {
	t.Parallel()
	// The block is left over from the promotion that made this cluster the active one.
	stale := model.StandbyPolicy{Promote: &model.StandbyPromotion{AcceptDataLoss: true}}
	replaced := func(s model.State) model.State {
		return failedWith(t, s, model.OpBackupPrepare, model.BackupResult{Invalid: true, ReplacedBy: "west"})
	}
	s := apply(t, running(t), standbyDocument(2, stale))
	if replaced(s).WantsDemotion() {
		t.Error("a record from before the cluster owned the repository demotes it")
	}
	s = succeeded(t, s, model.OpBackupPrepare)
	if replaced(apply(t, s, standbyDocument(3, model.StandbyPolicy{Demote: true}))).ReplacedBy != "" {
		t.Error("the record overrides the operator's standby block")
	}
	s = apply(t, replaced(s), standbyStep(model.OpFence, "n1", model.Args{Epoch: 1}))
	s = apply(t, s, finishing(s, finalPlace, demotion), standbyDocument(3, stale))
	if s.Standby == nil || s.PendingPromotion() != nil {
		t.Fatalf("got standby %+v with promotion %+v, want it to stay a standby", s.Standby, s.PendingPromotion())
	}
	again := model.StandbyPolicy{Promote: &model.StandbyPromotion{AcceptDataLoss: true, Attempt: 1}}
	if s = apply(t, s, standbyDocument(4, again)); s.PendingPromotion() == nil {
		t.Error("a new standby block does not promote the cluster")
	}
}

func TestRestoreThatFindsDamageRecordsIt(t *testing.T) {
	t.Parallel()
	for format, want := range map[uint32]int{model.FormatControls: 0, model.FormatOperations: 1} {
		s := promoted(t)
		s.Format = format
		s = succeeded(t, apply(t, s, withBackups(s, "/a")), model.OpBackupVerify)
		s = apply(t, s, ask(model.RequestRestore, nil), transitions(change{Kind: model.TransitionPlaceRestore, Node: "id-n1", Slot: "db"}))
		b := failedWith(t, s, model.OpRestoreCopy, model.BackupResult{Damaged: true}).Backups
		if len(b.Damaged) != want || (b.Verified == nil) != (want > 0) || len(b.SoundBackups()) != 1-want {
			t.Errorf("format %d: got %+v, want %d damaged backups", format, b, want)
		}
	}
}

func TestUnprovenBackupsExpireOnlyWithConsent(t *testing.T) {
	t.Parallel()
	rondb := document(1, "1")
	rondb.Database.Engine, rondb.Releases = "rondb", nil
	up := running(t)
	up.Accepted, up.Complete = &model.Accepted{Document: rondb}, nil
	unverified := func(consent bool) command {
		d := rondb
		d.Generation, d.Backups = 2, &model.BackupPolicy{
			Repository: model.Repository{Path: "/a"}, VerifyEvery: model.Never, ExpireUnproven: consent,
			Second: &model.SecondBackupPolicy{Repository: model.Repository{Path: "/b"}},
		}
		return accept(d)
	}
	older, current := up, up
	older.Format, up.Format = model.FormatOperations, model.FormatRonDB-1
	current = apply(t, current, unverified(false))
	unproven, agreed := apply(t, up, unverified(false)), apply(t, up, unverified(true))
	proven := succeeded(t, unproven, model.OpBackupVerify)
	damaged := failedWith(t, proven, model.OpBackupVerify, model.BackupResult{Backup: "b1", Damaged: true})
	first, second := backupStep(unproven, model.OpBackupExpire, "n2", ""), backupStep(unproven, model.OpBackupExpire, "n2", "")
	args := second.Steps[0].Args.Backup
	args.Second, args.Repository = true, unproven.SecondBackups.Repository
	try(t, []row{
		{"an older leader would not know the rule", older, unverified(false), "older agent"},
		{"like NDB's in the current format", current, backupStep(current, model.OpBackupExpire, "n2", ""), ""},
		{"without a test restore", unproven, first, "were not removed"},
		{"after a test restore", proven, first, ""},
		{"after a test restore from the other repository", proven, second, "were not removed"},
		{"after the tested backup was found damaged", damaged, first, "were not removed"},
		{"with consent", agreed, first, ""},
		{"with consent, in the second repository", agreed, second, ""},
	})
}
