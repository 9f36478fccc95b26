package render_test

import (
	"bytes"
	"fmt"
	"io"
	"testing"
	"time"

	"ferryman"
	"ferryman/internal/render"
)

// withRoles returns a database of two node groups during an upgrade. Data node 2 is starting, the
// agent of data node 3 is unreachable, and an SQL node is being added.
func withRoles() ferryman.Report {
	now := time.Date(2026, 5, 4, 3, 2, 1, 0, time.UTC)
	t := &ferryman.Topology{Generation: 3, Replicas: 2, Created: true, Roles: []ferryman.RoleTraits{
		{Name: "management", Arbitrates: true}, {Name: "data", Grouped: true},
		{Name: "sql", Clients: true, NoDowngrade: true},
	}}
	r := ferryman.Report{Time: now, View: ferryman.View{
		Self: "n1", Nodes: map[ferryman.NodeID]ferryman.NodeView{}, Raft: map[ferryman.NodeID]ferryman.Suffrage{},
	}}
	r.State = ferryman.State{
		Cluster: "orders-0123", Topology: t, Members: map[ferryman.NodeID]ferryman.Member{},
		Complete: map[ferryman.Part]ferryman.Goal{ferryman.PartDatabase: {Target: ferryman.Target{Version: "9.7.2"}}},
		Accepted: &ferryman.Accepted{At: now.Add(-time.Minute), Document: ferryman.Document{
			Generation: 2, Nodes: 5, Database: ferryman.Database{Engine: "ndb", Version: "9.7.3"},
		}},
	}
	add := func(host int, p ferryman.Placement, change func(*ferryman.Instance)) {
		p.Host, p.Slot = fmt.Sprint("n", host), p.Role
		p.Node, p.Address = ferryman.NodeID(p.Host), p.Host+":1186"
		svc := ferryman.Service{Slot: p.Slot, Tier: p.Role}
		m := r.State.Members[p.Node]
		m.ID, m.Name, m.Zone, m.Want = p.Node, p.Host, []string{"a", "b"}[host%2], ferryman.WantActive
		m.Services = append(m.Services, svc)
		in := ferryman.Instance{
			Running: true, Healthy: true, Version: "9.7.2", Detail: &ferryman.Detail{Node: &ferryman.NodeDetail{}},
			Membership: &ferryman.Membership{Generation: 3, Connected: []int{1, 2, 3, 4, 49, 53}},
		}
		if p.Group != "" {
			in.Detail.Node = &ferryman.NodeDetail{Arbitrator: new(49), MemoryUsed: 3 << 30, MemoryTotal: 4 << 30}
		}
		if change != nil {
			change(&in)
		}
		v := r.View.Nodes[p.Node]
		v.Known, v.Reachable, v.CaughtUp, v.Contact = true, host != 3, true, now.Add(-20*time.Second)
		v.Status.Services = append(v.Status.Services, ferryman.ServiceStatus{
			Service: svc, Instance: in, Unit: ferryman.UnitState{Active: in.Running},
		})
		r.State.Members[p.Node], r.View.Nodes[p.Node], r.View.Raft[p.Node] = m, v, ferryman.Voter
		if p.ID > 0 {
			t.Services = append(t.Services, p)
		}
	}
	stopped := func(in *ferryman.Instance) { *in = ferryman.Instance{} }
	add(1, ferryman.Placement{ID: 1, Role: "data", Group: "0"}, nil)
	add(2, ferryman.Placement{ID: 2, Role: "data", Group: "0"}, func(in *ferryman.Instance) {
		in.Healthy, in.Work = false, &ferryman.Work{What: "is starting"}
		in.Detail.Node = &ferryman.NodeDetail{StartPhase: new(4)}
	})
	add(3, ferryman.Placement{ID: 3, Role: "data", Group: "1"}, nil)
	add(4, ferryman.Placement{ID: 4, Role: "data", Group: "1"}, func(in *ferryman.Instance) {
		in.Membership.Needs, in.Membership.Why = ferryman.NeedsRestart, "DataMemory has changed"
	})
	add(5, ferryman.Placement{ID: 49, Role: "management"}, nil)
	add(5, ferryman.Placement{ID: 53, Role: "sql"}, func(in *ferryman.Instance) { in.Writable = true })
	add(1, ferryman.Placement{ID: 54, Role: "sql", Stage: ferryman.StageAnnounced}, stopped)
	add(2, ferryman.Placement{Role: "sql"}, stopped)
	return r
}

func TestPagesWithRoles(t *testing.T) {
	t.Parallel()
	for name, draw := range map[string]func(io.Writer, ferryman.Report, render.Options) error{
		"status-roles": render.Status,
		"plan-roles":   render.Plan,
		"adoption-roles": func(w io.Writer, r ferryman.Report, _ render.Options) error {
			return render.TopologyAdoption(w, r, r.State.Topology)
		},
	} {
		var got bytes.Buffer
		if err := draw(&got, withRoles(), render.Options{}); err != nil {
			t.Fatal(err)
		}
		compare(t, name, got.Bytes())
	}
}

func TestWritesWithRoles(t *testing.T) {
	t.Parallel()
	change := func(r ferryman.Report, node ferryman.NodeID, i int, f func(*ferryman.ServiceStatus)) {
		f(&r.View.Nodes[node].Status.Services[i])
	}
	stop := func(s *ferryman.ServiceStatus) { s.Unit, s.Instance = ferryman.UnitState{}, ferryman.Instance{} }
	for name, tt := range map[string]struct {
		fault  func(ferryman.Report)
		status ferryman.WriteStatus
		code   string
	}{
		"one member of each group serves": {func(ferryman.Report) {}, ferryman.WritesAvailable, ""},
		"a group is down while the SQL node has not noticed": {
			func(r ferryman.Report) { change(r, "n1", 0, stop) }, ferryman.WritesUnavailable, "group-down",
		},
		"the other member of a group has lost only its agent": {
			func(r ferryman.Report) { change(r, "n4", 0, stop) }, ferryman.WritesAvailable, "",
		},
		"a restarted agent has not observed its data node yet": {
			func(r ferryman.Report) {
				change(r, "n1", 0, func(s *ferryman.ServiceStatus) { stop(s); s.Instance.Reason = ferryman.NotObserved })
			}, ferryman.WritesAvailable, "",
		},
		"the only SQL node is down": {
			func(r ferryman.Report) { change(r, "n5", 1, stop) }, ferryman.WritesUnavailable, "no-server",
		},
		"commits have stalled on the only SQL node": {
			func(r ferryman.Report) {
				change(r, "n5", 1, func(s *ferryman.ServiceStatus) { s.Instance.CommitsStalled = true })
			}, ferryman.WritesUnavailable, "commits-stalled",
		},
		"the agent of the only SQL node is unreachable": {
			func(r ferryman.Report) { delete(r.View.Nodes, "n5") }, ferryman.WritesUnknown, "unreachable",
		},
	} {
		r := withRoles()
		tt.fault(r)
		if w := r.AssessWrites(); w.Status != tt.status || w.Code != tt.code {
			t.Errorf("%s: writes are %+v, want %s (%s)", name, w, tt.status, tt.code)
		}
	}
}
