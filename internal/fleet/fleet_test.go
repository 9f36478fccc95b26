package fleet

import (
	"encoding/json"
	"fmt"
	"strings"
	"testing"
	"time"

	"ferryman"
)

var start = time.Date(2026, 1, 1, 0, 0, 0, 0, time.UTC)

func at(seconds float64) time.Time { return start.Add(time.Duration(seconds * float64(time.Second))) }

// steady returns the report of a healthy primary a and replica b.
func steady() ferryman.Report {
	r := ferryman.Report{Time: start, View: ferryman.View{Self: "b", Nodes: map[ferryman.NodeID]ferryman.NodeView{}}}
	r.State = ferryman.State{Members: map[ferryman.NodeID]ferryman.Member{},
		Accepted: &ferryman.Accepted{Document: ferryman.Document{Generation: 2, Nodes: 2}},
		Primary:  ferryman.Primary{Node: "a", Slot: "db", Epoch: 1},
		Complete: map[ferryman.Part]ferryman.Goal{ferryman.PartDatabase: {}}}
	for id, role := range map[ferryman.NodeID]ferryman.Role{"a": ferryman.RolePrimary, "b": ferryman.RoleReplica} {
		r.State.Members[id] = ferryman.Member{ID: id, Name: string(id)}
		r.View.Nodes[id] = ferryman.NodeView{Known: true, Reachable: true, Status: ferryman.NodeStatus{
			Services: []ferryman.ServiceStatus{{Service: ferryman.Service{Slot: "db"},
				Instance: ferryman.Instance{Running: true, Healthy: true, Role: role, Writable: id == "a"}}}}}
	}
	return r
}

func instance(r *ferryman.Report, id ferryman.NodeID) *ferryman.Instance {
	return &r.View.Nodes[id].Status.Services[0].Instance
}

func rollout(r *ferryman.Report, status ferryman.PartStatus) {
	r.State.Rollout = &ferryman.Rollout{Generation: 2, Parts: map[ferryman.Part]ferryman.PartProgress{
		ferryman.PartAgents: {Status: ferryman.PartComplete}, ferryman.PartDatabase: {Status: status}}}
}

// keepReserve makes b the reserve of a major upgrade, which is no healthy replica.
func keepReserve(r *ferryman.Report) *ferryman.ReserveStatus {
	r.State.Major = &ferryman.MajorUpgrade{Phase: ferryman.MajorReversible, Fenced: at(-65), Committed: at(-60), Analyzed: true,
		Reserve: "b", Nodes: map[ferryman.NodeID]ferryman.MajorStage{"b": ferryman.StageReserve}}
	*instance(r, "b") = ferryman.Instance{Running: true, Reserve: &ferryman.ReserveStatus{Checked: start}}
	return instance(r, "b").Reserve
}

// convert has a major upgrade stop both databases at the given time.
func convert(r *ferryman.Report, fenced time.Time) {
	r.State.Major = &ferryman.MajorUpgrade{Phase: ferryman.MajorConverting, Fenced: fenced,
		Nodes: map[ferryman.NodeID]ferryman.MajorStage{"a": ferryman.StageHalted, "b": ferryman.StageHalted}}
	*instance(r, "a"), *instance(r, "b") = ferryman.Instance{}, ferryman.Instance{}
}

func TestHealth(t *testing.T) {
	t.Parallel()
	for want, change := range map[string]func(*ferryman.Report){
		"ok": func(r *ferryman.Report) {
			rollout(r, ferryman.PartComplete)
			r.State.Quarantined = map[string]ferryman.Quarantine{"digest": {Key: "redis/6"}}
		},
		"critical writes-unavailable node-unhealthy": func(r *ferryman.Report) { instance(r, "a").Running = false },
		"critical writes-unknown node-unhealthy": func(r *ferryman.Report) {
			r.View.Nodes["a"] = ferryman.NodeView{Known: true}
		},
		"warning node-unhealthy": func(r *ferryman.Report) { instance(r, "b").Running = false },
		"busy rollout-running node-busy": func(r *ferryman.Report) {
			rollout(r, ferryman.PartOpen)
			r.State.Rollout.Passages = map[ferryman.NodeID]ferryman.Passage{"b": {}}
			instance(r, "b").Running = false
		},
		"warning node-unhealthy rollout-running": func(r *ferryman.Report) {
			rollout(r, ferryman.PartOpen)
			r.State.Rollout.Passages = map[ferryman.NodeID]ferryman.Passage{"b": {Part: ferryman.PartDatabase}}
			r.View.Nodes["b"] = ferryman.NodeView{Known: true}
		},
		"warning node-unhealthy node-warning data-loss": func(r *ferryman.Report) {
			r.State.Events = []ferryman.Event{{Code: ferryman.EventDataLoss, Time: start}}
			instance(r, "b").Running, instance(r, "a").Warnings = false, []string{"disk"}
		},
		"busy reserve": func(r *ferryman.Report) { keepReserve(r) },
		"warning way-back reserve": func(r *ferryman.Report) {
			keepReserve(r).Losses = []string{"large objects"}
		},
		"warning major-approval rollout-running major-upgrade": func(r *ferryman.Report) {
			rollout(r, ferryman.PartOpen)
			r.State.Major = &ferryman.MajorUpgrade{Phase: ferryman.MajorRehearsed}
			r.Decision.Waits = []ferryman.Wait{{Rule: ferryman.RuleMajor, Code: "major-approval"}}
		},
		"busy writes-unavailable major-upgrade node-busy node-busy":     func(r *ferryman.Report) { convert(r, at(-5)) },
		"critical writes-unavailable major-upgrade node-busy node-busy": func(r *ferryman.Report) { convert(r, at(-90)) },
		"warning rollout-halted":      func(r *ferryman.Report) { rollout(r, ferryman.PartHalted) },
		"warning rollout-rolled-back": func(r *ferryman.Report) { rollout(r, ferryman.PartReverted) },
		"warning node-warning":        func(r *ferryman.Report) { instance(r, "b").Warnings = []string{"disk"} },
		"warning desired-rejected":    func(r *ferryman.Report) { r.State.Refused = &ferryman.Refusal{At: start} },
		"warning too-few-nodes":       func(r *ferryman.Report) { r.State.Accepted.Document.Nodes = 3 },
		"warning backup": func(r *ferryman.Report) {
			r.Backups = &ferryman.BackupStatus{Problems: []string{"the last backup failed"}}
		},
		"warning failover-inactive": func(r *ferryman.Report) {
			r.State.Accepted.Document.Database.Failover.Mode = ferryman.FailoverAutomatic
		},
		"warning data-loss": func(r *ferryman.Report) {
			r.State.Events = []ferryman.Event{{Code: ferryman.EventDataLoss, Time: start.Add(-2 * lossMatters)},
				{Code: ferryman.EventDataLoss, Time: start.Add(-time.Hour)}}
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
		if late := s.Judge(at(61), time.Minute); late.Health != HealthStale || late.Writes.Status != ferryman.WritesUnknown {
			t.Errorf("%s: a minute later, the health is %s and writes are %s", want, late.Health, late.Writes.Status)
		}
	}
}

func TestStandbyHasNoOutage(t *testing.T) {
	t.Parallel()
	r := steady()
	r.Writes = ferryman.Writes{Status: ferryman.WritesUnavailable, Code: ferryman.CodeStandby}
	if problems, outages := Summarize(r).Problems, RecordReport(nil, r); len(problems)+len(outages) > 0 {
		t.Errorf("got the problems %v and the outages %v", problems, outages)
	}
}

func TestNewLeaderIsNotAnOutage(t *testing.T) {
	t.Parallel()
	r := steady()
	r.View.Nodes["a"], r.Decision.Waits = ferryman.NodeView{}, []ferryman.Wait{{Code: "observing"}}
	if problems, outages := Summarize(r).Problems, RecordReport(nil, r); problems[0].Health != HealthBusy || len(outages) > 0 {
		t.Errorf("got the problems %v and the outages %v", problems, outages)
	}
}

func TestSummaryIsSmallWhateverTheReport(t *testing.T) {
	t.Parallel()
	r, long := steady(), strings.Repeat("ü", 5000)
	for i := range 30 {
		id := ferryman.NodeID(fmt.Sprint(i))
		r.State.Members[id] = ferryman.Member{ID: id, Name: long}
		r.View.Nodes[id] = ferryman.NodeView{Error: long, Status: ferryman.NodeStatus{Agent: ferryman.Target{Version: long}}}
	}
	r.State.Events = []ferryman.Event{{Kind: long, Text: long, NodeName: long}}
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
	var outages []Outage
	observe := func(now float64, status ferryman.WriteStatus, code string, since float64, want string) {
		t.Helper()
		r := steady()
		r.Time, r.Writes = at(now), ferryman.Writes{Status: status, Code: code, Since: at(since)}
		if outages = RecordReport(outages, r); describe(outages) != want {
			t.Fatalf("at %v s: got %q, want %q", now, describe(outages), want)
		}
	}
	observe(1, ferryman.WritesAvailable, "", 0, "")
	observe(12, ferryman.WritesUnknown, "unreachable", 10, "unreachable 10-")
	observe(15, ferryman.WritesUnavailable, "lease-expired", 10, "lease-expired 10-")
	observe(16, ferryman.WritesUnavailable, "failover", 10, "lease-expired 10-")
	observe(17, ferryman.WritesAvailable, "", 0, "lease-expired 10-17")
	observe(20, ferryman.WritesUnavailable, "rejected", 19, "lease-expired 10-17, rejected 19-")
	outages = RecordGap(outages, at(20), at(200))
	observe(200, ferryman.WritesAvailable, "", 0, "lease-expired 10-17, rejected 19-20, stale 20-200")
	if got := describe(NewHistory(at(300), 281*time.Second, nil, outages).Outages); got != "rejected 19-20, stale 20-200" {
		t.Errorf("the recent outages are %q", got)
	}
}

func TestSwitchoverBetweenTwoReportsCountsAsDowntime(t *testing.T) {
	t.Parallel()
	step := func(id uint64, op ferryman.Op, began float64) ferryman.Step {
		return ferryman.Step{ID: id, Op: op, Rule: ferryman.RulePrimary, Since: at(began),
			Outcome: &ferryman.Outcome{Status: ferryman.StatusDone, Began: at(began), Ended: at(began + 0.25)}}
	}
	r := steady()
	r.Time = at(900)
	// The second fence stopped a stray primary, long before an unrelated promotion.
	r.State.Ledger = []ferryman.Step{step(1, ferryman.OpFence, 5), step(2, ferryman.OpPromote, 5.5),
		step(3, ferryman.OpFence, 100), step(4, ferryman.OpPromote, 800)}
	r.State.Events = []ferryman.Event{{Time: at(4), Kind: "switchover", Code: ferryman.EventSwitchoverStarted},
		{Time: at(6), Kind: "switchover", Code: ferryman.EventSwitchoverCompleted}}
	if got := describe(RecordReport(RecordReport(nil, r), r)); got != "switchover 5-5.75" {
		t.Errorf("got %q", got)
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
