package cli

import (
	"strings"
	"testing"

	"ferryman/model"
)

func TestCanCommit(t *testing.T) {
	t.Parallel()
	services := []model.ServiceStatus{{Instance: model.Instance{Running: true, Writable: true}}}
	r := model.Report{Writes: model.Writes{Status: model.WritesAvailable, On: "n1"}}
	r.State.Primary = model.Primary{Node: "n2", Epoch: 2}
	r.View.Nodes = map[model.NodeID]model.NodeView{
		"n2": {Reachable: true, Status: model.NodeStatus{Services: services}}}
	if err := CanCommit(r); err != nil {
		t.Errorf("asynchronous primary: %v", err)
	}
	services[0].Instance.ReadOnly = "default_transaction_read_only is on"
	if err := CanCommit(r); err != nil {
		t.Errorf("primary that is read-only by default: %v", err)
	}
	services[0].Instance.SyncReplicas = 1
	if err := CanCommit(r); err == nil || !strings.Contains(err.Error(), "synchronous replicas") {
		t.Errorf("primary without its synchronous replica: got %v", err)
	}
}
