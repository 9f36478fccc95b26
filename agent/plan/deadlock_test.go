package plan_test

import (
	"testing"
	"time"

	"ferryman"
	"ferryman/agent/plan"
)

func TestRestoreBesideOtherRules(t *testing.T) {
	t.Parallel()
	restoring := func(x *sit, phase ferryman.RestorePhase) *sit {
		x.format3().s.Restore = &ferryman.Restore{
			ID: 7, Phase: phase, Since: t0, FirstStep: x.s.LastStep + 1, Node: "n2", Slot: "db",
		}
		return x
	}
	updating := func(x *sit) *sit {
		return restoring(x.upgrade().carrying(ferryman.PartDatabase, "n3"), ferryman.RestoreReady)
	}
	dead := safe(3)
	dead.s.Failover.Dead = true
	readOnly := watched(3).down("n1", time.Hour).instance("n1", func(in *instance) { in.Writable = false })
	for name, tt := range map[string]struct {
		x    *sit
		move ferryman.TransitionKind
		want bool
	}{
		"it waits for a node update":       {updating(calm(3)), ferryman.MoveFenceRestore, false},
		"unless the primary has been lost": {updating(dead), ferryman.MoveCommitRestore, true},
		"its fence causes no failover":     {restoring(readOnly, ferryman.RestoreFencing), ferryman.MoveBeginFailover, false},
	} {
		d, got := plan.Next(tt.x.s, tt.x.v, t0), false
		for _, m := range d.Moves {
			got = got || m.Kind == tt.move
		}
		if got != tt.want {
			t.Errorf("%s: got %q, want %s to be %v", name, acts(d), tt.move, tt.want)
		}
	}
}

func TestDatabaseFixOvertakesAgentsThatWaitForALeavingVoter(t *testing.T) {
	t.Parallel()
	for down, want := range map[time.Duration]string{time.Second: "start n6", time.Hour: "begin-passage n6; start n6"} {
		x := running(t).stopped("n6").down("n6", down).member("n2", leaving)
		x.rollout(func(d *ferryman.Document) {
			d.Database.Roles["sql"], d.Agent.RestartGeneration = ferryman.RoleSpec{Count: 1, Version: "2"}, 1
		})
		if got := actions(t, x); got != want {
			t.Errorf("down for %s: got %q, want %q", down, got, want)
		}
	}
}
