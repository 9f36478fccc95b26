package lifecycle

import (
	"testing"

	"ferryman/model"
)

func TestStatusLine(t *testing.T) {
	t.Parallel()
	state := model.State{
		Members: map[model.NodeID]model.Member{"1": {ID: "1", Name: "n1"}, "2": {ID: "2", Name: "n2", Maintenance: &model.Maintenance{}}},
		Steps:   []model.Step{{ID: 7, Op: model.OpStart, Service: "db"}},
	}
	service := func(i model.Instance) []model.ServiceStatus {
		return []model.ServiceStatus{{Slot: "db", Instance: i}}
	}
	tests := []struct {
		want   string
		status model.NodeStatus
	}{
		{"not in a cluster yet", model.NodeStatus{ID: "3"}},
		{"waiting for a Raft leader; db is not running", model.NodeStatus{ID: "1", Services: service(model.Instance{Reason: "does not run: nothing listens"})}},
		{"Raft leader; db is primary", model.NodeStatus{ID: "1", Leader: "1", Services: service(model.Instance{Running: true, Healthy: true, Role: model.RolePrimary})}},
		{"Raft follower of n1, in maintenance; db is unhealthy: loads its data; step 7: start db; the disk is slow", model.NodeStatus{ID: "2", Leader: "1",
			Services: service(model.Instance{Running: true, Reason: "loads its data"}), Running: []uint64{7}, Problems: []string{"the disk is slow", "another"}}},
	}
	for _, tt := range tests {
		if got := statusLine(tt.status, state); got != tt.want {
			t.Errorf("got %q, want %q", got, tt.want)
		}
	}
}
