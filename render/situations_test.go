package render_test

import (
	"time"

	"ferryman/model"
)

// Hand-written cluster states that an operator may encounter.

var now = time.Date(2026, 5, 4, 3, 2, 1, 0, time.UTC)

func before(d time.Duration) time.Time { return now.Add(-d) }

const (
	old  = "1.0.0"
	next = "1.1.0"
)

func member(id model.NodeID, name string) model.Member {
	return model.Member{ID: id, Name: name, Address: name + ".example.com:7440", Want: model.WantActive, Joined: before(26 * time.Hour),
		Services: []model.Service{{Slot: "db", Engine: "demodb", Address: name + ".example.com:7441"}}}
}

func replica(id model.NodeID, name, version string) model.NodeView {
	return model.NodeView{Known: true, Reachable: true, CaughtUp: true, Contact: before(time.Second), HealthySince: before(20 * time.Minute),
		Status: model.NodeStatus{ID: id, Name: name, Cluster: "orders-0123abcd", Agent: model.Target{Version: "0.2.0"},
			Services: []model.ServiceStatus{{Slot: "db", Engine: "demodb", Unit: model.UnitState{Active: true},
				Instance: model.Instance{Running: true, Initialised: true, Role: model.RoleReplica, Version: version, Position: 5829, Streaming: true, Healthy: true}}}}}
}

func primary(id model.NodeID, name, version string) model.NodeView {
	v := replica(id, name, version)
	in := &v.Status.Services[0].Instance
	in.Role, in.Streaming, in.Writable = model.RolePrimary, false, true
	return v
}

// healthy is a cluster of three at rest under generation 6.
func healthy() model.Report {
	complete := model.Goal{Generation: 6, Target: model.Target{Version: old}}
	return model.Report{Time: now,
		State: model.State{
			Cluster: "orders-0123abcd",
			Accepted: &model.Accepted{At: before(3 * time.Hour), Document: model.Document{Cluster: "orders", Generation: 6, Nodes: 3,
				Database: model.Database{Engine: "demodb", Version: old}}},
			Members:     map[model.NodeID]model.Member{"a1": member("a1", "n1"), "b2": member("b2", "n2"), "c3": member("c3", "n10")},
			Initialised: true,
			Primary:     model.Primary{Node: "a1", Slot: "db", Epoch: 2, Since: before(2 * time.Hour)},
			Rollout: &model.Rollout{Generation: 6, Opened: before(3 * time.Hour), Ended: before(170 * time.Minute), Parts: map[model.Part]model.PartProgress{
				model.PartAgents: {Status: model.PartComplete}, model.PartDatabase: {Status: model.PartComplete, To: complete, From: complete}}},
		},
		View: model.View{Self: "b2", Term: 7, Since: before(time.Hour),
			Nodes: map[model.NodeID]model.NodeView{"a1": primary("a1", "n1", old), "b2": replica("b2", "n2", old), "c3": replica("c3", "n10", old)},
			Raft:  map[model.NodeID]model.Suffrage{"a1": model.Voter, "b2": model.Voter, "c3": model.Voter}},
		Decision: model.Decision{Waits: []model.Wait{{Rule: model.RuleUpgrade, Code: "complete", Reason: "generation 6 is done"}}},
	}
}

// forming is a newly bootstrapped cluster: one member, one joining node, and one unreachable node.
func forming() model.Report {
	first := member("a1", "n1")
	first.Joined = before(4 * time.Second)
	newcomer := member("b2", "n2")
	newcomer.Joined = before(time.Second)
	mute := member("c3", "n3")
	mute.Joined = before(3 * time.Second)
	v := replica("a1", "n1", "")
	v.HealthySince = time.Time{}
	v.Status.Services[0].Instance = model.Instance{Reason: "nothing is listening on n1.example.com:7441"}
	return model.Report{Time: now,
		State: model.State{Cluster: "orders-0123abcd", Members: map[model.NodeID]model.Member{"a1": first, "b2": newcomer, "c3": mute},
			Refused:     &model.Refusal{At: before(2 * time.Second), Reason: "desired state:2: nodse: unknown key; did you mean nodes?\ndesired state:3: expires: is over"},
			HostRequest: &model.HostRequest{Total: 3, At: before(3 * time.Second), Answered: true}},
		View: model.View{Self: "a1", Since: before(4 * time.Second), Nodes: map[model.NodeID]model.NodeView{"a1": v, "c3": {Error: "dial tcp: i/o timeout"}}, Raft: map[model.NodeID]model.Suffrage{"a1": model.Voter}},
		Decision: model.Decision{Waits: []model.Wait{
			{Rule: model.RuleMembers, Code: "document", Reason: "no desired state was accepted yet"},
			{Rule: model.RuleMembers, Code: "join", Node: "b2", Reason: "n2 catches up"}}},
	}
}

// found is a cluster whose nodes have databases that are not adopted yet.
func found() model.Report {
	r := healthy()
	r.State.Primary = model.Primary{}
	n1, n2 := r.View.Nodes["a1"].Status.Services, r.View.Nodes["b2"].Status.Services
	n1[0].Address, n2[0].Address = "n1.example.com:7441", "n2.example.com:7441"
	n1[0].Instance.Adoption = &model.Adoption{Changes: []string{"redis.conf:3: maxmemory-policy: does not hold: the document says otherwise"}}
	n2[0].Instance.Adoption = &model.Adoption{Wrong: []string{"a Sentinel at 10.0.0.9 gives it orders too: end it first"}}
	n2[0].Unit.Active, n2[0].Unit.Other, n2[0].Unit.Unfit = false, "process 7", "process 7 answers on n2.example.com:7441"
	return r
}

// midRollout is updating n10. n2 is done, and the primary n1 is pending.
func midRollout() model.Report {
	r := healthy()
	from, to := model.Goal{Generation: 6, Target: model.Target{Version: old}}, model.Goal{Generation: 7, Target: model.Target{Version: next, RestartGeneration: 1}}
	r.State.Accepted.At = before(2 * time.Minute)
	r.State.Accepted.Document.Generation, r.State.Accepted.Document.Database.Version = 7, next
	r.State.Past = []model.Rollout{*r.State.Rollout}
	r.State.Rollout = &model.Rollout{Generation: 7, Opened: before(2 * time.Minute),
		Parts: map[model.Part]model.PartProgress{
			model.PartAgents: {Status: model.PartComplete},
			model.PartDatabase: {Status: model.PartOpen, From: from, To: to,
				Finished: []model.FinishedUpdate{{Node: "b2", Began: before(90 * time.Second), Ended: before(80 * time.Second), Version: next}}}},
		Updates: map[model.NodeID]model.NodeUpdate{"c3": {Part: model.PartDatabase, Began: before(12 * time.Second), Goal: to}}}
	r.State.Steps = []model.Step{
		{ID: 40, Op: model.OpStop, Node: "c3", Service: "db", Attempt: 1, Rule: model.RuleUpgrade, Since: before(11 * time.Second), Outcome: &model.Outcome{Status: model.StatusDone}},
		{ID: 41, Op: model.OpStart, Node: "c3", Service: "db", Attempt: 2, Rule: model.RuleUpgrade, Since: before(9 * time.Second), Args: model.Args{Version: next}},
	}
	r.View.Nodes["b2"] = replica("b2", "n2", next)
	v := replica("c3", "n10", next)
	v.HealthySince = time.Time{}
	v.Status.Services[0].Instance = model.Instance{Role: model.RoleReplica, Reason: "does not answer yet"}
	r.View.Nodes["c3"] = v
	r.Decision = model.Decision{
		Steps:       []model.Step{{Op: model.OpCheckpoint, Node: "a1", Service: "db", Attempt: 1, Rule: model.RuleUpgrade}},
		Transitions: []model.Transition{{Kind: model.TransitionEndUpdate, Node: "c3"}, {Kind: model.TransitionPart, Part: model.PartDatabase, Status: model.PartReverting, Reason: "too slow"}},
		Cancel:      []model.Outcome{{Step: 41, Reason: "its passage is over"}},
		Waits:       []model.Wait{{Rule: model.RuleUpgrade, Code: "budget", Node: "a1", Reason: "n10 is down, and maxUnavailable is 1"}}}
	return r
}

// misspelt has a parameter that no node's database knows.
func misspelt() model.Report {
	r := midRollout()
	r.State.Rollout.Updates, r.State.Steps = nil, nil
	part := r.State.Rollout.Parts[model.PartDatabase]
	part.Finished, part.To = nil, model.Goal{Generation: 7, Target: model.Target{Version: old, RestartGeneration: 1, Parameters: map[string]string{"maxmemry": "1gb"}}}
	r.State.Rollout.Parts[model.PartDatabase] = part
	r.Decision = model.Decision{Waits: []model.Wait{{Rule: model.RuleUpgrade, Code: "preflight", Node: "b2", Reason: "n2 is not ready for 1.0.0: maxmemry: unknown"}}}
	return r
}

// departed has events of a removed node, and an unabbreviated history ID.
func departed() model.Report {
	r := healthy()
	id := model.NodeID("73b9f70b60ef40d8")
	r.State.Events = []model.Event{
		{Seq: 1, Time: before(10 * time.Minute), Kind: "primary", Node: id, Text: "n7 accepts writes in epoch 1, from position 0 of history 7ca04556e83b6b89018bd8ad484cdc52814d5e85"},
		{Seq: 2, Time: before(9 * time.Minute), Kind: "member", Node: id, Text: "n7 left: fewer nodes are wanted"}}
	return r
}

// waiting combines a pause, a dead node, a node in maintenance and a switchover.
func waiting() model.Report {
	r := midRollout()
	r.State.Paused = &model.Hold{By: "kim", Reason: "backup runs", At: before(5 * time.Minute), Until: now.Add(55 * time.Minute)}
	r.State.Frozen = &model.Hold{By: "uid 1007", At: before(50 * time.Hour)}
	r.State.Accepted.Document.Paused = true
	r.State.Switchover = &model.Switchover{From: "a1", To: "b2", Slot: "db", By: "a rollout", Began: before(3 * time.Second), Committed: true}
	n1 := r.State.Members["a1"]
	n1.Want, n1.Maintenance = model.WantMaintenance, &model.Maintenance{Owner: "n1", Reason: "the agent was told to stop", Until: now.Add(13 * time.Minute)}
	witness := model.Member{ID: "d4", Name: "w1", Address: "w1.example.com:7440", Witness: true, Want: model.WantLeaving, Why: "asked by kim"}
	r.State.Members["a1"], r.State.Members["d4"] = n1, witness
	v := r.View.Nodes["a1"]
	v.Reachable, v.Contact, v.Error = false, before(95*time.Second), "connection refused"
	v.Status.Services[0].Instance.Writable, v.Status.Services[0].Instance.Fenced = false, true
	r.View.Nodes["a1"] = v
	v = replica("d4", "w1", "")
	v.CaughtUp, v.Status.Services, v.Status.Problems = false, nil, []string{"data_dir is 97 % full; make room"}
	v.Status.Installed = "0.3.0"
	r.View.Nodes["d4"], r.View.Raft["d4"] = v, model.Nonvoter
	v = replica("b2", "n2", next)
	v.Status.Services[0].Instance.Lag = 3 << 20
	r.View.Nodes["b2"] = v
	r.Decision = model.Decision{Waits: []model.Wait{
		{Rule: model.RuleUpgrade, Code: "paused", Reason: "paused by kim; `ferryman rollout resume` goes on"},
		{Rule: model.RuleRepair, Code: "maintenance", Node: "a1", Reason: "n1 is away on purpose"}}}
	return r
}

// replaced has an unreachable former primary and its replacement.
func replaced() model.Report {
	r := healthy()
	v := r.View.Nodes["a1"]
	v.Reachable, v.Contact, v.Error = false, before(95*time.Second), "connection refused"
	r.View.Nodes["a1"], r.View.Nodes["b2"] = v, primary("b2", "n2", old)
	r.State.Primary = model.Primary{Node: "b2", Slot: "db", Epoch: 3, Since: before(time.Minute)}
	return r
}

// twoVotes has automatic failover active, but too few voters to decide one.
func twoVotes() model.Report {
	r := healthy()
	r.State.Primary.Lease = &model.Lease{Length: model.DefaultLeaseTTL, Longest: model.DefaultLeaseTTL, Enforced: true}
	delete(r.State.Members, "c3")
	delete(r.View.Raft, "c3")
	return r
}

// reverted has rolled back automatically and quarantined the failed release.
func reverted() model.Report {
	r := healthy()
	why := "start on n10 failed: the process ended before the database answered; its log ends with:\nlistening on :7441\ndemodb: cannot read its data"
	from, to := model.Goal{Generation: 6, Target: model.Target{Version: old}}, model.Goal{Generation: 7, Target: model.Target{Version: next}}
	r.State.Accepted.At = before(10 * time.Minute)
	r.State.Accepted.Document.Generation, r.State.Accepted.Document.Database.Version = 7, next
	r.State.Past = []model.Rollout{*r.State.Rollout}
	r.State.Past[0].Parts[model.PartDatabase] = model.PartProgress{Status: model.PartComplete, From: from, To: from,
		Finished: []model.FinishedUpdate{{Node: "b2", Began: before(179 * time.Minute), Ended: before(178 * time.Minute), Version: old}, {Node: "gone", Began: before(177 * time.Minute), Ended: before(177*time.Minute - 800*time.Millisecond)}}}
	r.State.Rollout = &model.Rollout{Generation: 7, Opened: before(10 * time.Minute), Ended: before(9*time.Minute + 53*time.Second),
		Parts: map[model.Part]model.PartProgress{
			model.PartAgents:   {Status: model.PartComplete},
			model.PartDatabase: {Status: model.PartReverted, From: from, To: to, Reason: why}}}
	r.State.Quarantined = map[string]model.Quarantine{"sha256:beef": {Key: "demodb/1.1.0", Reason: why, Generation: 7, At: before(9 * time.Minute)}}
	r.State.Events = []model.Event{
		{Seq: 1, Time: before(10 * time.Minute), Kind: "rollout", Text: "the rollout of generation 7 began"},
		{Seq: 2, Time: before(594 * time.Second), Kind: "step", Node: "c3", Text: why, Bad: true},
		{Seq: 3, Time: before(593 * time.Second), Kind: "rollout", Text: "the rollout of generation 7 ended after 7s"}}
	r.Decision.Waits[0].Reason = "generation 7 is done"
	return r
}

// aside is a cluster after two failovers, with the old primary's diverged data preserved.
func aside() model.Report {
	r := healthy()
	svc := &r.View.Nodes["b2"].Status.Services[0]
	svc.Instance.SetAside = []model.Aside{{Path: "/var/lib/redis/set-aside-2", Bytes: 543162, Since: before(time.Minute)}, {Path: "/var/lib/redis/set-aside-1", Bytes: 5 << 20, Since: before(72 * time.Hour)}}
	return r
}

// detailed is a cluster whose databases report details and every kind of warning.
func detailed() model.Report {
	r := healthy()
	const gib = 1 << 30
	address := func(name string) string { return name + ".example.com:7441" }
	for id, d := range map[model.NodeID]model.Detail{
		"a1": {Place: "1/16C5", Timeline: 5, Encoding: "UTF8", Locale: "C.UTF-8", Checksums: true, Disk: &model.Disk{Free: 81*gib + 5, Size: 100 * gib},
			Streams: []model.Stream{{Name: address("n2"), State: "streaming", Sync: "quorum"}, {Name: address("n10"), State: "streaming", Sync: "quorum", Behind: model.Duration(2345 * time.Millisecond)}},
			Slots: []model.Slot{{Name: "debezium", Logical: true, Keeps: 12*gib + 345}, {Name: "ferryman_n2", Active: true, Keeps: 400}, {Name: "old", Lost: true},
				{Name: "ferryman_n4", Keeps: 3 * gib, Left: gib, Lasts: model.Duration(7 * time.Minute)}},
			Archive: &model.Archiving{Waiting: 12, Last: before(time.Hour), Failed: before(5 * time.Second), File: "000000050000000100000016"}},
		"b2": {Place: "1/16C5", Timeline: 5, Archive: &model.Archiving{Waiting: 1}, Restart: []model.Pending{{Name: "max_connections", Old: "100", New: "123"}}},
		"c3": {Place: "1/1600", Timeline: 4, Received: 9000, Replayed: 808, HeldBy: "process 4711", Archive: &model.Archiving{Waiting: 20}, Disk: &model.Disk{Path: "/srv/wal", Free: 3 * gib, Size: 100 * gib}},
	} {
		s := &r.View.Nodes[id].Status.Services[0]
		s.Address, s.Instance.Detail = address(r.View.Nodes[id].Status.Name), &d
	}
	r.View.Nodes["c3"].Status.Services[0].Instance.Lag = 123456789
	return r
}
