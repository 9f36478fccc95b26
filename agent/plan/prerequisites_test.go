package plan_test

import (
	"slices"
	"testing"
	"time"

	"ferryman"
	"ferryman/agent/plan"
)

func TestRestoreKeepsWritesUnlessReplicasCanFollow(t *testing.T) {
	t.Parallel()
	for name, tt := range map[string]struct {
		disk    ferryman.Disk
		blocked bool
	}{
		"enough space":   {ferryman.Disk{Path: "/data", Free: 11, Size: 30}, false},
		"too little":     {ferryman.Disk{Path: "/data", Free: 9, Size: 30}, true},
		"the WAL volume": {ferryman.Disk{Path: "/data/pg_wal", Free: 9, Size: 30}, false},
	} {
		x := backedUp(func(b *backupState) { b.Listed, b.Catalog.Backups[0].Size = t0, 10 }).silent("n3", time.Second).
			document(func(d *ferryman.Document) {
				d.Database.Durability, d.Database.SyncReplicas = ferryman.DurabilityRequired, 1
			}).instance("n1", func(in *instance) { in.Detail = &ferryman.Detail{Disk: &tt.disk} })
		x.s.Restore = &ferryman.Restore{Phase: ferryman.RestorePreparing}
		preview, err := plan.PreviewRestore(ferryman.Report{Time: t0, State: x.s, View: x.v})
		x.s.Restore = &ferryman.Restore{Phase: ferryman.RestoreReady, Since: t0, Node: "n2", Slot: "db",
			Restored: &ferryman.RestorePoint{Backup: "b1"}}
		d := plan.Next(x.s, x.v, t0)
		fences := slices.ContainsFunc(d.Moves, func(m ferryman.Transition) bool { return m.Kind == ferryman.MoveFenceRestore })
		previewed := slices.ContainsFunc(d.Waits, func(w ferryman.Wait) bool { return w.Reason == preview.Obstacle })
		if err != nil || fences == tt.blocked || previewed != tt.blocked {
			t.Errorf("%s: got %s, waits %s; the preview gave %q, %v", name, acts(d), waits(d), preview.Obstacle, err)
		}
	}
}

func TestDemotionChecksTheRepositoryFirst(t *testing.T) {
	t.Parallel()
	const prepare = ferryman.OpBackupPrepare
	demoting := func() *sit {
		return backedUp(nil).standbyBlock(ferryman.StandbyPolicy{Demote: true}).service("n1", func(s *ferryman.ServiceStatus) {
			s.Launched.Parameters = map[string]string{ferryman.ParameterArchive: "on"}
		})
	}
	rejected := ferryman.Outcome{Status: ferryman.StatusFailed, Result: ferryman.Result{Backup: &ferryman.BackupResult{Invalid: true}}}
	try(t, []row{
		{"the repository is checked before the fence", demoting(), "backup-prepare n1", "standby-demotion"},
		{"a check from before the request is repeated", demoting().did(prepare, "n1", ago(2*time.Hour)), "backup-prepare n1", ""},
		{"an unreachable repository is checked again", demoting().failed(prepare, "n1", backupArgs), "backup-prepare n1", "standby-demotion"},
		{"the primary is fenced if the repository is reachable", demoting().did(prepare, "n1", backupArgs), "fence n1 epoch 3", ""},
		{"the primary is fenced if the other site owns the repository", demoting().ended(prepare, "n1", rejected, backupArgs), "fence n1 epoch 3", ""},
	})
}

func TestNewNodeIsNotRemovedAsSurplusAtOnce(t *testing.T) {
	t.Parallel()
	joined := func(age time.Duration) *sit {
		return calm(3).add("n4").member("n4", func(m *ferryman.Member) { m.Joined = t0.Add(-age) })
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
		x := calm(3).standbyBlock(ferryman.StandbyPolicy{Demote: true}).stopped("n1")
		for range fences {
			x.failed(ferryman.OpFence, "n1", func(st *ferryman.Step) { st.Rule, st.Args.Epoch = ferryman.RuleStandby, 3 })
			x.s.Ledger[len(x.s.Ledger)-1].Outcome.Ended = t0.Add(-time.Minute)
		}
		return x.instance("n1", func(in *instance) { in.Fenced = true })
	}
	try(t, []row{
		{"the fence is retried after one failure", crashed(1), "fence n1 epoch 3", ""},
		{"the primary is started after three failed fences", crashed(3), "start n1", "standby-demotion"},
	})
}
