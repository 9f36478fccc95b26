package plan_test

import (
	"cmp"
	"fmt"
	"strings"
	"testing"

	"ferryman/agent/plan"
	"ferryman/model"
)

func TestRestoreWithoutRoomChoosesItsNode(t *testing.T) {
	t.Parallel()
	small := func(in *instance) { in.Room.InPlace = 1 << 29 }
	superseded := withoutRoom()
	superseded.s.Superseded = []model.NodeID{"n2"}
	superseded.s.Restore = &model.Restore{Phase: model.RestorePreparing, Consent: model.ConsentTo(model.CostLostWrites)}
	required := withoutRoom().document(func(d *model.Document) { d.Database.Durability = model.DurabilityRequired })
	alone := func(costs ...model.CostKind) *sit {
		x := withoutRoom().document(func(d *model.Document) { d.Nodes, d.Database.Durability = 2, model.DurabilityRequired }).
			instance("n1", func(in *instance) { in.SyncReplicas = 1 })
		delete(x.s.Members, "n3")
		x.s.Primary.SyncReplicas, x.s.Restore = 1, &model.Restore{Phase: model.RestorePreparing, Consent: model.ConsentTo(costs...)}
		return x
	}
	for name, tt := range map[string]struct {
		in   *sit
		want string
	}{
		"the first replica":                    {withoutRoom(), "node n2"},
		"not one that is too small":            {withoutRoom().instance("n2", small), "node n3"},
		"which gets a warning":                 {withoutRoom().instance("n2", small), "n2 has space for 512 MiB"},
		"none if all are too small":            {withoutRoom().instance("n2", small).instance("n3", small), "even without its old data"},
		"not one that an earlier one has left": {superseded, "node n3"},
		"the only replica, with consent":       {alone(model.CostBlockedCommits, model.CostLostWrites), "node n2"},
		"but not without":                      {alone(model.CostLostWrites), "commits would block without n2"},
		"commits must not be left to wait":     {required.instance("n1", small).instance("n2", small), "commits would then lack"},
	} {
		tt.in.s.Backups.Listed, tt.in.s.Restore = t0, cmp.Or(tt.in.s.Restore, &model.Restore{Phase: model.RestorePreparing})
		p, err := plan.PreviewRestore(model.Report{Time: t0, State: tt.in.s, View: tt.in.v})
		if got := fmt.Sprintln("node", p.Node, p.Obstacle, p.SpaceWarning, err); !strings.Contains(got, tt.want) {
			t.Errorf("%s: got %s; want %q", name, got, tt.want)
		}
	}
}
