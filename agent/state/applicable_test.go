package state_test

import (
	"testing"

	"ferryman/agent/state"
	"ferryman/model"
)

func TestInapplicableKeysAreRefusedUnlessStored(t *testing.T) {
	t.Parallel()
	for _, db := range []model.Database{
		{Engine: "redis", Durability: model.DurabilityRequired},
		{Engine: "redis", Access: []string{"host all all all md5"}},
		{Engine: "redis", Parameters: map[string]string{"port": "1"}},
		{Engine: "postgresql", Parameters: map[string]string{"port": "1"}},
		{Engine: "postgresql", Roles: map[string]model.RoleSpec{"data": {Count: 2}}},
		{Engine: "rondb", Version: "26.02.19", Roles: map[string]model.RoleSpec{"rest": {Count: 1}}},
		{Durability: model.DurabilityPreferred},
	} {
		var v model.View
		if db.Engine == "" {
			v.Nodes = map[model.NodeID]model.NodeView{"n1": {Status: model.NodeStatus{Services: []model.ServiceStatus{
				{Engine: "exec", Traits: model.Traits{Ops: []model.Op{model.OpFence}}}}}}}
		}
		doc := model.Document{Nodes: 3, Database: db}
		if state.CheckApplicable(model.State{}, v, doc) == nil {
			t.Errorf("%+v is accepted", db)
		}
		stored := model.State{Accepted: &model.Accepted{Document: doc}}
		doc.Nodes++
		if err := state.CheckApplicable(stored, v, doc); err != nil {
			t.Errorf("%+v blocks another change: %v", db, err)
		}
	}
}

func TestPoolerTakesNoPortOfAMember(t *testing.T) {
	t.Parallel()
	s := model.State{Members: map[model.NodeID]model.Member{"n1": {Address: "n1:7440", Services: []model.Service{{Address: "n1:5432"}}}}}
	for port, accepted := range map[int]bool{0: true, 432: true, 5432: false, 7440: false} {
		doc := model.Document{Database: model.Database{Engine: "postgresql", Pooler: model.PoolerPolicy{Enabled: true, Port: port}}}
		if err := state.CheckApplicable(s, model.View{}, doc); (err == nil) != accepted {
			t.Errorf("port %d: got %v", port, err)
		}
	}
}
