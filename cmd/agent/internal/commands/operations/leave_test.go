package operations

import (
	"strings"
	"testing"

	"ferryman/model"
)

func TestLeaveDescribesAPrimaryOrUnreachableNode(t *testing.T) {
	t.Parallel()
	up, down := model.NodeView{Known: true, Reachable: true}, model.NodeView{Known: true}
	for name, test := range map[string]struct {
		leaver model.Member
		view   model.NodeView
		want   string
	}{
		"the primary":                {model.Member{ID: "primary"}, up, "only after a switchover"},
		"an unreachable primary":     {model.Member{ID: "primary"}, down, "a failover replaces it"},
		"a replica":                  {model.Member{ID: "replica"}, up, ""},
		"an unreachable replica":     {model.Member{ID: "replica"}, down, "only if its agent returns"},
		"a replica not yet observed": {model.Member{ID: "replica"}, model.NodeView{}, ""},
		"an unreachable witness":     {model.Member{ID: "witness", Witness: true}, down, ""},
		"an unknown name":            {model.Member{}, model.NodeView{}, ""},
	} {
		var r model.Report
		r.State.Primary.Node, r.View.Nodes = "primary", map[model.NodeID]model.NodeView{test.leaver.ID: test.view}
		if got := describeLeaver(r, test.leaver); !strings.Contains(got, test.want) || (got == "") != (test.want == "") {
			t.Errorf("%s: got %q, want %q", name, got, test.want)
		}
	}
}
