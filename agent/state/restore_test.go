package state_test

import (
	"errors"
	"testing"
	"time"

	"ferryman/agent/state"
	"ferryman/model"
)

func withBackups(s model.State, path string) command {
	d := s.Accepted.Document
	d.Generation++
	d.Backups = &model.BackupPolicy{Repository: model.Repository{Path: path}}
	return accept(d)
}

func backupStep(s model.State, op model.Op, name, keep string) command {
	args := &model.BackupArgs{Service: "db", Repository: s.Backups.Repository, Keep: keep}
	if s.Restore != nil {
		args.Restore = s.Restore.ID
	}
	st := with(step(op, name), model.Args{Backup: args})
	if op == model.OpRestoreActivate {
		st.Service = "db"
	}
	return steps(st)
}

// succeeded runs a backup or restore step on n2.
func succeeded(t *testing.T, s model.State, op model.Op) model.State {
	t.Helper()
	s = apply(t, s, backupStep(s, op, "n2", ""))
	return ended(t, s, model.Result{Backup: &model.BackupResult{
		Backup: "b1", Restored: &model.RestorePoint{Backup: "b1"},
		Catalog: &model.Catalog{Backups: []model.Backup{{ID: "b1"}}},
	}})
}

func TestBackupAndRestoreSafetyRules(t *testing.T) {
	t.Parallel()
	old := enforced(t)
	old.Format = model.FormatKeys
	idle := old
	idle.Format = model.FormatControls
	idle = apply(t, idle, withBackups(idle, "/a"))
	backingUp := apply(t, idle, backupStep(idle, model.OpBackupCreate, "n1", ""))
	verified := succeeded(t, idle, model.OpBackupVerify)

	restore, cancel := ask(model.RequestRestore, nil), ask(model.RequestCancelRestore, nil)
	beginFence, commitRestore := transitions(change{Kind: model.TransitionFenceRestore}), transitions(change{Kind: model.TransitionCommitRestore})
	fencePrimary := steps(with(step(model.OpFence, "n1"), model.Args{Epoch: 1}))
	promote := steps(with(step(model.OpPromote, "n2"), model.Args{Epoch: 2}))
	copying := apply(t, verified, restore, transitions(change{Kind: model.TransitionPlaceRestore, Node: "id-n2", Slot: "db"}))
	ready := succeeded(t, copying, model.OpRestoreCopy)
	fencing := apply(t, ready, beginFence)
	fenced := ended(t, apply(t, fencing, fencePrimary), model.Result{})
	leaseExpired := apply(t, ready, transitions(beginFailover), transitions(expired))
	surveyed := ended(t, apply(t, leaseExpired, steps(with(step(model.OpPreflight, "n3"), model.Args{Alone: true}))),
		model.Result{})
	activating := apply(t, fenced, commitRestore)
	starting := succeeded(t, activating, model.OpRestoreActivate)

	for name, tt := range map[string]struct {
		s       model.State
		command command
		refused bool
	}{
		"backups in an older format":                        {old, withBackups(old, "/a"), true},
		"a restore in an older format":                      {old, restore, true},
		"a fence during a backup":                           {apply(t, backingUp, transitions(beginFailover)), steps(kill), false},
		"a staging step during a backup":                    {backingUp, steps(step(model.OpStage, "n1")), false},
		"two backup steps on a node":                        {backingUp, backupStep(idle, model.OpBackupVerify, "n1", ""), true},
		"expiry before any verification":                    {idle, backupStep(idle, model.OpBackupExpire, "n2", ""), true},
		"expiry of the verified backup":                     {verified, backupStep(idle, model.OpBackupExpire, "n2", "b2"), true},
		"expiry that keeps the verified backup":             {verified, backupStep(idle, model.OpBackupExpire, "n2", "b1"), false},
		"expiry during a restore":                           {copying, backupStep(idle, model.OpBackupExpire, "n3", "b1"), true},
		"a repository change during a restore":              {copying, withBackups(copying, "/b"), true},
		"a second restore":                                  {copying, restore, true},
		"fencing before the copy is done":                   {copying, beginFence, true},
		"a fence outside its phase":                         {ready, fencePrimary, true},
		"activation before the commit":                      {fenced, backupStep(fenced, model.OpRestoreActivate, "n2", ""), true},
		"commit without a fence":                            {fencing, commitRestore, true},
		"commit after lease expiry without a survey answer": {leaseExpired, commitRestore, true},
		"commit after a survey answer":                      {surveyed, commitRestore, false},
		"unfence while fencing":                             {fenced, steps(step(model.OpUnfence, "n1")), true},
		"cancel while fencing":                              {fenced, cancel, false},
		"unfence after a cancel":                            {apply(t, fenced, cancel), steps(step(model.OpUnfence, "n1")), false},
		"cancel after the commit":                           {activating, cancel, true},
		"promotion of the old data":                         {activating, promote, true},
		"a clone of the old data":                           {activating, steps(step(model.OpClone, "n3")), true},
		"promotion of the restored data":                    {starting, promote, false},
	} {
		tt.command.At = t0.Add(time.Minute)
		if _, _, err := state.Apply(tt.s, tt.command); errors.Is(err, model.ErrRefused) != tt.refused {
			t.Errorf("%s: got %v, want refused: %t", name, err, tt.refused)
		}
	}

	done := ended(t, apply(t, starting, promote), model.Result{History: "h2"})
	if !done.Restore.In(model.RestoreComplete) || done.IsSuperseded("id-n2") || !done.IsSuperseded("id-n1") ||
		done.Backups.FullFrom == 0 {
		t.Errorf("after the promotion: restore %+v, superseded %v, backups %+v", done.Restore, done.Superseded, done.Backups)
	}
	if !copying.Restore.In(model.RestoreCopying) || idle.Backups.Verified != nil {
		t.Error("Apply has changed an earlier state")
	}
}

func TestRestoreSurvivesInterruptions(t *testing.T) {
	t.Parallel()
	for interrupted, want := range map[bool]int{false: 5, true: model.MaxInterruptions + 5} {
		s := enforced(t)
		s.Format = model.FormatInPlace
		s = apply(t, succeeded(t, apply(t, s, withBackups(s, "/a")), model.OpBackupVerify), ask(model.RequestRestore, nil))
		attempts := 0
		for ; s.Restore.Open() && attempts <= want; attempts++ {
			s = apply(t, s, transitions(change{Kind: model.TransitionPlaceRestore, Node: "id-n2", Slot: "db"}))
			s = apply(t, s, backupStep(s, model.OpRestoreCopy, "n2", ""))
			s = apply(t, s, command{Outcomes: []model.Outcome{
				{Step: s.LastStep, Status: model.StatusFailed, Result: model.Result{Interrupted: interrupted}},
			}})
		}
		if attempts != want {
			t.Errorf("interrupted: %t; the restore ended after %d attempts, want %d", interrupted, attempts, want)
		}
	}
}

func TestInterruptedVerificationIsCleanedUp(t *testing.T) {
	t.Parallel()
	s := promoted(t)
	s.Format = model.FormatControls
	s = apply(t, s, withBackups(s, "/a"))
	s = apply(t, s, backupStep(s, model.OpBackupVerify, "n2", ""))
	s = apply(t, s, command{Outcomes: []model.Outcome{{Step: s.LastStep, Status: model.StatusFailed}}})
	if got := s.Backups.Leftovers; len(got) != 1 || got[0] != "id-n2" {
		t.Errorf("got leftovers on %v, want them on n2", got)
	}
	if got := succeeded(t, s, model.OpRestoreDiscard).Backups.Leftovers; len(got) > 0 {
		t.Errorf("got leftovers on %v after the discard", got)
	}
}

func TestInterruptedBackupOfStandbyClusterIsCleanedUp(t *testing.T) {
	t.Parallel()
	for _, standby := range []*model.StandbyState{nil, {Epoch: 1}} {
		s := promoted(t)
		s.Format = model.FormatOperations
		d := withBackups(s, "/a").Accept.Document
		d.Backups.Second = &model.SecondBackupPolicy{Repository: model.Repository{Path: "/b"}}
		s = apply(t, s, accept(d))
		args := &model.BackupArgs{Service: "db", Repository: s.SecondBackups.Repository, Second: true}
		s = apply(t, s, steps(with(step(model.OpBackupCreate, "n2"), model.Args{Backup: args})))
		s.Standby = standby
		s = apply(t, s, command{Outcomes: []model.Outcome{{Step: s.LastStep, Status: model.StatusFailed}}})
		if got := s.Backups.Leftovers; len(got) > 0 != (standby != nil) {
			t.Errorf("standby %v: got leftovers on %v", standby, got)
		}
	}
}

func TestBackupStepsDoNotCrowdOutOtherSteps(t *testing.T) {
	t.Parallel()
	s := promoted(t)
	s.Format = model.FormatControls
	s = apply(t, s, withBackups(s, "/a"))
	others := len(s.Steps)
	for range 40 {
		s = succeeded(t, s, model.OpBackupCreate)
	}
	last := s.Steps[len(s.Steps)-1]
	if len(s.Steps) != others+32 || last.Outcome.Result.Backup.Catalog != nil || s.Backups.Catalog.Newest() == nil {
		t.Errorf("got %d steps beside %d others; the last result is %+v", len(s.Steps)-others, others, last.Outcome.Result.Backup)
	}
}

// An older agent would ignore these targets, and restore the latest point.
func TestNewerRestoreTargetsNeedFormatOperations(t *testing.T) {
	t.Parallel()
	for _, bootstrap := range []model.BackupBootstrap{
		{RestorePoint: "a"}, {BeforeXID: 900}, {AfterXID: 900}, {FromBackup: "b1"},
	} {
		for _, format := range []uint32{model.FormatControls, model.FormatOperations} {
			s := promoted(t)
			s.Format = format
			s = apply(t, s, withBackups(s, "/a"))
			d := s.Accepted.Document
			d.Generation++
			d.Backups = &model.BackupPolicy{Repository: d.Backups.Repository, Bootstrap: &bootstrap}
			restore := ask(model.RequestRestore, nil)
			restore.Request.Restore = d.Backups.BootstrapTarget()
			for _, c := range []command{restore, accept(d)} {
				c.At = t0.Add(time.Minute)
				if _, _, err := state.Apply(s, c); errors.Is(err, model.ErrRefused) != (format < model.FormatOperations) {
					t.Errorf("%+v in format %d: got %v", bootstrap, format, err)
				}
			}
		}
	}
}
