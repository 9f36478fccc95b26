package operations

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"ferryman/model"
)

func TestLeaveWarnsAboutQuorum(t *testing.T) {
	t.Parallel()
	of := func(nodes int, mode model.FailoverMode, leaving ...string) (r model.Report) {
		r.State.Members = map[model.NodeID]model.Member{}
		for i := range nodes {
			name := fmt.Sprintf("n%d", i+1)
			m := model.Member{ID: model.NodeID("id-" + name), Name: name, Want: model.WantActive}
			if slices.Contains(leaving, name) {
				m.Want = model.WantLeaving
			}
			r.State.Members[m.ID] = m
		}
		r.State.Accepted = &model.Accepted{Document: model.Document{Generation: 1, Nodes: 3, Database: model.Database{Failover: model.FailoverPolicy{Mode: mode}}}}
		return r
	}
	away := func(r model.Report, names ...string) model.Report {
		r.View.Raft, r.View.Nodes = map[model.NodeID]model.Suffrage{}, map[model.NodeID]model.NodeView{}
		for id, m := range r.State.Members {
			r.View.Raft[id], r.View.Nodes[id] = model.Voter, model.NodeView{Reachable: !slices.Contains(names, m.Name)}
		}
		return r
	}
	for _, test := range []struct {
		name string
		in   model.Report
		node string
		want string
	}{
		{"another of three nodes is unreachable", away(of(3, model.FailoverManual), "n2"), "n3", "n2 is unreachable, so removing n3 would break the quorum"},
		{"the leaving node is unreachable", away(of(3, model.FailoverManual), "n3"), "n3", "a single Raft voter"},
		{"another of five nodes is unreachable", away(of(5, model.FailoverManual), "n2"), "n3", ""},
		{"three of four nodes remain", of(4, model.FailoverAutomatic), "n4", ""},
		{"two of three nodes remain", of(3, model.FailoverManual), "n3", "without n3 the cluster has a single Raft voter and loses quorum"},
		{"two of three nodes remain, with automatic failover", of(3, model.FailoverAutomatic), "id-n3", "automatic failover will be impossible"},
		{"another node is already leaving", of(4, model.FailoverManual, "n1"), "n4", "without n4 the cluster has a single Raft voter"},
		{"node is already leaving", of(3, model.FailoverManual, "n3"), "n3", ""},
		{"two-node cluster already has a single voter", of(2, model.FailoverManual), "n2", ""},
		{"unknown node is left for the cluster to reject", of(2, model.FailoverManual), "n9", ""},
	} {
		if got := leaveWarning(test.in, test.node); !strings.Contains(got, test.want) || (got == "") != (test.want == "") {
			t.Errorf("%s: got %q, want %q", test.name, got, test.want)
		}
	}
}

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
