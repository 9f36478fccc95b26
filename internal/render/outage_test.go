package render_test

import (
	"bytes"
	"testing"
	"time"

	"ferryman"
	"ferryman/internal/render"
)

func TestStatusOfAnOutage(t *testing.T) {
	t.Parallel()
	r := healthy()
	r.State.Outage = &ferryman.Writes{Status: ferryman.WritesUnavailable, Since: before(46 * time.Minute)}
	r.State.Scheduled = &ferryman.ScheduledSwitchover{From: "a1", At: now.Add(time.Hour), By: "root"}
	r.State.Accepted.Document.NodeSettings = map[string]ferryman.NodeSettings{
		"n2": {NeverPromote: true, NoLoadBalance: true}, "n3": {FailoverPriority: 1}}
	r.State.Events = []ferryman.Event{{Time: now, Kind: "step", Text: "start failed", Count: 40,
		First: before(45 * time.Minute)}}
	primary := &r.View.Nodes["a1"].Status.Services[0]
	primary.Unit.Active = false
	primary.Instance = ferryman.Instance{Position: 48 << 20, LastError: "FATAL: no space left on device"}
	r.View.Nodes["b2"].Status.Services[0].Instance.Unobservable = "password authentication failed"
	r.View.Nodes["c3"].Status.Services[0].Instance.Warnings = []string{"work_mem is overridden"}
	var got bytes.Buffer
	if err := render.Status(&got, r, render.Options{}); err != nil {
		t.Fatal(err)
	}
	if err := render.Events(&got, r, render.Options{}); err != nil {
		t.Fatal(err)
	}
	compare(t, "status-outage", got.Bytes())
}

func TestStatusSaysWhenAProtectionIsOff(t *testing.T) {
	t.Parallel()
	for want, change := range map[string]func(*ferryman.State){
		"automatic failover is suspended after 3 failovers within 10m0s, until": func(s *ferryman.State) {
			s.Failovers = []time.Time{before(9 * time.Minute), before(time.Minute), now}
		},
		"failover is automatic": func(s *ferryman.State) {
			s.Failovers = []time.Time{before(11 * time.Minute), before(time.Minute), now}
		},
		"commits are NOT synchronous": func(s *ferryman.State) {
			s.Unmanaged, s.Primary.SyncReplicas = &ferryman.Hold{By: "root"}, 1
			s.Accepted.Document.Database.Durability = ferryman.DurabilityRequired
		},
	} {
		r := healthy()
		r.State.Primary.Lease = &ferryman.Lease{Enforced: true}
		change(&r.State)
		var got bytes.Buffer
		if err := render.Status(&got, r, render.Options{}); err != nil || !bytes.Contains(got.Bytes(), []byte(want)) {
			t.Errorf("got %v and\n%swant %q", err, &got, want)
		}
	}
}

func TestPlanThatOnlyWaits(t *testing.T) {
	t.Parallel()
	r := healthy()
	r.Decision = ferryman.Decision{Waits: []ferryman.Wait{{Code: "flapping", Reason: "n1 keeps crashing"}}}
	var got bytes.Buffer
	err := render.Plan(&got, r, render.Options{})
	if err != nil || !bytes.HasPrefix(got.Bytes(), []byte("no operation can run now")) {
		t.Errorf("got %q, %v", &got, err)
	}
}
