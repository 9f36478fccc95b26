package state_test

import (
	"errors"
	"testing"
	"time"

	"ferryman"
	"ferryman/agent/state"
)

func withBackups(s ferryman.State, path string) command {
	d := s.Accepted.Document
	d.Generation++
	d.Backups = &ferryman.BackupPolicy{Repository: ferryman.Repository{Path: path}}
	return accept(d)
}

func backupStep(s ferryman.State, op ferryman.Op, name, keep string) command {
	args := &ferryman.BackupArgs{Service: "db", Repository: s.Backups.Repository, Keep: keep}
	if s.Restore != nil {
		args.Restore = s.Restore.ID
	}
	st := with(step(op, name), ferryman.Args{Backup: args})
	if op == ferryman.OpRestoreActivate {
		st.Service = "db"
	}
	return steps(st)
}

// succeeded runs a backup or restore step on n2.
func succeeded(t *testing.T, s ferryman.State, op ferryman.Op) ferryman.State {
	t.Helper()
	s = apply(t, s, backupStep(s, op, "n2", ""))
	return ended(t, s, ferryman.Result{Backup: &ferryman.BackupResult{
		Backup: "b1", Restored: &ferryman.RestorePoint{Backup: "b1"},
		Catalog: &ferryman.Catalog{Backups: []ferryman.Backup{{ID: "b1"}}},
	}})
}

func TestBackupAndRestoreSafetyRules(t *testing.T) {
	t.Parallel()
	old := enforced(t)
	old.Format = ferryman.FormatKeys
	idle := old
	idle.Format = ferryman.FormatControls
	idle = apply(t, idle, withBackups(idle, "/a"))
	backingUp := apply(t, idle, backupStep(idle, ferryman.OpBackupCreate, "n1", ""))
	verified := succeeded(t, idle, ferryman.OpBackupVerify)

	restore, cancel := ask(ferryman.RequestRestore, nil), ask(ferryman.RequestCancelRestore, nil)
	beginFence, commitRestore := moves(change{Kind: ferryman.MoveFenceRestore}), moves(change{Kind: ferryman.MoveCommitRestore})
	fencePrimary := steps(with(step(ferryman.OpFence, "n1"), ferryman.Args{Epoch: 1}))
	promote := steps(with(step(ferryman.OpPromote, "n2"), ferryman.Args{Epoch: 2}))
	copying := apply(t, verified, restore, moves(change{Kind: ferryman.MovePlaceRestore, Node: "id-n2", Slot: "db"}))
	ready := succeeded(t, copying, ferryman.OpRestoreCopy)
	fencing := apply(t, ready, beginFence)
	fenced := ended(t, apply(t, fencing, fencePrimary), ferryman.Result{})
	leaseExpired := apply(t, ready, moves(beginFailover), moves(expired))
	surveyed := ended(t, apply(t, leaseExpired, steps(with(step(ferryman.OpPreflight, "n3"), ferryman.Args{Alone: true}))),
		ferryman.Result{})
	activating := apply(t, fenced, commitRestore)
	starting := succeeded(t, activating, ferryman.OpRestoreActivate)

	for name, tt := range map[string]struct {
		s       ferryman.State
		command command
		refused bool
	}{
		"backups in an older format":      {old, withBackups(old, "/a"), true},
		"a restore in an older format":    {old, restore, true},
		"a fence beside a backup":         {apply(t, backingUp, moves(beginFailover)), steps(kill), false},
		"a node step beside a backup":     {backingUp, steps(step(ferryman.OpStage, "n1")), false},
		"two backup steps on a node":      {backingUp, backupStep(idle, ferryman.OpBackupVerify, "n1", ""), true},
		"expiry before any verification":  {idle, backupStep(idle, ferryman.OpBackupExpire, "n2", ""), true},
		"expiry of the verified backup":   {verified, backupStep(idle, ferryman.OpBackupExpire, "n2", "b2"), true},
		"expiry that keeps it":            {verified, backupStep(idle, ferryman.OpBackupExpire, "n2", "b1"), false},
		"expiry during a restore":         {copying, backupStep(idle, ferryman.OpBackupExpire, "n3", "b1"), true},
		"a new repository in a restore":   {copying, withBackups(copying, "/b"), true},
		"a second restore":                {copying, restore, true},
		"fencing before the copy is done": {copying, beginFence, true},
		"a fence outside its phase":       {ready, fencePrimary, true},
		"activation before the commit":    {fenced, backupStep(fenced, ferryman.OpRestoreActivate, "n2", ""), true},
		"commit without a fence":          {fencing, commitRestore, true},
		"commit after the lease alone":    {leaseExpired, commitRestore, true},
		"commit after a survey answer":    {surveyed, commitRestore, false},
		"unfence while fencing":           {fenced, steps(step(ferryman.OpUnfence, "n1")), true},
		"cancel while fencing":            {fenced, cancel, false},
		"unfence after a cancel":          {apply(t, fenced, cancel), steps(step(ferryman.OpUnfence, "n1")), false},
		"cancel after the commit":         {activating, cancel, true},
		"promotion of the old data":       {activating, promote, true},
		"a clone of the old data":         {activating, steps(step(ferryman.OpClone, "n3")), true},
		"promotion of the restored data":  {starting, promote, false},
	} {
		tt.command.At = t0.Add(time.Minute)
		if _, _, err := state.Apply(tt.s, tt.command); errors.Is(err, ferryman.ErrRefused) != tt.refused {
			t.Errorf("%s: got %v, want refused: %t", name, err, tt.refused)
		}
	}

	done := ended(t, apply(t, starting, promote), ferryman.Result{History: "h2"})
	if !done.Restore.In(ferryman.RestoreComplete) || done.IsSuperseded("id-n2") || !done.IsSuperseded("id-n1") ||
		done.Backups.FullFrom == 0 {
		t.Errorf("after the promotion: restore %+v, superseded %v, backups %+v", done.Restore, done.Superseded, done.Backups)
	}
	if !copying.Restore.In(ferryman.RestoreCopying) || idle.Backups.Verified != nil {
		t.Error("Apply has changed an earlier state")
	}
}

func TestInterruptedVerificationIsCleanedUp(t *testing.T) {
	t.Parallel()
	s := promoted(t)
	s.Format = ferryman.FormatControls
	s = apply(t, s, withBackups(s, "/a"))
	s = apply(t, s, backupStep(s, ferryman.OpBackupVerify, "n2", ""))
	s = apply(t, s, command{Outcomes: []ferryman.Outcome{{Step: s.LastStep, Status: ferryman.StatusFailed}}})
	if got := s.Backups.Leftovers; len(got) != 1 || got[0] != "id-n2" {
		t.Errorf("got leftovers on %v, want them on n2", got)
	}
	if got := succeeded(t, s, ferryman.OpRestoreDiscard).Backups.Leftovers; len(got) > 0 {
		t.Errorf("got leftovers on %v after the discard", got)
	}
}

func TestInterruptedBackupOfStandbyClusterIsCleanedUp(t *testing.T) {
	t.Parallel()
	for _, standby := range []*ferryman.StandbyState{nil, {Epoch: 1}} {
		s := promoted(t)
		s.Format = ferryman.FormatOperations
		d := withBackups(s, "/a").Accept.Document
		d.Backups.Second = &ferryman.SecondBackupPolicy{Repository: ferryman.Repository{Path: "/b"}}
		s = apply(t, s, accept(d))
		args := &ferryman.BackupArgs{Service: "db", Repository: s.SecondBackups.Repository, Second: true}
		s = apply(t, s, steps(with(step(ferryman.OpBackupCreate, "n2"), ferryman.Args{Backup: args})))
		s.Standby = standby
		s = apply(t, s, command{Outcomes: []ferryman.Outcome{{Step: s.LastStep, Status: ferryman.StatusFailed}}})
		if got := s.Backups.Leftovers; len(got) > 0 != (standby != nil) {
			t.Errorf("standby %v: got leftovers on %v", standby, got)
		}
	}
}

func TestBackupStepsDoNotCrowdOutOtherSteps(t *testing.T) {
	t.Parallel()
	s := promoted(t)
	s.Format = ferryman.FormatControls
	s = apply(t, s, withBackups(s, "/a"))
	others := len(s.Ledger)
	for range 40 {
		s = succeeded(t, s, ferryman.OpBackupCreate)
	}
	last := s.Ledger[len(s.Ledger)-1]
	if len(s.Ledger) != others+32 || last.Outcome.Result.Backup.Catalog != nil || s.Backups.Catalog.Newest() == nil {
		t.Errorf("got %d steps beside %d others; the last result is %+v", len(s.Ledger)-others, others, last.Outcome.Result.Backup)
	}
}

// An older agent would ignore these targets, and restore the latest point.
func TestExtendedTargetsNeedTheNewestFormat(t *testing.T) {
	t.Parallel()
	for _, bootstrap := range []ferryman.BackupBootstrap{
		{RestorePoint: "a"}, {BeforeXID: 900}, {AfterXID: 900}, {FromBackup: "b1"},
	} {
		for _, format := range []uint32{ferryman.FormatControls, ferryman.FormatOperations} {
			s := promoted(t)
			s.Format = format
			s = apply(t, s, withBackups(s, "/a"))
			d := s.Accepted.Document
			d.Generation++
			d.Backups = &ferryman.BackupPolicy{Repository: d.Backups.Repository, Bootstrap: &bootstrap}
			restore := ask(ferryman.RequestRestore, nil)
			restore.Request.Restore = d.Backups.BootstrapTarget()
			for _, c := range []command{restore, accept(d)} {
				c.At = t0.Add(time.Minute)
				if _, _, err := state.Apply(s, c); errors.Is(err, ferryman.ErrRefused) != (format < ferryman.FormatOperations) {
					t.Errorf("%+v in format %d: got %v", bootstrap, format, err)
				}
			}
		}
	}
}
