package membership

import (
	"strings"
	"testing"
	"time"

	"ferryman"
	"ferryman/agent/rpc"
)

func TestJudgeMoveOfThePrimary(t *testing.T) {
	now := time.Now()
	database := func(in ferryman.Instance) ferryman.NodeStatus {
		svc := ferryman.ServiceStatus{Instance: in, Unit: ferryman.UnitState{Active: in.Version != "the original's"}}
		svc.Slot = "db"
		return ferryman.NodeStatus{Services: []ferryman.ServiceStatus{svc}}
	}
	for _, c := range []struct {
		name      string
		silent    time.Duration
		stopped   bool // the agent announced it
		streaming bool // a replica streams from the old address
		lastIndex uint64
		own       ferryman.Instance
		want      string
	}{
		{name: "the old host is gone", silent: time.Minute, lastIndex: 10},
		{name: "an older agent", silent: time.Minute},
		{name: "a stale copy", silent: time.Minute, lastIndex: 9, want: "has run since"},
		{name: "the old host's lease may be running", silent: 8 * time.Second, want: "stayed unreachable"},
		{name: "after an announced stop", stopped: true},
		{name: "only the agent has moved", streaming: true, own: ferryman.Instance{Writable: true}},
		{name: "a copy that looks at the original's database", silent: time.Minute,
			own: ferryman.Instance{Writable: true, Version: "the original's"}, want: "does not run"},
		{name: "the old database is serving", stopped: true, streaming: true, want: "still replicates"},
		{name: "the old address leads to the restarted database", stopped: true, streaming: true,
			own: ferryman.Instance{Replicas: []string{"n2:5432"}}},
	} {
		old := ferryman.Member{ID: "a", Name: "n1", Services: []ferryman.Service{{Slot: "db", Address: "old:5432"}}}
		if c.stopped {
			old.Want = ferryman.WantMaintenance
		}
		s := ferryman.State{Members: map[ferryman.NodeID]ferryman.Member{"a": old},
			Primary: ferryman.Primary{Node: "a", Slot: "db"}, Accepted: new(ferryman.Accepted)}
		s.Accepted.Document.Database.Failover = ferryman.FailoverPolicy{
			Mode: ferryman.FailoverAutomatic, LeaseTTL: ferryman.Duration(10 * time.Second)}
		view := ferryman.View{Nodes: map[ferryman.NodeID]ferryman.NodeView{
			"a": {Contact: now.Add(-c.silent), Status: ferryman.NodeStatus{BootID: "old", Applied: 10}},
			"b": {Reachable: true, Status: database(ferryman.Instance{Following: "old:5432", Streaming: c.streaming})},
		}}
		err := judgeMove(s, view, rpc.JoinRequest{ID: "a", BootID: "new", LastIndex: c.lastIndex}, database(c.own), now)
		if (err == nil) != (c.want == "") || err != nil && !strings.Contains(err.Error(), c.want) {
			t.Errorf("%s: got %v, want %q", c.name, err, c.want)
		}
	}
}
