package ndb

import (
	"errors"
	"slices"
	"testing"

	"ferryman/dbhooks/ndb/internal/configini"
	"ferryman/dbhooks/ndb/internal/product"
	"ferryman/model"
)

func TestRonDBGrowsOnlyWithASafeRelease(t *testing.T) {
	t.Parallel()
	const refused = "only to RonDB 26.02.19"
	for name, tt := range map[string]struct {
		running, next string
		second        model.PlacementStage // of a second group, unless it is empty
		count         int
		want          string
	}{
		"a safe release":                    {running: "26.02.19", next: "26.02.19", count: 4},
		"an older release":                  {running: "26.02.18", next: "26.02.18", count: 4, want: refused},
		"an older release without growth":   {running: "26.02.18", next: "26.02.18", count: 2},
		"a newer series without the fix":    {running: "26.10.3", next: "26.10.3", count: 4, want: refused},
		"an upgrade at the same time":       {running: "26.02.18", next: "26.02.19", count: 4, want: refused},
		"a downgrade while rows still move": {running: "26.02.19", next: "26.02.18", second: model.StageRedistributing, count: 4, want: refused},
	} {
		t.Run(name, func(t *testing.T) {
			topology := &model.Topology{MaxGroups: 4, Services: []model.Placement{{ID: 1, Role: RoleData, Group: "0"}}}
			if tt.second != "" {
				topology.Services = append(topology.Services, model.Placement{ID: 4, Role: RoleData, Group: "1", Stage: tt.second})
			}
			s := model.State{Topology: topology, Complete: map[model.Part]model.Goal{model.PartDatabase: {Target: model.Target{Version: tt.running}}}}
			next := model.Database{Version: tt.next, Roles: map[string]model.RoleSpec{RoleData: {Count: tt.count}}}
			expectError(t, errors.Join(RonDBDescriptor().CheckRoles(s, next)...), tt.want)
		})
	}
}

func TestRonDBDeclaresItsFutureGroups(t *testing.T) {
	t.Parallel()
	const none = configini.NoGroup
	c := newFakeCluster(t, product.RonDB, 49)
	for stage, want := range map[model.PlacementStage][]int{
		model.StageAnnounced:      {0, 0, 0, none, none, none, none, none, none},
		model.StageJoining:        {0, 0, 0, none, none, none, none, none, none},
		model.StageRedistributing: {0, 0, 0, 1, 1, 1, none, none, none},
	} {
		config, err := c.engine.(*managementNode).Generate(&model.Topology{MaxGroups: 3, Replicas: 1, Services: []model.Placement{
			{ID: 1, Role: RoleData, Group: "0", Address: "n2:11860"},
			{ID: 4, Role: RoleData, Group: "1", Address: "n3:11860", Stage: stage},
			{ID: 49, Role: RoleManagement, Address: "n1:1186"},
		}}, nil)
		must(t, err)
		var groups, active []int
		for _, n := range config.OfKind(configini.Data) {
			if groups = append(groups, config.Number(n, "NodeGroup", -1)); config.Active(n) {
				active = append(active, n.ID)
			}
		}
		if !slices.Equal(groups, want) || !slices.Equal(active, []int{1, 4}) {
			t.Errorf("%s: got the groups %v and the active nodes %v", stage, groups, active)
		}
	}
}
