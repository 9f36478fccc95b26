package plan_test

import (
	"slices"
	"testing"
	"time"

	"ferryman"
	"ferryman/agent/plan"
	"ferryman/agent/state"
)

// blank returns a new database with roles whose desired state has backups.bootstrap.
func blank(t *testing.T) *sit {
	x := running(t).document(func(d *ferryman.Document) {
		d.Backups = &ferryman.BackupPolicy{Repository: ferryman.Repository{Path: "/b"}, Bootstrap: &ferryman.BackupBootstrap{}}
	})
	x.s.Blank, x.s.Backups = true, &ferryman.BackupState{Repository: x.s.BackupPolicy().Repository.String()}
	for _, name := range []string{"n1", "n2"} {
		x.service(name, func(s *ferryman.ServiceStatus) { s.Backups = &ferryman.BackupTraits{NeedsEmpty: true} })
	}
	return x
}

// advance commits decisions until one has a backup or restore step, and returns that step.
func (x *sit) advance(t *testing.T, now time.Time) (st ferryman.Step) {
	t.Helper()
	for range 5 {
		d := plan.Next(x.s, x.v, now)
		x.apply(t, state.Command{At: now, Moves: d.Moves, Steps: d.Steps})
		if i := slices.IndexFunc(x.s.Ledger, func(st ferryman.Step) bool { return st.Open() && st.Args.Backup != nil }); i >= 0 {
			return x.s.Ledger[i]
		}
	}
	return st
}

func TestBootstrapOfADatabaseWithRoles(t *testing.T) {
	t.Parallel()
	x, now := blank(t), t0
	run := func(op ferryman.Op, invalid bool) {
		t.Helper()
		st := x.advance(t, now)
		if st.Op != op {
			t.Fatalf("got step %q, want %q; the restore is %+v", st.Op, op, x.s.Restore)
		}
		o := ferryman.Outcome{Step: st.ID, Status: ferryman.StatusDone}
		o.Result.Backup = &ferryman.BackupResult{Invalid: invalid, Restored: &ferryman.RestorePoint{Backup: "b1"}}
		if invalid {
			o.Status, o.Reason = ferryman.StatusFailed, "raise DataMemory"
		}
		x.apply(t, state.Command{At: now, Outcomes: []ferryman.Outcome{o}})
	}

	run(ferryman.OpRestoreCopy, false)
	run(ferryman.OpRestoreActivate, true)
	if x.s.Restore.Open() {
		t.Fatal("a failed load keeps the restore open, and so holds the rollout that would fix it")
	}
	run(ferryman.OpRestoreDiscard, false)
	if st := x.advance(t, now); st.Op != "" || !waitsFor(plan.Next(x.s, x.v, now), "raise DataMemory") {
		t.Fatalf("got step %q, want neither a backup nor a retry yet, and a wait with the cause", st.Op)
	}

	now = now.Add(time.Minute)
	run(ferryman.OpRestoreCopy, false)
	run(ferryman.OpRestoreActivate, false)
	if !x.s.Restore.In(ferryman.RestoreComplete) || x.s.AwaitsBootstrap() {
		t.Fatalf("after the load, the restore is %+v", x.s.Restore)
	}
	run(ferryman.OpBackupPrepare, false)
}

func TestLoadWaitsForItsNode(t *testing.T) {
	t.Parallel()
	x := blank(t)
	copying := x.advance(t, t0)
	x.apply(t, state.Command{Outcomes: []ferryman.Outcome{{
		Step: copying.ID, Status: ferryman.StatusDone,
		Result: ferryman.Result{Backup: &ferryman.BackupResult{Restored: &ferryman.RestorePoint{Backup: "b1"}}},
	}}})
	lost := x.advance(t, t0).Node
	x.silent(x.s.NodeName(lost), time.Hour).advance(t, t0)
	if !x.s.Restore.In(ferryman.RestoreActivating) || !waitsFor(plan.Next(x.s, x.v, t0), "ferryman pause") {
		t.Fatalf("the restore is %+v; only its node can undo a load, so it should wait and name the way out", x.s.Restore)
	}
	x.apply(t, state.Command{Request: &ferryman.Request{Kind: ferryman.RequestUnmanage, By: "a test"}})
	if !x.s.Restore.In(ferryman.RestoreFailed) {
		t.Errorf("after a pause, the restore is %+v", x.s.Restore)
	}
}

func TestIncompleteTablesAreNotBackedUp(t *testing.T) {
	t.Parallel()
	x := blank(t)
	for _, result := range []ferryman.BackupResult{{Restored: &ferryman.RestorePoint{}}, {Invalid: true, Partial: true}} {
		o := ferryman.Outcome{Step: x.advance(t, t0).ID, Status: ferryman.StatusDone, Result: ferryman.Result{Backup: &result}}
		if result.Invalid {
			o.Status, o.Reason = ferryman.StatusFailed, "interrupted"
		}
		x.apply(t, state.Command{Outcomes: []ferryman.Outcome{o}})
	}
	x.s.Blank, x.s.Backups.Leftovers = false, nil // as after `ferryman restore`
	x.s.Backups.Prepare = ferryman.BackupAttempts{Step: 1, Began: t0}
	if st := x.advance(t, t0); st.Op != "" {
		t.Fatalf("got step %q while the tables are incomplete", st.Op)
	}
	x.apply(t, state.Command{Request: &ferryman.Request{Kind: ferryman.RequestCancelRestore, By: "a test"}})
	if st := x.advance(t, t0); st.Op != ferryman.OpBackupCreate {
		t.Errorf("got step %q after the operator accepted the tables, want a backup", st.Op)
	}
}

func TestArbitratorIsNotRemovedIfOneHostWouldBecomeCritical(t *testing.T) {
	t.Parallel()
	x := running(t).count("data", 2)
	topology := x.s.Topology
	beside := topology.Services[4]
	beside.ID, beside.Node, beside.Host, beside.Zone = 50, topology.Services[0].Node, "n1", "a"
	topology.Services = slices.Insert(slices.Delete(topology.Services, 2, 4), 3, beside)
	healthy := x.v.Nodes[id(5)].Status.Services[0]
	healthy.Address = "n1:mgm"
	topology.Services[3].Address = healthy.Address
	x.member("n1", func(m *ferryman.Member) { m.Services = append(m.Services, healthy.Service) })
	x.view("n1", func(v *ferryman.NodeView) { v.Status.Services = append(v.Status.Services, healthy) })
	x.instance("n5", func(in *ferryman.Instance) { in.Healthy = false })
	if d := plan.Next(x.s, x.v, t0); !waitsFor(d, "allowColocation") {
		t.Errorf("got moves %v and waits %v, want a wait for consent", d.Moves, d.Waits)
	}
}
