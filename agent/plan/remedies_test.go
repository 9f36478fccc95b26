package plan_test

import (
	"strings"
	"testing"
	"time"

	"ferryman/agent/plan"
	"ferryman/model"
)

// A removal waits for the database, which waits for the absent data node.
func TestStoppedClusterAdvisesHowToStartWithoutAHost(t *testing.T) {
	t.Parallel()
	const partialStart = "; bring n2 back, or make sure that n2 is down, then run `ferryman partial-start` on n1, " +
		"then run `ferryman partial-start` on n3, then run `ferryman partial-start` on n4"
	for _, tt := range []struct {
		name           string
		absent         []string
		down, shutdown bool
		want           string
	}{
		{"a data host after a planned stop", []string{"n2"}, true, true, partialStart},
		{"a data host after an outage", []string{"n2"}, true, false, strings.TrimPrefix(partialStart, "; bring n2 back")},
		{"a whole group", []string{"n1", "n2"}, true, true, "if all hosts of node group 0 are lost, restore a backup"},
		{"a normal start", nil, true, true, "the cluster is starting"},
		{"a host without data", []string{"n6"}, true, true, "`ferryman leave n6`"},
		{"a data host of a running database", []string{"n2"}, false, true, "`ferryman leave n2`"},
	} {
		x := running(t)
		for i := 1; i <= 4 && tt.down; i++ {
			x.instance(string(id(i)), func(in *model.Instance) { in.Healthy, in.Work = false, &model.Work{What: "is starting"} })
		}
		began := t0
		for _, name := range tt.absent {
			x.silent(name, 2*time.Minute)
			began = t0.Add(-2 * time.Minute)
		}
		if tt.shutdown {
			x.s.Shutdown = &model.Shutdown{Phase: model.ShutdownStarting, Since: began}
		}
		got := waits(plan.Next(x.s, x.v, t0))
		if !strings.Contains(got, tt.want) || !strings.Contains(tt.want, "leave") && strings.Contains(got, "ferryman leave") {
			t.Errorf("%s: got waits %s, want the advice %q", tt.name, got, tt.want)
		}
	}
}
