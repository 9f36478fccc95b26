package main

import (
	"strings"
	"testing"

	"ferryman"
)

func TestPromotionAloneIsNoSuccess(t *testing.T) {
	t.Parallel()
	services := []ferryman.ServiceStatus{{Instance: ferryman.Instance{Running: true, Writable: true}}}
	r := ferryman.Report{Writes: ferryman.Writes{Status: ferryman.WritesAvailable, On: "n1"}}
	r.State.Primary = ferryman.Primary{Node: "n2", Epoch: 2}
	r.View.Nodes = map[ferryman.NodeID]ferryman.NodeView{
		"n2": {Reachable: true, Status: ferryman.NodeStatus{Services: services}}}
	if err := canCommit(r); err != nil {
		t.Errorf("asynchronous primary: %v", err)
	}
	services[0].Instance.ReadOnly = "default_transaction_read_only is on"
	if err := canCommit(r); err != nil {
		t.Errorf("primary that is read-only by default: %v", err)
	}
	services[0].Instance.SyncReplicas = 1
	if err := canCommit(r); err == nil || !strings.Contains(err.Error(), "synchronous replicas") {
		t.Errorf("primary without its synchronous replica: got %v", err)
	}
}
