package plan_test

import (
	"strings"
	"testing"

	"ferryman/agent/plan"
	"ferryman/model"
)

func TestRelocationOrder(t *testing.T) {
	t.Parallel()
	misplaced := func(x *sit, names ...string) *sit {
		for _, name := range names {
			x.view(name, func(v *model.NodeView) { v.Status.Host = &model.HostStatus{Boot: "first", Relocates: true} })
		}
		return x
	}
	undone := calm(3)
	undone.s.Major = &model.MajorUpgrade{Phase: model.MajorUndone, Undo: &model.MajorUndo{},
		Nodes: map[model.NodeID]model.MajorStage{"n2": model.StageObsolete}}
	for name, tt := range map[string]struct {
		x    *sit
		want string // the node that is relocated
	}{
		"a replica goes first":                {misplaced(calm(3), "n1", "n2"), "n2"},
		"the primary goes last":               {misplaced(calm(3), "n1"), "n1"},
		"the primary waits for a replica":     {misplaced(calm(3).stopped("n2"), "n1"), ""},
		"the data of an undone upgrade leave": {misplaced(undone, "n2"), ""},
	} {
		var got []string
		for _, step := range plan.Next(tt.x.s, tt.x.v, t0).Steps {
			if step.Op == model.OpHostRelocate {
				got = append(got, string(step.Node))
			}
		}
		if strings.Join(got, " ") != tt.want {
			t.Errorf("%s: got %q, want %q", name, got, tt.want)
		}
	}
}
