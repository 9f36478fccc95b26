//go:build e2e

package dashboard

import (
	"fmt"
	"time"

	"ferryman/agent/plan/assess"
	"ferryman/model"
)

// sample builds the report of an invented cluster. Node IDs equal node names.
type sample struct{ model.Report }

var zones = []string{"eu-west-1a", "eu-west-1b", "eu-west-1c"}

const (
	day          = 24 * time.Hour
	agentVersion = "0.3.0"
)

func (s *sample) ago(d time.Duration) time.Time { return s.Time.Add(-d) }

// newSample returns a cluster without members, whose last rollout is complete.
func newSample(name, engine, version string, nodes int) *sample {
	s := &sample{model.Report{Time: time.Now().UTC()}}
	goal := model.Goal{Generation: 41, Target: model.Target{Version: version}}
	s.State = model.State{
		Format: 3, Cluster: name + "-0123abcd", Initialised: true, Members: map[model.NodeID]model.Member{},
		Accepted: &model.Accepted{At: s.ago(6 * day), Document: model.Document{
			Cluster: name, Generation: 41, Nodes: nodes, Database: model.Database{Engine: engine, Version: version},
		}},
		Complete: map[model.Part]model.Goal{model.PartDatabase: goal},
		Rollout: &model.Rollout{Generation: 41, Opened: s.ago(6 * day), Ended: s.ago(6*day - 4*time.Second),
			Parts: map[model.Part]model.PartProgress{
				model.PartAgents:   {Status: model.PartComplete},
				model.PartDatabase: {Status: model.PartComplete, From: goal, To: goal},
			}},
	}
	s.View = model.View{Term: 4, Since: s.ago(6 * day),
		Nodes: map[model.NodeID]model.NodeView{}, Raft: map[model.NodeID]model.Suffrage{}}
	s.event(6*day, "rollout", model.EventRolloutStarted, "", "the rollout of generation 41 started")
	s.event(6*day-4*time.Second, "rollout", model.EventRolloutFinished, "",
		"the rollout of generation 41 finished after 4s")
	return s
}

// addService adds a healthy service, and its node if that is new.
func (s *sample) addService(id model.NodeID, zone, slot string) {
	db := s.State.Accepted.Document.Database
	service := model.Service{Slot: slot, Engine: db.Engine, Address: string(id) + ":5432"}
	s.State.Members[id] = model.Member{ID: id, Name: string(id), Zone: zone, Want: model.WantActive,
		Services: append(s.State.Members[id].Services, service)}
	s.View.Raft[id] = model.Voter
	s.View.Nodes[id] = model.NodeView{
		Known: true, Reachable: true, CaughtUp: true, Contact: s.Time, HealthySince: s.ago(6 * day),
		Status: model.NodeStatus{ID: id, Name: string(id), Agent: model.Target{Version: agentVersion},
			Services: append(s.View.Nodes[id].Status.Services, model.ServiceStatus{
				Service: service, Unit: model.UnitState{Active: true},
				Instance: model.Instance{Running: true, Initialised: true, Healthy: true, Version: db.Version},
			})},
	}
}

func (s *sample) instance(id model.NodeID) *model.Instance {
	return &s.View.Nodes[id].Status.Services[0].Instance
}

func (s *sample) changeNode(id model.NodeID, change func(*model.NodeView)) {
	v := s.View.Nodes[id]
	change(&v)
	s.View.Nodes[id] = v
}

func (s *sample) event(age time.Duration, kind string, code model.EventCode, node model.NodeID, text string) {
	s.State.LastEvent++
	bad := code == model.EventFailoverStarted || code == model.EventRolloutRolledBack
	s.State.Events = append(s.State.Events, model.Event{Seq: s.State.LastEvent, Time: s.ago(age), Kind: kind,
		Code: code, Node: node, NodeName: string(node), Text: text, Bad: bad})
}

// replicated returns a healthy cluster of db1 to db3, with db1 as the primary.
func replicated(name, engine, version string) *sample {
	s := newSample(name, engine, version, 3)
	for i, zone := range zones {
		s.addService(model.NodeID(fmt.Sprint("db", i+1)), zone, "db")
	}
	s.View.Self = "db3"
	s.promote("db1")
	return s
}

// promote makes a node the primary, and the others its replicas.
func (s *sample) promote(primary model.NodeID) {
	const head = 0x2A_7F3C_91D8
	history, postgres := "7ca04556e83b6b89018bd8ad484cdc52814d5e85", false
	if s.State.Accepted.Document.Database.Engine == "postgresql" {
		history, postgres = "7391/4/a", true
	}
	lease := model.Duration(5 * time.Second)
	s.State.Accepted.Document.Database.Failover.Mode = model.FailoverAutomatic
	s.State.Primary = model.Primary{Node: primary, Slot: "db", Epoch: s.State.Primary.Epoch + 1, History: history,
		Lease: &model.Lease{Length: lease, Longest: lease, Enforced: true}}
	for id := range s.State.Members {
		in := s.instance(id)
		in.Role, in.Streaming, in.Writable, in.History = model.RoleReplica, true, false, history
		in.Position = head - uint64(id[len(id)-1]-'0')*uint64(len(s.State.Cluster))*1100
		if postgres {
			in.Detail = &model.Detail{Timeline: 4, Encoding: "UTF8", Locale: "C.UTF-8", Checksums: true,
				Disk: &model.Disk{Path: "/var/lib/postgresql", Free: 612 << 30, Size: 1 << 40}}
		}
	}
	in := s.instance(primary)
	in.Role, in.Streaming, in.Writable, in.Position = model.RolePrimary, false, true, head
	if postgres {
		s.State.Primary.SyncReplicas = 1
		in.Detail.Streams = []model.Stream{{Name: "db2:5432", State: "streaming", Sync: "sync"},
			{Name: "db3:5432", State: "streaming", Sync: "async"}}
	}
}

// withBackups adds daily backups, of which the newest has the given age.
func (s *sample) withBackups(age time.Duration) *sample {
	s.State.Accepted.Document.Backups = &model.BackupPolicy{
		At: model.TimeOfDay(s.ago(age + time.Minute).Sub(s.ago(age + time.Minute).Truncate(day))),
	}
	b := &model.BackupState{Repository: "/mnt/backups (" + s.State.Accepted.Document.Cluster + ")",
		Create: model.BackupAttempts{Began: s.ago(age)}, Prepare: model.BackupAttempts{Step: 1}, PreparedEpoch: s.State.Primary.Epoch,
		Verified: &model.Verification{Node: string(s.View.Self), At: s.ago(3 * day)}}
	for i := 13; i >= 0; i-- {
		ended := s.ago(age + time.Duration(i)*day)
		b.Catalog.Backups = append(b.Catalog.Backups,
			model.Backup{ID: ended.Format("20060102"), Began: ended, Ended: ended, Incremental: i%7 != 6})
	}
	if s.State.Accepted.Document.Database.Engine == "postgresql" {
		b.Catalog.Ranges = []model.RestoreRange{{From: b.Catalog.Backups[0].Ended, To: s.ago(20 * time.Second)}}
	}
	s.State.Backups = b
	s.Backups = assess.Backups(s.Report)
	return s
}

// upgrading starts a rollout that has updated db2, and is starting db3.
func (s *sample) upgrading(version string) *sample {
	from := s.State.Complete[model.PartDatabase]
	to := model.Goal{Generation: 42, Target: model.Target{Version: version}}
	doc := &s.State.Accepted.Document
	doc.Generation, doc.Database.Version = 42, version
	s.State.Rollout = &model.Rollout{Generation: 42, Opened: s.ago(110 * time.Second),
		Parts: map[model.Part]model.PartProgress{
			model.PartAgents: {Status: model.PartComplete},
			model.PartDatabase: {Status: model.PartOpen, From: from, To: to, Finished: []model.FinishedUpdate{
				{Node: "db2", Began: s.ago(80 * time.Second), Ended: s.ago(73600 * time.Millisecond), Version: version}}},
		},
		Updates: map[model.NodeID]model.NodeUpdate{
			"db3": {Part: model.PartDatabase, Service: "db", Began: s.ago(4 * time.Second), Goal: to}},
	}
	for i, op := range []model.Op{model.OpDrain, model.OpCheckpoint, model.OpStop, model.OpSwitch,
		model.OpStart} {
		step := model.Step{ID: uint64(i + 1), Op: op, Node: "db3", Service: "db", Attempt: 1,
			Rule: model.RuleUpgrade, Since: s.ago(2 * time.Second), Args: model.Args{Version: version}}
		if op != model.OpStart {
			step.Outcome = &model.Outcome{Status: model.StatusDone}
		}
		s.State.Steps = append(s.State.Steps, step)
	}
	s.instance("db2").Version = version
	s.changeNode("db2", func(v *model.NodeView) { v.HealthySince = s.ago(73 * time.Second) })
	db3 := s.instance("db3")
	db3.Version, db3.Healthy, db3.Streaming, db3.Work = version, false, false, &model.Work{What: "is starting"}
	s.Decision.Waits = []model.Wait{{Rule: model.RuleUpgrade, Code: "budget", Node: "db1",
		Reason: "maxUnavailable is 1, and 1 node(s) are already unavailable (db3)"}}
	s.event(110*time.Second, "document", model.EventDesiredAccepted, "", "generation 42 was accepted")
	s.event(110*time.Second, "rollout", model.EventRolloutStarted, "", "the rollout of generation 42 started")
	s.event(80*time.Second, "passage", model.EventNodeUpdateStarted, "db2", "updating the database on db2 to "+version)
	s.event(73600*time.Millisecond, "passage", model.EventNodeUpdateCompleted, "db2",
		"updated the database on db2 to "+version+" in 6.4s")
	s.event(4*time.Second, "passage", model.EventNodeUpdateStarted, "db3", "updating the database on db3 to "+version)
	return s
}

// baking starts a rollout that waits after its canary, db2.
func (s *sample) baking(version string) *sample {
	db3 := *s.instance("db3")
	s.upgrading(version)
	*s.instance("db3"), s.State.Rollout.Updates, s.State.Steps = db3, nil, nil
	s.State.Events = s.State.Events[:len(s.State.Events)-1]
	s.Decision.Waits = []model.Wait{{Rule: model.RuleUpgrade, Code: "bake",
		Reason: "the canary's bake time ends in 8m46s; run `ferryman rollout continue` to skip it"}}
	return s
}

// rolledBack adds a rollout that failed on its canary.
func (s *sample) rolledBack(version, reason string) *sample {
	old := s.instance("db2").Version
	s.baking(version)
	part := s.State.Rollout.Parts[model.PartDatabase]
	part.Status, part.Reason, part.Finished[0].Version = model.PartReverted, reason, old
	s.State.Rollout.Parts[model.PartDatabase], s.State.Rollout.Ended = part, s.ago(70*time.Second)
	s.instance("db2").Version, s.Decision.Waits = old, nil
	s.State.Quarantined = map[string]model.Quarantine{"sha256:beef": {
		Key: s.State.Accepted.Document.Database.Engine + "/" + version, Reason: reason, Generation: 42}}
	s.event(70*time.Second, "rollout", model.EventRolloutRolledBack, "",
		"the database rollout of generation 42 was rolled back: "+reason)
	return s
}

// unreachable makes a node's agent unreachable.
func (s *sample) unreachable(id model.NodeID, age time.Duration) *sample {
	s.changeNode(id, func(v *model.NodeView) {
		v.Reachable, v.Contact, v.Error = false, s.ago(age), "Status call: dial tcp 192.0.2.1:7400: connect: no route to host"
	})
	return s
}

// failedOver adds the events of a past failover to the current primary.
func (s *sample) failedOver(from model.NodeID, age time.Duration) *sample {
	to := s.State.Primary.Node
	s.event(age, "failover", model.EventFailoverStarted, from,
		fmt.Sprintf("failover from %s (epoch 3) started: it has not renewed its lease", from))
	s.event(age-510*time.Millisecond, "failover", model.EventFailoverFenced, from,
		fmt.Sprintf("old primary %s is fenced: its lease (5s) has expired", from))
	s.event(age-548*time.Millisecond, "failover", model.EventFailoverDecided, to,
		fmt.Sprintf("failover from %s chose %s as the new primary after 548ms", from, to))
	s.event(age-790*time.Millisecond, "primary", model.EventPrimaryPromoted, to,
		fmt.Sprintf("%s accepts writes in epoch 4, starting at LSN 2A/7E0011A0 on timeline 4", to))
	return s
}

// failingOver adds a failover that finds no candidate.
func (s *sample) failingOver() *sample {
	s.unreachable("db1", 47*time.Second).failedOver("db1", 42*time.Second)
	s.State.Events = s.State.Events[:len(s.State.Events)-2]
	s.State.Failover = &model.Failover{From: "db1", Slot: "db", Why: "it has not renewed its lease",
		Began: s.ago(42 * time.Second), Proof: "its lease (5s) has expired"}
	s.Decision.Waits = []model.Wait{{Rule: model.RulePrimary, Code: "failover-candidate",
		Reason: "no node can safely replace the primary db1: db2 is more than maxLagBytes behind; bring more nodes " +
			"back, or accept possible data loss with `ferryman failover NODE --primary-is-dead`"}}
	return s
}

// grouped returns an NDB cluster with two node groups, in which data4 is unreachable.
func grouped(name string) *sample {
	s := newSample(name, "ndb", "8.4.6", 7)
	t := &model.Topology{Generation: 1, Replicas: 2, Created: true, Roles: []model.RoleTraits{
		{Name: "mgmd", Arbitrates: true}, {Name: "data", Grouped: true}, {Name: "sql", Clients: true}}}
	place := func(id int, role, group, host, zone string) {
		node := model.NodeID(host)
		s.addService(node, zone, role)
		t.Services = append(t.Services,
			model.Placement{ID: id, Role: role, Group: group, Node: node, Slot: role, Host: host, Zone: zone})
		status := &s.View.Nodes[node].Status.Services[0]
		status.Tier, status.Traits.Tiers, status.Traits.Roles = role, []string{"mgmd", "data", "sql"}, t.Roles
		status.Instance.Group, status.Instance.Writable = group, role == "sql"
		if role == "mgmd" {
			status.Instance.Membership = &model.Membership{ID: id, Connected: []int{1, 2, 3, 49, 51, 52}}
		}
		if group != "" {
			status.Instance.Detail = &model.Detail{Node: &model.NodeDetail{
				State: "STARTED", Arbitrator: new(49), MemoryUsed: 41 << 30, MemoryTotal: 96 << 30}}
		}
	}
	for i := range 4 {
		place(i+1, "data", fmt.Sprint(i/2), fmt.Sprint("data", i+1), zones[i%2])
	}
	place(49, "mgmd", "", "mgm1", zones[2])
	place(51, "sql", "", "sql1", zones[0])
	place(52, "sql", "", "sql2", zones[1])
	s.State.Topology, s.View.Self = t, "mgm1"
	s.State.Accepted.Document.Database.Roles = map[string]model.RoleSpec{"mgmd": {Count: 1}, "data": {Count: 4}, "sql": {Count: 2}}
	return s.unreachable("data4", 38*time.Second)
}
