package membership

import (
	"strings"
	"testing"
	"time"

	"ferryman/agent/rpc"
	"ferryman/model"
)

func TestAddressChangeOfThePrimaryIsChecked(t *testing.T) {
	now := time.Now()
	database := func(in model.Instance) model.NodeStatus {
		svc := model.ServiceStatus{Instance: in, Unit: model.UnitState{Active: in.Version != "the original's"},
			Slot: "db"}
		return model.NodeStatus{Services: []model.ServiceStatus{svc}}
	}
	for _, c := range []struct {
		name      string
		silent    time.Duration
		stopped   bool // the agent announced it
		streaming bool // a replica streams from the old address
		lastIndex uint64
		own       model.Instance
		rebooted  bool // so it cannot prove that it is the host of the old address
		confirmed bool
		lease     time.Duration
		paused    bool
		witness   bool // a witness leads
		want      string
	}{
		{name: "the old host is gone", silent: time.Minute, lastIndex: 10},
		{name: "a possible copy with manual failover", silent: time.Hour, rebooted: true, want: "confirm-move"},
		{name: "a confirmed move", silent: time.Minute, rebooted: true, confirmed: true},
		{name: "a possible copy after the lease has expired", silent: time.Minute, rebooted: true, lease: 10 * time.Second},
		{name: "a possible copy during an extended lease", silent: time.Minute, stopped: true, rebooted: true,
			lease: 15 * time.Minute, want: "confirm-move"},
		{name: "a possible copy during a pause", silent: time.Minute, rebooted: true, lease: 10 * time.Second,
			paused: true, want: "confirm-move"},
		{name: "a possible copy whose original may be in failsafe", silent: time.Minute, rebooted: true,
			lease: 10 * time.Second, witness: true, want: "confirm-move"},
		{name: "a node that reports no Raft index", silent: time.Minute},
		{name: "a stale copy", silent: time.Minute, lastIndex: 9, want: "has run since"},
		{name: "the old host's lease may not have expired", silent: 8 * time.Second, want: "stayed unreachable"},
		{name: "after an announced stop", stopped: true},
		{name: "only the agent has moved", streaming: true, own: model.Instance{Writable: true}},
		{name: "a copy that is connected to the original's database", silent: time.Minute,
			own: model.Instance{Writable: true, Version: "the original's"}, want: "does not run"},
		{name: "the old database is serving", stopped: true, streaming: true, want: "still replicates"},
		{name: "the old address leads to the restarted database", stopped: true, streaming: true,
			own: model.Instance{Replicas: []string{"n2:5432"}}},
	} {
		old := model.Member{ID: "a", Name: "n1", Address: "old:7440",
			Services: []model.Service{{Slot: "db", Address: "old:5432"}}}
		if c.stopped {
			old.Want = model.WantMaintenance
		}
		s := model.State{Members: map[model.NodeID]model.Member{"a": old},
			Primary: model.Primary{Node: "a", Slot: "db"}, Accepted: new(model.Accepted)}
		s.Accepted.Document.Database.Failover = model.FailoverPolicy{
			Mode: model.FailoverAutomatic, LeaseTTL: model.Duration(10 * time.Second)}
		view := model.View{Nodes: map[model.NodeID]model.NodeView{
			"a": {Contact: now.Add(-c.silent), Status: model.NodeStatus{BootID: "old", Applied: 10}},
			"b": {Reachable: true, Status: database(model.Instance{Following: "old:5432", Streaming: c.streaming})},
		}}
		if view.Lease.Quiet = model.Duration(c.silent); c.lease > 0 {
			s.Primary.Lease = &model.Lease{Longest: model.Duration(c.lease), Enforced: true}
		}
		view.Self, s.Members["c"] = "c", model.Member{Witness: c.witness}
		if c.paused {
			s.Unmanaged = new(model.Hold)
		}
		req := rpc.JoinRequest{ID: "a", Address: "new:7440", BootID: "new", LastIndex: c.lastIndex, Confirmed: c.confirmed}
		if !c.rebooted {
			req.Held = old.Address
		}
		err := judgeMove(s, view, req, database(c.own), now)
		if (err == nil) != (c.want == "") || err != nil && !strings.Contains(err.Error(), c.want) {
			t.Errorf("%s: got %v, want %q", c.name, err, c.want)
		}
	}
}
