package render_test

import (
	"time"

	"ferryman"
)

// The situations that a person may meet, made by hand.

var now = time.Date(2026, 5, 4, 3, 2, 1, 0, time.UTC)

func before(d time.Duration) time.Time { return now.Add(-d) }

const (
	old  = "1.0.0"
	next = "1.1.0"
)

func member(id ferryman.NodeID, name string) ferryman.Member {
	return ferryman.Member{ID: id, Name: name, Address: name + ".example.com:7440", Want: ferryman.WantActive, Joined: before(26 * time.Hour),
		Services: []ferryman.Service{{Slot: "db", Engine: "demodb", Address: name + ".example.com:7441"}}}
}

func replica(id ferryman.NodeID, name, version string) ferryman.NodeView {
	return ferryman.NodeView{Known: true, Reachable: true, CaughtUp: true, Contact: before(time.Second), HealthySince: before(20 * time.Minute),
		Status: ferryman.NodeStatus{ID: id, Name: name, Cluster: "orders-0123abcd", Agent: ferryman.Target{Version: "0.2.0"},
			Services: []ferryman.ServiceStatus{{Service: ferryman.Service{Slot: "db", Engine: "demodb"}, Unit: ferryman.UnitState{Active: true},
				Instance: ferryman.Instance{Running: true, Initialised: true, Role: ferryman.RoleReplica, Version: version, Position: 5829, Streaming: true, Healthy: true}}}}}
}

func primary(id ferryman.NodeID, name, version string) ferryman.NodeView {
	v := replica(id, name, version)
	in := &v.Status.Services[0].Instance
	in.Role, in.Streaming, in.Writable = ferryman.RolePrimary, false, true
	return v
}

// healthy is a cluster of three at rest under generation 6.
func healthy() ferryman.Report {
	complete := ferryman.Goal{Generation: 6, Target: ferryman.Target{Version: old}}
	return ferryman.Report{Time: now,
		State: ferryman.State{
			Cluster: "orders-0123abcd",
			Accepted: &ferryman.Accepted{At: before(3 * time.Hour), Document: ferryman.Document{Cluster: "orders", Generation: 6, Nodes: 3,
				Database: ferryman.Database{Engine: "demodb", Version: old}}},
			Members:     map[ferryman.NodeID]ferryman.Member{"a1": member("a1", "n1"), "b2": member("b2", "n2"), "c3": member("c3", "n10")},
			Initialised: true,
			Primary:     ferryman.Primary{Node: "a1", Slot: "db", Epoch: 2, Since: before(2 * time.Hour)},
			Rollout: &ferryman.Rollout{Generation: 6, Opened: before(3 * time.Hour), Ended: before(170 * time.Minute), Parts: map[ferryman.Part]ferryman.PartProgress{
				ferryman.PartAgents: {Status: ferryman.PartComplete}, ferryman.PartDatabase: {Status: ferryman.PartComplete, To: complete, From: complete}}},
		},
		View: ferryman.View{Self: "b2", Term: 7, Since: before(time.Hour),
			Nodes: map[ferryman.NodeID]ferryman.NodeView{"a1": primary("a1", "n1", old), "b2": replica("b2", "n2", old), "c3": replica("c3", "n10", old)},
			Raft:  map[ferryman.NodeID]ferryman.Suffrage{"a1": ferryman.Voter, "b2": ferryman.Voter, "c3": ferryman.Voter}},
		Decision: ferryman.Decision{Waits: []ferryman.Wait{{Rule: ferryman.RuleUpgrade, Code: "complete", Reason: "generation 6 is done"}}},
	}
}

// forming is a cluster that was just founded: one node, another on its way, and
// a third that does not answer.
func forming() ferryman.Report {
	first := member("a1", "n1")
	first.Joined = before(4 * time.Second)
	newcomer := member("b2", "n2")
	newcomer.Joined = before(time.Second)
	mute := member("c3", "n3")
	mute.Joined = before(3 * time.Second)
	v := replica("a1", "n1", "")
	v.HealthySince = time.Time{}
	v.Status.Services[0].Instance = ferryman.Instance{Reason: "nothing is listening on n1.example.com:7441"}
	return ferryman.Report{Time: now,
		State: ferryman.State{Cluster: "orders-0123abcd", Members: map[ferryman.NodeID]ferryman.Member{"a1": first, "b2": newcomer, "c3": mute},
			Refused:     &ferryman.Refusal{At: before(2 * time.Second), Reason: "desired state:2: nodse: unknown key; did you mean nodes?\ndesired state:3: expires: is over"},
			HostRequest: &ferryman.HostRequest{Total: 3, At: before(3 * time.Second), Answered: true}},
		View: ferryman.View{Self: "a1", Since: before(4 * time.Second), Nodes: map[ferryman.NodeID]ferryman.NodeView{"a1": v, "c3": {Error: "dial tcp: i/o timeout"}}, Raft: map[ferryman.NodeID]ferryman.Suffrage{"a1": ferryman.Voter}},
		Decision: ferryman.Decision{Waits: []ferryman.Wait{
			{Rule: ferryman.RuleMembers, Code: "document", Reason: "no desired state was accepted yet"},
			{Rule: ferryman.RuleMembers, Code: "join", Node: "b2", Reason: "n2 catches up"}}},
	}
}

// found is a cluster without a database, whose nodes have some.
func found() ferryman.Report {
	r := healthy()
	r.State.Primary = ferryman.Primary{}
	n1, n2 := r.View.Nodes["a1"].Status.Services, r.View.Nodes["b2"].Status.Services
	n1[0].Address, n2[0].Address = "n1.example.com:7441", "n2.example.com:7441"
	n1[0].Instance.Adoption = &ferryman.Adoption{Changes: []string{"redis.conf:3: maxmemory-policy: does not hold: the document says otherwise"}}
	n2[0].Instance.Adoption = &ferryman.Adoption{Wrong: []string{"a Sentinel at 10.0.0.9 gives it orders too: end it first"}}
	n2[0].Unit.Active, n2[0].Unit.Other, n2[0].Unit.Unfit = false, "process 7", "process 7 answers on n2.example.com:7441"
	return r
}

// midRollout carries n10, with n2 done and n1, the primary, still to come.
func midRollout() ferryman.Report {
	r := healthy()
	from, to := ferryman.Goal{Generation: 6, Target: ferryman.Target{Version: old}}, ferryman.Goal{Generation: 7, Target: ferryman.Target{Version: next, RestartGeneration: 1}}
	r.State.Accepted.At = before(2 * time.Minute)
	r.State.Accepted.Document.Generation, r.State.Accepted.Document.Database.Version = 7, next
	r.State.Past = []ferryman.Rollout{*r.State.Rollout}
	r.State.Rollout = &ferryman.Rollout{Generation: 7, Opened: before(2 * time.Minute),
		Parts: map[ferryman.Part]ferryman.PartProgress{
			ferryman.PartAgents: {Status: ferryman.PartComplete},
			ferryman.PartDatabase: {Status: ferryman.PartOpen, From: from, To: to,
				Carried: []ferryman.Carried{{Node: "b2", Began: before(90 * time.Second), Ended: before(80 * time.Second), Version: next}}}},
		Passages: map[ferryman.NodeID]ferryman.Passage{"c3": {Part: ferryman.PartDatabase, Began: before(12 * time.Second), Goal: to}}}
	r.State.Ledger = []ferryman.Step{
		{ID: 40, Op: ferryman.OpStop, Node: "c3", Service: "db", Attempt: 1, Rule: ferryman.RuleUpgrade, Since: before(11 * time.Second), Outcome: &ferryman.Outcome{Status: ferryman.StatusDone}},
		{ID: 41, Op: ferryman.OpStart, Node: "c3", Service: "db", Attempt: 2, Rule: ferryman.RuleUpgrade, Since: before(9 * time.Second), Args: ferryman.Args{Version: next}},
	}
	r.View.Nodes["b2"] = replica("b2", "n2", next)
	v := replica("c3", "n10", next)
	v.HealthySince = time.Time{}
	v.Status.Services[0].Instance = ferryman.Instance{Role: ferryman.RoleReplica, Reason: "does not answer yet"}
	r.View.Nodes["c3"] = v
	r.Decision = ferryman.Decision{
		Steps:  []ferryman.Step{{Op: ferryman.OpCheckpoint, Node: "a1", Service: "db", Attempt: 1, Rule: ferryman.RuleUpgrade}},
		Moves:  []ferryman.Transition{{Kind: ferryman.MoveEndPassage, Node: "c3"}, {Kind: ferryman.MovePart, Part: ferryman.PartDatabase, Status: ferryman.PartReverting, Reason: "too slow"}},
		Cancel: []ferryman.Outcome{{Step: 41, Reason: "its passage is over"}},
		Waits:  []ferryman.Wait{{Rule: ferryman.RuleUpgrade, Code: "budget", Node: "a1", Reason: "n10 is down, and maxUnavailable is 1"}}}
	return r
}

// misspelt has a parameter that no node's database knows.
func misspelt() ferryman.Report {
	r := midRollout()
	r.State.Rollout.Passages, r.State.Ledger = nil, nil
	part := r.State.Rollout.Parts[ferryman.PartDatabase]
	part.Carried, part.To = nil, ferryman.Goal{Generation: 7, Target: ferryman.Target{Version: old, RestartGeneration: 1, Parameters: map[string]string{"maxmemry": "1gb"}}}
	r.State.Rollout.Parts[ferryman.PartDatabase] = part
	r.Decision = ferryman.Decision{Waits: []ferryman.Wait{{Rule: ferryman.RuleUpgrade, Code: "preflight", Node: "b2", Reason: "n2 is not ready for 1.0.0: maxmemry: unknown"}}}
	return r
}

// departed has events of a node that is gone, and a history's whole name.
func departed() ferryman.Report {
	r := healthy()
	id := ferryman.NodeID("73b9f70b60ef40d8")
	r.State.Events = []ferryman.Event{
		{Seq: 1, Time: before(10 * time.Minute), Kind: "primary", Node: id, Text: "n7 accepts writes in epoch 1, from position 0 of history 7ca04556e83b6b89018bd8ad484cdc52814d5e85"},
		{Seq: 2, Time: before(9 * time.Minute), Kind: "member", Node: id, Text: "n7 left: fewer nodes are wanted"}}
	return r
}

// waiting is all at once: paused, a dead node, one in maintenance, a switchover.
func waiting() ferryman.Report {
	r := midRollout()
	r.State.Paused = &ferryman.Hold{By: "kim", Reason: "backup runs", At: before(5 * time.Minute), Until: now.Add(55 * time.Minute)}
	r.State.Frozen = &ferryman.Hold{By: "uid 1007", At: before(50 * time.Hour)}
	r.State.Accepted.Document.Paused = true
	r.State.Switchover = &ferryman.Switchover{From: "a1", To: "b2", Slot: "db", By: "a rollout", Began: before(3 * time.Second), Committed: true}
	n1 := r.State.Members["a1"]
	n1.Want, n1.Maintenance = ferryman.WantMaintenance, &ferryman.Maintenance{Owner: "n1", Reason: "the agent was told to stop", Until: now.Add(13 * time.Minute)}
	witness := ferryman.Member{ID: "d4", Name: "w1", Address: "w1.example.com:7440", Witness: true, Want: ferryman.WantLeaving, Why: "asked by kim"}
	r.State.Members["a1"], r.State.Members["d4"] = n1, witness
	v := r.View.Nodes["a1"]
	v.Reachable, v.Contact, v.Error = false, before(95*time.Second), "connection refused"
	v.Status.Services[0].Instance.Writable, v.Status.Services[0].Instance.Fenced = false, true
	r.View.Nodes["a1"] = v
	v = replica("d4", "w1", "")
	v.CaughtUp, v.Status.Services, v.Status.Problems = false, nil, []string{"data_dir is 97 % full; make room"}
	v.Status.Installed = "0.3.0"
	r.View.Nodes["d4"], r.View.Raft["d4"] = v, ferryman.Nonvoter
	v = replica("b2", "n2", next)
	v.Status.Services[0].Instance.Lag = 3 << 20
	r.View.Nodes["b2"] = v
	r.Decision = ferryman.Decision{Waits: []ferryman.Wait{
		{Rule: ferryman.RuleUpgrade, Code: "paused", Reason: "paused by kim; `ferryman rollout resume` goes on"},
		{Rule: ferryman.RuleRepair, Code: "maintenance", Node: "a1", Reason: "n1 is away on purpose"}}}
	return r
}

// replaced has a former primary, which does not answer, and another in its place.
func replaced() ferryman.Report {
	r := healthy()
	v := r.View.Nodes["a1"]
	v.Reachable, v.Contact, v.Error = false, before(95*time.Second), "connection refused"
	r.View.Nodes["a1"], r.View.Nodes["b2"] = v, primary("b2", "n2", old)
	r.State.Primary = ferryman.Primary{Node: "b2", Slot: "db", Epoch: 3, Since: before(time.Minute)}
	return r
}

// twoVotes has automatic failover in force, and nobody who could decide it.
func twoVotes() ferryman.Report {
	r := healthy()
	r.State.Primary.Lease = &ferryman.Lease{Length: ferryman.DefaultLeaseTTL, Longest: ferryman.DefaultLeaseTTL, Enforced: true}
	delete(r.State.Members, "c3")
	delete(r.View.Raft, "c3")
	return r
}

// reverted went back by itself; what failed is in quarantine.
func reverted() ferryman.Report {
	r := healthy()
	why := "start on n10 failed: the process ended before the database answered; its log ends with:\nlistening on :7441\ndemodb: cannot read its data"
	from, to := ferryman.Goal{Generation: 6, Target: ferryman.Target{Version: old}}, ferryman.Goal{Generation: 7, Target: ferryman.Target{Version: next}}
	r.State.Accepted.At = before(10 * time.Minute)
	r.State.Accepted.Document.Generation, r.State.Accepted.Document.Database.Version = 7, next
	r.State.Past = []ferryman.Rollout{*r.State.Rollout}
	r.State.Past[0].Parts[ferryman.PartDatabase] = ferryman.PartProgress{Status: ferryman.PartComplete, From: from, To: from,
		Carried: []ferryman.Carried{{Node: "b2", Began: before(179 * time.Minute), Ended: before(178 * time.Minute), Version: old}, {Node: "gone", Began: before(177 * time.Minute), Ended: before(177*time.Minute - 800*time.Millisecond)}}}
	r.State.Rollout = &ferryman.Rollout{Generation: 7, Opened: before(10 * time.Minute), Ended: before(9*time.Minute + 53*time.Second),
		Parts: map[ferryman.Part]ferryman.PartProgress{
			ferryman.PartAgents:   {Status: ferryman.PartComplete},
			ferryman.PartDatabase: {Status: ferryman.PartReverted, From: from, To: to, Reason: why}}}
	r.State.Quarantined = map[string]ferryman.Quarantine{"sha256:beef": {Key: "demodb/1.1.0", Reason: why, Generation: 7, At: before(9 * time.Minute)}}
	r.State.Events = []ferryman.Event{
		{Seq: 1, Time: before(10 * time.Minute), Kind: "rollout", Text: "the rollout of generation 7 began"},
		{Seq: 2, Time: before(594 * time.Second), Kind: "step", Node: "c3", Text: why, Bad: true},
		{Seq: 3, Time: before(593 * time.Second), Kind: "rollout", Text: "the rollout of generation 7 ended after 7s"}}
	r.Decision.Waits[0].Reason = "generation 7 is done"
	return r
}

// aside is a cluster after two losses: what only the old primary had is kept.
func aside() ferryman.Report {
	r := healthy()
	svc := &r.View.Nodes["b2"].Status.Services[0]
	svc.Instance.SetAside = []ferryman.Aside{{Path: "/var/lib/redis/set-aside-2", Bytes: 543162, Since: before(time.Minute)}, {Path: "/var/lib/redis/set-aside-1", Bytes: 5 << 20, Since: before(72 * time.Hour)}}
	return r
}

// detailed is a cluster of databases that tell more of themselves, with all that a person should
// look at.
func detailed() ferryman.Report {
	r := healthy()
	const gib = 1 << 30
	address := func(name string) string { return name + ".example.com:7441" }
	for id, d := range map[ferryman.NodeID]ferryman.Detail{
		"a1": {Place: "1/16C5", Timeline: 5, Encoding: "UTF8", Locale: "C.UTF-8", Checksums: true, Disk: &ferryman.Disk{Free: 81*gib + 5, Size: 100 * gib},
			Streams: []ferryman.Stream{{Name: address("n2"), State: "streaming", Sync: "quorum"}, {Name: address("n10"), State: "streaming", Sync: "quorum", Behind: ferryman.Duration(2345 * time.Millisecond)}},
			Slots: []ferryman.Slot{{Name: "debezium", Logical: true, Keeps: 12*gib + 345}, {Name: "ferryman_n2", Active: true, Keeps: 400}, {Name: "old", Lost: true},
				{Name: "ferryman_n4", Keeps: 3 * gib, Left: gib, Lasts: ferryman.Duration(7 * time.Minute)}},
			Archive: &ferryman.Archiving{Waiting: 12, Last: before(time.Hour), Failed: before(5 * time.Second), File: "000000050000000100000016"}},
		"b2": {Place: "1/16C5", Timeline: 5, Archive: &ferryman.Archiving{Waiting: 1}, Restart: []ferryman.Pending{{Name: "max_connections", Old: "100", New: "123"}}},
		"c3": {Place: "1/1600", Timeline: 4, Received: 9000, Replayed: 808, HeldBy: "process 4711", Archive: &ferryman.Archiving{Waiting: 20}, Disk: &ferryman.Disk{Path: "/srv/wal", Free: 3 * gib, Size: 100 * gib}},
	} {
		s := &r.View.Nodes[id].Status.Services[0]
		s.Address, s.Instance.Detail = address(r.View.Nodes[id].Status.Name), &d
	}
	r.View.Nodes["c3"].Status.Services[0].Instance.Lag = 123456789
	return r
}
