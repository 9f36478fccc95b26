package fleet

import (
	"encoding/json"
	"fmt"
	"strings"
	"testing"
	"time"

	"ferryman/model"
)

var start = time.Date(2026, 1, 1, 0, 0, 0, 0, time.UTC)

func at(seconds float64) time.Time { return start.Add(time.Duration(seconds * float64(time.Second))) }

// steady returns the report of a healthy primary a and replica b.
func steady() model.Report {
	r := model.Report{Time: start, View: model.View{Self: "b", Nodes: map[model.NodeID]model.NodeView{}}}
	r.State = model.State{Members: map[model.NodeID]model.Member{},
		Accepted: &model.Accepted{Document: model.Document{Generation: 2, Nodes: 2}},
		Primary:  model.Primary{Node: "a", Slot: "db", Epoch: 1},
		Complete: map[model.Part]model.Goal{model.PartDatabase: {}}}
	for id, role := range map[model.NodeID]model.Role{"a": model.RolePrimary, "b": model.RoleReplica} {
		r.State.Members[id] = model.Member{ID: id, Name: string(id)}
		r.View.Nodes[id] = model.NodeView{Known: true, Reachable: true, Status: model.NodeStatus{
			Services: []model.ServiceStatus{{Slot: "db",
				Instance: model.Instance{Running: true, Healthy: true, Role: role, Writable: id == "a"}}}}}
	}
	return r
}

func instance(r *model.Report, id model.NodeID) *model.Instance {
	return &r.View.Nodes[id].Status.Services[0].Instance
}

func rollout(r *model.Report, status model.PartStatus) {
	r.State.Rollout = &model.Rollout{Generation: 2, Parts: map[model.Part]model.PartProgress{
		model.PartAgents: {Status: model.PartComplete}, model.PartDatabase: {Status: status}}}
}

// keepReserve makes b the reserve of a major upgrade, which is no healthy replica.
func keepReserve(r *model.Report) *model.ReserveStatus {
	r.State.Major = &model.MajorUpgrade{Phase: model.MajorReversible, Fenced: at(-65), Committed: at(-60), Analyzed: true,
		Reserve: "b", Nodes: map[model.NodeID]model.MajorStage{"b": model.StageReserve}}
	*instance(r, "b") = model.Instance{Running: true, Reserve: &model.ReserveStatus{Checked: start}}
	return instance(r, "b").Reserve
}

// convert has a major upgrade stop both databases at the given time.
func convert(r *model.Report, fenced time.Time) {
	r.State.Major = &model.MajorUpgrade{Phase: model.MajorConverting, Fenced: fenced,
		Nodes: map[model.NodeID]model.MajorStage{"a": model.StageHalted, "b": model.StageHalted}}
	*instance(r, "a"), *instance(r, "b") = model.Instance{}, model.Instance{}
}

func TestHealth(t *testing.T) {
	t.Parallel()
	for want, change := range map[string]func(*model.Report){
		"ok": func(r *model.Report) {
			rollout(r, model.PartComplete)
			r.State.Quarantined = map[string]model.Quarantine{"digest": {Key: "redis/6"}}
		},
		"critical writes-unavailable node-unhealthy": func(r *model.Report) { instance(r, "a").Running = false },
		"critical writes-unknown node-unhealthy": func(r *model.Report) {
			r.View.Nodes["a"] = model.NodeView{Known: true}
		},
		"warning node-unhealthy": func(r *model.Report) { instance(r, "b").Running = false },
		"busy rollout-running node-busy": func(r *model.Report) {
			rollout(r, model.PartOpen)
			r.State.Rollout.Updates = map[model.NodeID]model.NodeUpdate{"b": {}}
			instance(r, "b").Running = false
		},
		"warning node-unhealthy rollout-running": func(r *model.Report) {
			rollout(r, model.PartOpen)
			r.State.Rollout.Updates = map[model.NodeID]model.NodeUpdate{"b": {Part: model.PartDatabase}}
			r.View.Nodes["b"] = model.NodeView{Known: true}
		},
		"warning node-unhealthy node-warning data-loss": func(r *model.Report) {
			r.State.Events = []model.Event{{Code: model.EventDataLoss, Time: start}}
			instance(r, "b").Running, instance(r, "a").Warnings = false, []string{"disk"}
		},
		"busy reserve": func(r *model.Report) { keepReserve(r) },
		"warning way-back reserve": func(r *model.Report) {
			keepReserve(r).Losses = []string{"large objects"}
		},
		"warning major-approval rollout-running major-upgrade": func(r *model.Report) {
			rollout(r, model.PartOpen)
			r.State.Major = &model.MajorUpgrade{Phase: model.MajorRehearsed}
			r.Decision.Waits = []model.Wait{{Rule: model.RuleMajor, Code: "major-approval"}}
		},
		"busy writes-unavailable major-upgrade node-busy node-busy":     func(r *model.Report) { convert(r, at(-5)) },
		"critical writes-unavailable major-upgrade node-busy node-busy": func(r *model.Report) { convert(r, at(-90)) },
		"warning rollout-halted":      func(r *model.Report) { rollout(r, model.PartHalted) },
		"warning rollout-rolled-back": func(r *model.Report) { rollout(r, model.PartReverted) },
		"warning node-warning":        func(r *model.Report) { instance(r, "b").Warnings = []string{"disk"} },
		"warning desired-rejected":    func(r *model.Report) { r.State.Refused = &model.Refusal{At: start} },
		"warning too-few-nodes":       func(r *model.Report) { r.State.Accepted.Document.Nodes = 3 },
		"warning writes-unavailable":  func(r *model.Report) { instance(r, "a").ReadOnly = "a setting" },
		"critical writes-unavailable": func(r *model.Report) { instance(r, "a").ReadOnly, instance(r, "a").AtLimit = "wraparound", true },
		"warning slot-gap": func(r *model.Report) {
			r.State.Slots = &model.SlotRecord{Gaps: []model.SlotGap{{Slot: "s1", At: start}, {Slot: "s2", At: start}}}
		},
		"warning backup": func(r *model.Report) {
			r.Backups = &model.BackupStatus{Problems: []string{"the last backup failed"}}
		},
		"warning failover-inactive": func(r *model.Report) {
			r.State.Accepted.Document.Database.Failover.Mode = model.FailoverAutomatic
		},
		"warning data-loss": func(r *model.Report) {
			r.State.Events = []model.Event{{Code: model.EventDataLoss, Time: start.Add(-2 * lossMatters)},
				{Code: model.EventDataLoss, Time: start.Add(-time.Hour)}}
		},
	} {
		r := steady()
		change(&r)
		s := Summarize(r)
		s.Reported = start
		judged := s.Judge(start, time.Minute)
		got := string(judged.Health)
		for _, p := range judged.Problems {
			got += " " + p.Code
		}
		if got != want {
			t.Errorf("got %q, want %q", got, want)
		}
		if late := s.Judge(at(61), time.Minute); late.Health != HealthStale || late.Writes.Status != model.WritesUnknown {
			t.Errorf("%s: a minute later, the health is %s and writes are %s", want, late.Health, late.Writes.Status)
		}
	}
}

func TestStandbyHasNoOutage(t *testing.T) {
	t.Parallel()
	r := steady()
	r.Writes = model.Writes{Status: model.WritesUnavailable, Code: model.CodeStandby}
	if problems, outages := Summarize(r).Problems, RecordReport(nil, r); len(problems)+len(outages) > 0 {
		t.Errorf("got the problems %v and the outages %v", problems, outages)
	}
}

func TestNewLeaderIsNotAnOutage(t *testing.T) {
	t.Parallel()
	r := steady()
	r.View.Nodes["a"], r.Decision.Waits = model.NodeView{}, []model.Wait{{Code: "observing"}}
	if problems, outages := Summarize(r).Problems, RecordReport(nil, r); problems[0].Health != HealthBusy || len(outages) > 0 {
		t.Errorf("got the problems %v and the outages %v", problems, outages)
	}
}

func TestSummarySizeIsBounded(t *testing.T) {
	t.Parallel()
	r, long := steady(), strings.Repeat("ü", 5000)
	for i := range 30 {
		id := model.NodeID(fmt.Sprint(i))
		r.State.Members[id] = model.Member{ID: id, Name: long}
		r.View.Nodes[id] = model.NodeView{Error: long, Status: model.NodeStatus{Agent: model.Target{Version: long}}}
	}
	r.State.Events = []model.Event{{Kind: long, Text: long, NodeName: long}}
	if raw, err := json.Marshal(Summarize(r)); err != nil || len(raw) > 20<<10 {
		t.Errorf("the summary has %d bytes: %v", len(raw), err)
	}
}

func describe(outages []Outage) string {
	var all []string
	for _, o := range outages {
		end := ""
		if !o.To.IsZero() {
			end = fmt.Sprint(o.To.Sub(start).Seconds())
		}
		all = append(all, fmt.Sprintf("%s %v-%s", o.Code, o.From.Sub(start).Seconds(), end))
	}
	return strings.Join(all, ", ")
}

func TestOutages(t *testing.T) {
	t.Parallel()
	var outages, recorded []Outage
	observe := func(now float64, status model.WriteStatus, code string, since float64, want string) {
		t.Helper()
		r := steady()
		r.Time, r.Writes = at(now), model.Writes{Status: status, Code: code, Since: at(since)}
		r.State.Outages = recorded
		if outages = RecordReport(outages, r); describe(outages) != want {
			t.Fatalf("at %v s: got %q, want %q", now, describe(outages), want)
		}
	}
	observe(1, model.WritesAvailable, "", 0, "")
	observe(12, model.WritesUnknown, "unreachable", 10, "unreachable 10-")
	observe(15, model.WritesUnavailable, "lease-expired", 10, "lease-expired 10-")
	observe(16, model.WritesUnavailable, "failover", 10, "failover 10-")
	recorded = []Outage{{From: at(10), To: at(17), Status: model.WritesUnavailable, Code: "lease-expired"}}
	observe(17, model.WritesAvailable, "", 0, "lease-expired 10-17")
	observe(20, model.WritesUnavailable, "rejected", 19, "lease-expired 10-17, rejected 19-")
	outages = RecordGap(outages, at(20), at(200))
	observe(200, model.WritesAvailable, "", 0, "lease-expired 10-17, rejected 19-20, stale 20-200")
	if got := describe(NewHistory(at(300), 281*time.Second, nil, outages).Outages); got != "rejected 19-20, stale 20-200" {
		t.Errorf("the recent outages are %q", got)
	}
}

func TestClusterRecordReplacesWhatTheServerInferred(t *testing.T) {
	t.Parallel()
	const down, unknown = model.WritesUnavailable, model.WritesUnknown
	r := steady()
	r.Time = at(900)
	r.State.Outages = []Outage{{From: at(20), To: at(30), Status: down, Code: "a"}, {From: at(102), To: at(105), Status: down, Code: "b"}}
	stored := []Outage{{From: at(1), To: at(2), Status: down, Code: "older"},
		{From: at(10), To: at(40), Status: unknown, Code: CodeStale}, {From: at(102), Status: unknown, Code: "open"}}
	const want = "older 1-2, stale 10-20, a 20-30, stale 30-40, b 102-105"
	if got := describe(RecordReport(RecordReport(stored, r), r)); got != want {
		t.Errorf("got %q, want %q", got, want)
	}
}

func TestSwitchoverBetweenTwoReportsCountsAsDowntime(t *testing.T) {
	t.Parallel()
	step := func(id uint64, op model.Op, began float64) model.Step {
		return model.Step{ID: id, Op: op, Rule: model.RulePrimary, Since: at(began),
			Outcome: &model.Outcome{Status: model.StatusDone, Began: at(began), Ended: at(began + 0.25)}}
	}
	r := steady()
	r.Time = at(900)
	// The second fence stopped a stray primary, long before an unrelated promotion.
	r.State.Steps = []model.Step{step(1, model.OpFence, 5), step(2, model.OpPromote, 5.5),
		step(3, model.OpFence, 100), step(4, model.OpPromote, 800)}
	r.State.Events = []model.Event{{Time: at(4), Kind: "switchover", Code: model.EventSwitchoverStarted},
		{Time: at(6), Kind: "switchover", Code: model.EventSwitchoverCompleted}}
	if got := describe(RecordReport(RecordReport(nil, r), r)); got != "switchover 5-5.75" {
		t.Errorf("got %q", got)
	}
	r.State.Outages = []Outage{{From: at(6), To: at(7), Status: model.WritesUnavailable, OrEarlier: true}}
	if got := describe(RecordReport(RecordReport(nil, r), r)); got != "switchover 5-7" {
		t.Errorf("with its end seen by the next leader: got %q", got)
	}
}

func TestHistoryKeepsTheLargestLag(t *testing.T) {
	t.Parallel()
	var samples []Sample
	for i := range 8640 {
		samples = append(samples, Sample{Time: at(float64(10 * i)), LagBytes: map[string]int64{"b": 1}})
	}
	samples[30].LagBytes["b"] = 99
	h := NewHistory(start.Add(SampleRetention), SampleRetention, samples, nil)
	if len(h.Samples) != maxSamples || h.StepSeconds != 240 || h.Samples[1].LagBytes["b"] != 99 {
		t.Errorf("got %d samples of %d s, the second %v", len(h.Samples), h.StepSeconds, h.Samples[1])
	}
}
