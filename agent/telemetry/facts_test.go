package telemetry_test

import (
	"regexp"
	"strings"
	"testing"
	"time"

	"ferryman/agent/telemetry"
	"ferryman/model"
)

// A cluster of three as its leader n1 sees it, in the middle of an upgrade.

var (
	now  = time.Date(2026, 5, 4, 3, 2, 1, 0, time.UTC)
	self = telemetry.Self{Cluster: "orders-0123abcd", ID: "a1", Node: "n1", Version: "0.2.0"}
)

func before(d time.Duration) time.Time { return now.Add(-d) }

func service(role model.Role) model.ServiceStatus {
	return model.ServiceStatus{Slot: "db", Engine: "redis", Unit: model.UnitState{Active: true},
		Instance: model.Instance{Running: true, Healthy: true, Role: role, Writable: role == model.RolePrimary, Streaming: role == model.RoleReplica, Epoch: 2, Lag: 1024}}
}

func facts() telemetry.Facts {
	status := model.NodeStatus{ID: "a1", Name: "n1", Term: 7, Leader: "a1", Applied: 41, Services: []model.ServiceStatus{service(model.RolePrimary)},
		Lease: &model.LeaseStatus{Epoch: 2, Length: model.Duration(5 * time.Second)}, Problems: []string{"a disk is full"},
		Certificate: &model.Certificate{Ends: now.Add(90 * 24 * time.Hour)}}
	s := model.State{
		Cluster: "orders-0123abcd",
		Accepted: &model.Accepted{At: before(time.Hour), Document: model.Document{Generation: 7, Nodes: 3,
			Database: model.Database{Engine: "redis", Failover: model.FailoverPolicy{Mode: model.FailoverAutomatic}}}},
		Refused: &model.Refusal{At: before(time.Minute), Reason: "line 2: noodles: unknown key"},
		Members: map[model.NodeID]model.Member{
			"a1": {ID: "a1", Name: "n1", Want: model.WantActive},
			"b2": {ID: "b2", Name: "n2", Want: model.WantMaintenance},
			"c3": {ID: "c3", Name: "n3", Want: model.WantActive},
			"d4": {ID: "d4", Name: "n3", Want: model.WantLeaving, Lost: true},
		},
		Primary: model.Primary{Node: "a1", Slot: "db", Epoch: 2, Lease: &model.Lease{Length: model.Duration(5 * time.Second), Enforced: true}},
		Rollout: &model.Rollout{Generation: 7, Opened: before(time.Hour),
			Parts: map[model.Part]model.PartProgress{
				model.PartAgents:   {Status: model.PartComplete, Progress: before(time.Hour)},
				model.PartDatabase: {Status: model.PartOpen, Progress: before(time.Minute), Finished: []model.FinishedUpdate{{Node: "b2"}}}},
			Updates: map[model.NodeID]model.NodeUpdate{"c3": {Part: model.PartDatabase}}},
		Steps: []model.Step{
			{ID: 3, Op: model.OpStop, Node: "b2", Since: before(time.Hour), Outcome: &model.Outcome{Status: model.StatusDone}},
			{ID: 4, Op: model.OpStage, Node: "c3", Since: before(30 * time.Second)},
			{ID: 5, Op: model.OpStage, Node: "c3", Since: before(20 * time.Second)},
		},
	}
	return telemetry.Facts{
		At: now, Status: status, State: s, Guarded: true,
		Raft: telemetry.Raft{Leads: true, LastContact: now, Held: 41, Voters: 3},
		Report: &model.Report{Time: now, State: s,
			Decision: model.Decision{Waits: []model.Wait{
				{Rule: model.RuleUpgrade, Code: "min-healthy", Node: "b2", Reason: "n2 has not been healthy for 10s yet"},
				{Rule: model.RuleUpgrade, Code: "min-healthy", Node: "c3", Reason: "n3 has not been healthy for 10s yet"}}},
			View: model.View{Self: "a1", Term: 7, Source: model.SourceView{Generation: 8, Answered: before(2 * time.Second)},
				Raft: map[model.NodeID]model.Suffrage{"a1": model.Voter, "b2": model.Voter, "c3": model.Nonvoter},
				Nodes: map[model.NodeID]model.NodeView{
					"a1": {Status: status, Known: true, Reachable: true, CaughtUp: true},
					"b2": {Known: true},
					"c3": {Known: true, Reachable: true}}}},
	}
}

// postgresFacts returns the facts of a leader whose database has a disk, a certificate, a replica
// and a collation that differs.
func postgresFacts() telemetry.Facts {
	f := facts()
	in := &f.Status.Services[0].Instance
	in.History, in.Position, in.Differs = "1", 100, []string{"its collation version differs"}
	in.Detail, in.TLS = &model.Detail{Disk: &model.Disk{Free: 5, Size: 100}}, &model.TLSStatus{Ends: now}
	f.Status.Services[0].Disk = &model.Disk{Free: 5, Size: 100, FullIn: model.Duration(time.Hour)}
	replica := service(model.RoleReplica)
	replica.Instance.History = "1"
	f.Report.View.Nodes["c3"] = model.NodeView{Known: true, Reachable: true, Status: model.NodeStatus{Services: []model.ServiceStatus{replica}}}
	return f
}

// slotFacts has a protected slot with a gap. One replica has a usable copy, and one is unreachable.
func slotFacts() telemetry.Facts {
	f := facts()
	r, slots := f.Report, &model.LogicalSlots{All: []model.LogicalSlot{{Name: "cdc", Usable: true, Protected: true}}}
	for id, reachable := range map[model.NodeID]bool{r.State.Primary.Node: true, "c3": true, "d4": false} {
		svc := service(model.RoleReplica)
		svc.Instance.Slots = slots
		r.View.Nodes[id] = model.NodeView{Known: true, Reachable: reachable, Status: model.NodeStatus{Services: []model.ServiceStatus{svc}}}
	}
	r.State.Slots = &model.SlotRecord{Gaps: []model.SlotGap{{Slot: "old", At: before(25 * time.Hour)}, {Slot: "cdc", At: now}}}
	return f
}

func TestLogicalSlotMetrics(t *testing.T) {
	t.Parallel()
	got := regexp.MustCompile(`(?m)^ferryman_logical_slot_.*`).FindAllString(scrape(t, slotFacts()), -1)
	if len(got) != 2 || !strings.HasSuffix(got[0], `name="cdc"} 1`) || !strings.Contains(got[1], `name="cdc"}`) {
		t.Errorf("got %q, want one copy and one gap of cdc", got)
	}
}

func TestDatabaseMetrics(t *testing.T) {
	t.Parallel()
	f := postgresFacts()
	f.Status.Services[0].Instance.TLS = &model.TLSStatus{Ends: time.Unix(86400, 0), Unverified: true}
	got := scrape(t, f)
	for name, value := range map[string]string{
		"disk_free_bytes": "5", "disk_size_bytes": "100",
		"certificate_expiry_timestamp_seconds": "86400", "replication_unverified": "1",
	} {
		if !regexp.MustCompile(`(?m)^ferryman_database_` + name + `\{.*\} ` + value + `$`).MatchString(got) {
			t.Errorf("%s is not %s:\n%s", name, value, got)
		}
	}
}

func TestWarningsMetricCountsWhatStatusShows(t *testing.T) {
	t.Parallel()
	for name, in := range map[string]model.Instance{
		"a difference":      {Differs: []string{"its collation version differs"}},
		"a repeated cause":  {Incompatible: "it is damaged", Warnings: []string{"it is damaged"}},
		"a lost slot":       {Detail: &model.Detail{Slots: []model.Slot{{Name: "cdc", Lost: true}}}},
		"an abandoned slot": {Detail: &model.Detail{Slots: []model.Slot{{Name: "cdc", Keeps: 2 << 30}}}},
		"failing archiving": {Detail: &model.Detail{Archive: &model.Archiving{Failed: now}}},
	} {
		f := facts()
		f.Status.Services[0].Instance = in
		got := regexp.MustCompile(`(?m)^ferryman_database_warnings\{.*`).FindString(scrape(t, f))
		if !strings.HasSuffix(got, " 1") {
			t.Errorf("%s: got %s, want 1", name, got)
		}
	}
}

// follower returns the facts of n2, which is healthy and connected.
func follower() telemetry.Facts {
	f := facts()
	f.Report, f.Raft.Leads, f.Raft.LastContact = nil, false, before(100*time.Millisecond)
	f.Status.Services = []model.ServiceStatus{service(model.RoleReplica)}
	f.Status.Lease, f.Status.Problems = nil, nil
	return f
}
