package render_test

import (
	"bytes"
	"fmt"
	"io"
	"strings"
	"testing"
	"time"

	"ferryman/agent/plan/assess"
	"ferryman/model"
	"ferryman/render"
)

// withRoles returns a database of two node groups during an upgrade. Data node 2 is starting, the
// agent of data node 3 is unreachable, and an SQL node is being added.
func withRoles() model.Report {
	now := time.Date(2026, 5, 4, 3, 2, 1, 0, time.UTC)
	t := &model.Topology{Generation: 3, Replicas: 2, Created: true, Roles: []model.RoleTraits{
		{Name: "management", Arbitrates: true}, {Name: "data", Grouped: true},
		{Name: "sql", Clients: true, NoDowngrade: true},
	}}
	r := model.Report{Time: now, View: model.View{
		Self: "n1", Nodes: map[model.NodeID]model.NodeView{}, Raft: map[model.NodeID]model.Suffrage{},
	}}
	r.State = model.State{
		Cluster: "orders-0123", Topology: t, Members: map[model.NodeID]model.Member{},
		Complete: map[model.Part]model.Goal{model.PartDatabase: {Target: model.Target{Version: "9.7.2"}}},
		Accepted: &model.Accepted{At: now.Add(-time.Minute), Document: model.Document{
			Generation: 2, Nodes: 5, Database: model.Database{Engine: "ndb", Version: "9.7.3"},
		}},
	}
	add := func(host int, p model.Placement, change func(*model.Instance)) {
		p.Host, p.Slot = fmt.Sprint("n", host), p.Role
		p.Node, p.Address = model.NodeID(p.Host), p.Host+":1186"
		svc := model.Service{Slot: p.Slot, Tier: p.Role}
		m := r.State.Members[p.Node]
		m.ID, m.Name, m.Zone, m.Want = p.Node, p.Host, []string{"a", "b"}[host%2], model.WantActive
		m.Services = append(m.Services, svc)
		in := model.Instance{
			Running: true, Healthy: true, Version: "9.7.2", Detail: &model.Detail{Node: &model.NodeDetail{}},
			Membership: &model.Membership{Generation: 3, Connected: []int{1, 2, 3, 4, 49, 53}},
		}
		if p.Group != "" {
			in.Detail.Node = &model.NodeDetail{Arbitrator: new(49), MemoryUsed: 3 << 30, MemoryTotal: 4 << 30}
		}
		if change != nil {
			change(&in)
		}
		v := r.View.Nodes[p.Node]
		v.Known, v.Reachable, v.CaughtUp, v.Contact = true, host != 3, true, now.Add(-20*time.Second)
		v.Status.Services = append(v.Status.Services, model.ServiceStatus{
			Service: svc, Instance: in, Unit: model.UnitState{Active: in.Running},
		})
		r.State.Members[p.Node], r.View.Nodes[p.Node], r.View.Raft[p.Node] = m, v, model.Voter
		if p.ID > 0 {
			t.Services = append(t.Services, p)
		}
	}
	stopped := func(in *model.Instance) { *in = model.Instance{} }
	add(1, model.Placement{ID: 1, Role: "data", Group: "0"}, nil)
	add(2, model.Placement{ID: 2, Role: "data", Group: "0"}, func(in *model.Instance) {
		in.Healthy, in.Work = false, &model.Work{What: "is starting"}
		in.Detail.Node = &model.NodeDetail{StartPhase: new(4)}
	})
	add(3, model.Placement{ID: 3, Role: "data", Group: "1"}, nil)
	add(4, model.Placement{ID: 4, Role: "data", Group: "1"}, func(in *model.Instance) {
		in.Membership.Needs, in.Membership.Why = model.NeedsRestart, "DataMemory has changed"
	})
	add(5, model.Placement{ID: 49, Role: "management"}, nil)
	add(5, model.Placement{ID: 53, Role: "sql"}, func(in *model.Instance) { in.Writable = true })
	add(1, model.Placement{ID: 54, Role: "sql", Stage: model.StageAnnounced}, stopped)
	add(2, model.Placement{Role: "sql"}, stopped)
	return r
}

func TestPagesWithRoles(t *testing.T) {
	t.Parallel()
	for name, draw := range map[string]func(io.Writer, model.Report, render.Options) error{
		"status-roles": render.Status,
		"plan-roles":   render.Plan,
		"adoption-roles": func(w io.Writer, r model.Report, _ render.Options) error {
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
	change := func(r model.Report, node model.NodeID, i int, f func(*model.ServiceStatus)) {
		f(&r.View.Nodes[node].Status.Services[i])
	}
	stop := func(s *model.ServiceStatus) { s.Unit, s.Instance = model.UnitState{}, model.Instance{} }
	for name, tt := range map[string]struct {
		fault  func(model.Report)
		status model.WriteStatus
		code   string
	}{
		"one member of each group serves": {func(model.Report) {}, model.WritesAvailable, ""},
		"a group is down while the SQL node has not noticed": {
			func(r model.Report) { change(r, "n1", 0, stop) }, model.WritesUnavailable, "group-down",
		},
		"the other member of a group has lost only its agent": {
			func(r model.Report) { change(r, "n4", 0, stop) }, model.WritesAvailable, "",
		},
		"a restarted agent has not observed its data node yet": {
			func(r model.Report) {
				change(r, "n1", 0, func(s *model.ServiceStatus) { stop(s); s.Instance.Reason = model.NotObserved })
			}, model.WritesAvailable, "",
		},
		"the only SQL node is down": {
			func(r model.Report) { change(r, "n5", 1, stop) }, model.WritesUnavailable, "no-server",
		},
		"commits have stalled on the only SQL node": {
			func(r model.Report) {
				change(r, "n5", 1, func(s *model.ServiceStatus) { s.Instance.CommitsStalled = true })
			}, model.WritesUnavailable, "commits-stalled",
		},
		"the agent of the only SQL node is unreachable": {
			func(r model.Report) { delete(r.View.Nodes, "n5") }, model.WritesUnknown, "unreachable",
		},
	} {
		r := withRoles()
		tt.fault(r)
		if w := assess.Writes(r); w.Status != tt.status || w.Code != tt.code {
			t.Errorf("%s: writes are %+v, want %s (%s)", name, w, tt.status, tt.code)
		}
	}
}

func TestRolloutLastsUntilServicesHaveTheirData(t *testing.T) {
	t.Parallel()
	for _, tt := range []struct {
		dataNodes int
		stage     model.PlacementStage
		want      string
	}{
		{6, model.StageActive, "in progress: database.roles is not in effect: services have yet to be added"},
		{4, model.StageJoining, "in progress: database.roles is not in effect: services have yet to be added"},
		{4, model.StageRedistributing, "in progress: database.roles is not in effect: the data are being redistributed"},
		{4, model.StageActive, "generation 2, completed"},
	} {
		r, complete := withRoles(), model.PartProgress{Status: model.PartComplete}
		r.State.Rollout = &model.Rollout{Generation: 2, Opened: r.Time.Add(-time.Minute), Ended: r.Time,
			Parts: map[model.Part]model.PartProgress{model.PartAgents: complete, model.PartDatabase: complete}}
		r.State.Accepted.Document.Database.Roles = map[string]model.RoleSpec{
			"management": {Count: 1}, "data": {Count: tt.dataNodes}, "sql": {Count: 2},
		}
		r.State.Topology.Services[3].Stage, r.State.Topology.Services[6].Stage = tt.stage, model.StageActive
		var got bytes.Buffer
		if err := render.Status(&got, r, render.Options{}); err != nil || !strings.Contains(got.String(), tt.want) {
			t.Errorf("%+v: %v\n%s", tt, err, &got)
		}
	}
}

func TestWritesWithRolesLastUntilTheServersHaveStopped(t *testing.T) {
	t.Parallel()
	r := withRoles()
	r.State.Shutdown = &model.Shutdown{Phase: model.ShutdownStopping, Since: r.Time.Add(-time.Minute)}
	if w := assess.Writes(r); w.Status != model.WritesAvailable {
		t.Errorf("while the SQL node serves, writes are %+v", w)
	}
	r.View.Nodes["n5"].Status.Services[1].Instance = model.Instance{}
	if w := assess.Writes(r); w.Code != model.CodeStopped || !w.Since.IsZero() {
		t.Errorf("afterwards they are %+v; want them stopped, from when the leader saw that", w)
	}
}
