package telemetry_test

import (
	"strings"
	"testing"

	"ferryman/agent/telemetry"
	"ferryman/model"
)

// withTopology returns the facts of a leader with one node group. Its own data node is healthy, the
// one on n2 has lost only its agent, and the one on n3 is down.
func withTopology() telemetry.Facts {
	f := facts()
	data := service("")
	data.Instance.Membership = &model.Membership{Needs: model.NeedsRestart, Connected: []int{1, 2}}
	data.Instance.Detail = &model.Detail{Node: &model.NodeDetail{Arbitrator: new(0), MemoryUsed: 3, MemoryTotal: 4}}
	f.Status.Services = []model.ServiceStatus{data, {Slot: "unused", Spare: true}}
	f.Report.View.Nodes["a1"] = model.NodeView{Status: f.Status, Known: true, Reachable: true}
	f.Report.State.Accepted.Document.Database.Roles = map[string]model.RoleSpec{"data": {Count: 3}}
	f.Report.State.Topology = &model.Topology{
		Roles: []model.RoleTraits{{Name: "data", Grouped: true}},
		Services: []model.Placement{
			{ID: 1, Role: "data", Group: "0", Node: "a1", Host: "n1", Slot: "db"},
			{ID: 2, Role: "data", Group: "0", Node: "b2", Host: "n2", Slot: "db"},
			{ID: 3, Role: "data", Group: "0", Node: "c3", Host: "n3", Slot: "db"},
		},
	}
	return f
}

func TestTopologyMetrics(t *testing.T) {
	t.Parallel()
	got := strings.ReplaceAll(scrape(t, withTopology()), `cluster="`+self.Cluster+`",`, "")
	for _, want := range []string{
		`ferryman_group_members{group="0"} 3`,
		`ferryman_group_members_up{group="0"} 2`,
		`ferryman_role_services_wanted{role="data"} 3`,
		`ferryman_service_outdated{id="1",node="n1",role="data"} 1`,
		`ferryman_database_arbitrator{node="n1",slot="db"} 0`,
		`ferryman_database_memory_used_bytes{node="n1",slot="db"} 3`,
	} {
		if !strings.Contains(got, "\n"+want+"\n") {
			t.Errorf("the metrics lack %s", want)
		}
	}
	if strings.Contains(got, "unused") {
		t.Error("a spare service has metrics, which would show it as down")
	}
}
