package plan_test

import (
	"slices"
	"testing"
	"time"

	"ferryman/agent/plan"
	"ferryman/model"
)

func TestRestoreDoesNotFenceUntilEnoughReplicasCanBeCloned(t *testing.T) {
	t.Parallel()
	for name, tt := range map[string]struct {
		space           *model.CopyRoom
		disk            *model.Disk
		blocked, warned bool
	}{
		"enough space":                 {&model.CopyRoom{Beside: 1 << 30}, nil, false, false},
		"too little":                   {&model.CopyRoom{Beside: 9}, nil, true, false},
		"unknown space":                {nil, nil, false, false},
		"a small disk that compresses": {nil, &model.Disk{Free: 5, Size: 9}, false, true},
		"a small disk among others":    {&model.CopyRoom{Beside: 1 << 30}, &model.Disk{Free: 5, Size: 9}, false, false},
		"a small disk for the WAL":     {nil, &model.Disk{Path: "/data/redo", Free: 5, Size: 9}, false, false},
	} {
		x := backedUp(func(b *backupState) { b.Listed, b.Catalog.Backups[0].Size = t0, 10 }).silent("n3", time.Second).
			document(func(d *model.Document) {
				d.Database.Durability, d.Database.SyncReplicas = model.DurabilityRequired, 1
			}).instance("n1", func(in *instance) { in.Room, in.Detail = tt.space, &model.Detail{Disk: tt.disk} }).
			service("n2", func(s *model.ServiceStatus) { s.Backups = &model.BackupTraits{WALDirectory: "redo"} })
		x.s.Restore = &model.Restore{Phase: model.RestorePreparing}
		preview, err := plan.PreviewRestore(model.Report{Time: t0, State: x.s, View: x.v})
		x.s.Restore = &model.Restore{Phase: model.RestoreReady, Since: t0, Node: "n2", Slot: "db",
			Restored: &model.RestorePoint{Backup: "b1"}}
		d := plan.Next(x.s, x.v, t0)
		fences := slices.ContainsFunc(d.Transitions, func(m model.Transition) bool { return m.Kind == model.TransitionFenceRestore })
		previewed := slices.ContainsFunc(d.Waits, func(w model.Wait) bool { return w.Reason == preview.Obstacle })
		if err != nil || fences == tt.blocked || previewed != tt.blocked {
			t.Errorf("%s: got %s, waits %s; the preview gave %q, %v", name, acts(d), waits(d), preview.Obstacle, err)
		}
		if (preview.SpaceWarning != "") != tt.warned {
			t.Errorf("%s: got the warning %q", name, preview.SpaceWarning)
		}
	}
}

func TestRestoreJudgesDiskSpaceByTheSizeAfterReplay(t *testing.T) {
	t.Parallel()
	for _, tt := range []struct {
		backup, restored model.Bytes
		fences           bool
	}{{22 << 20, 462 << 20, false}, {22 << 20, 357 << 20, false}, {22 << 20, 200 << 20, true}, {462 << 20, 22 << 20, true}} {
		x := backedUp(func(b *backupState) { b.Catalog.Backups[0].Size = tt.backup }).silent("n3", time.Second).
			document(func(d *model.Document) {
				d.Database.Durability, d.Database.SyncReplicas = model.DurabilityRequired, 1
			}).instance("n1", func(in *instance) { in.Room = &model.CopyRoom{Beside: 237 << 20} })
		x.s.Restore = &model.Restore{Phase: model.RestoreReady, Since: t0, Node: "n2", Slot: "db",
			Restored: &model.RestorePoint{Backup: "b1", Size: tt.restored}}
		d := plan.Next(x.s, x.v, t0)
		if slices.ContainsFunc(d.Transitions, func(m model.Transition) bool { return m.Kind == model.TransitionFenceRestore }) != tt.fences {
			t.Errorf("%+v: got %s, waits %s", tt, acts(d), waits(d))
		}
	}
}

func TestRestoreDoesNotFenceUntilAReplicaCanHoldItsTablespaces(t *testing.T) {
	t.Parallel()
	for name, tt := range map[string]struct {
		needs, checked, problem string
		fences                  bool
	}{
		"no tablespaces":              {"", "", "", true},
		"an old volume is unwritable": {"", "", "read-only", false},
		"not checked yet":             {"/ts", "", "", false},
		"checked for another copy":    {"/ts", "/other", "", false},
		"the check has failed":        {"/ts", "/ts", "read-only", false},
		"the check has passed":        {"/ts", "/ts", "", true},
	} {
		x := backedUp(nil).silent("n3", time.Second).document(func(d *model.Document) {
			d.Database.Durability, d.Database.SyncReplicas = model.DurabilityRequired, 1
		}).instance("n1", func(in *instance) { in.CheckedNeeds, in.CannotClone = tt.checked, tt.problem })
		x.s.Restore = &model.Restore{Phase: model.RestoreReady, Since: t0, Node: "n2", Slot: "db",
			Restored: &model.RestorePoint{Backup: "b1", Needs: tt.needs}}
		d := plan.Next(x.s, x.v, t0)
		if slices.ContainsFunc(d.Transitions, func(m model.Transition) bool { return m.Kind == model.TransitionFenceRestore }) != tt.fences {
			t.Errorf("%s: got %s, waits %s", name, acts(d), waits(d))
		}
	}
}

func TestDemotionChecksTheRepositoryFirst(t *testing.T) {
	t.Parallel()
	const prepare = model.OpBackupPrepare
	demoting := func() *sit {
		return backedUp(nil).standbyBlock(model.StandbyPolicy{Demote: true}).service("n1", func(s *model.ServiceStatus) {
			s.Launched.Parameters = map[string]string{model.ParameterArchive: "on"}
		})
	}
	rejected := model.Outcome{Status: model.StatusFailed, Result: model.Result{Backup: &model.BackupResult{Invalid: true}}}
	try(t, []row{
		{"the repository is checked before the fence", demoting(), "backup-prepare n1", "standby-demotion"},
		{"a check from before the request is repeated", demoting().did(prepare, "n1", ago(2*time.Hour)), "backup-prepare n1", ""},
		{"an unreachable repository is checked again", demoting().failed(prepare, "n1", backupArgs), "backup-prepare n1", "standby-demotion"},
		{"the primary is fenced if the repository is reachable", demoting().did(prepare, "n1", backupArgs), "fence n1 epoch 3", ""},
		{"the primary is fenced if the other site owns the repository", demoting().ended(prepare, "n1", rejected, backupArgs), "fence n1 epoch 3", ""},
		{"a superseded primary is fenced although the budget is used up", demoting().ended(prepare, "n1", rejected, backupArgs).
			service("n1", func(s *model.ServiceStatus) { s.Traits.FenceStops = true }).stopped("n2").
			did(model.OpStop, "n2", func(st *step) { st.Rule = model.RuleRepair }), "fence n1 epoch 3", ""},
	})
}

func TestNewNodeIsNotRemovedAsSurplusAtOnce(t *testing.T) {
	t.Parallel()
	joined := func(age time.Duration) *sit {
		return calm(3).add("n4").member("n4", func(m *model.Member) { m.Joined = t0.Add(-age) })
	}
	lowered := joined(time.Second)
	lowered.s.Accepted.At = t0
	try(t, []row{
		{"a node that has just joined is kept", joined(time.Second), "", "shrink"},
		{"the node leaves if nodes is not raised in time", joined(6 * time.Minute), "want n4 leaving", ""},
		{"the node leaves immediately if nodes was lowered after it joined", lowered, "want n4 leaving", ""},
	})
}

func TestDemotionRecoversAPrimaryThatCrashedDuringItsFence(t *testing.T) {
	t.Parallel()
	crashed := func(fences int) *sit {
		x := calm(3).standbyBlock(model.StandbyPolicy{Demote: true}).stopped("n1")
		for range fences {
			x.failed(model.OpFence, "n1", func(st *model.Step) { st.Rule, st.Args.Epoch = model.RuleStandby, 3 })
			x.s.Steps[len(x.s.Steps)-1].Outcome.Ended = t0.Add(-time.Minute)
		}
		return x.instance("n1", func(in *instance) { in.Fenced = true })
	}
	try(t, []row{
		{"the fence is retried after one failure", crashed(1), "fence n1 epoch 3", ""},
		{"the primary is started after three failed fences", crashed(3), "start n1", "standby-demotion"},
	})
}
