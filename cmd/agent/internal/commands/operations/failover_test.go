package operations

import (
	"errors"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"ferryman/model"
)

func TestUnfinishedFailoverGivesThePlannersReason(t *testing.T) {
	t.Parallel()
	var r model.Report
	if err := failoverWaitReason(r); err != nil {
		t.Errorf("nothing waits: %v", err)
	}
	r.Decision.Waits = []model.Wait{{Rule: model.RuleRepair, Reason: "not this"}, {Rule: model.RulePrimary, Reason: "n1 has no data"}}
	if err := failoverWaitReason(r); !errors.Is(err, model.ErrUnavailable) || !strings.Contains(err.Error(), "n1 has no data") {
		t.Errorf("got %v", err)
	}
}

func TestCheckPrimaryIsSilent(t *testing.T) {
	t.Parallel()
	for _, tt := range []struct {
		name      string
		positions []uint64 // of the replica, in each report that may be read
		following string
		failover  *model.Failover
		refused   bool
	}{
		{"a primary that keeps writing", []uint64{1, 2, 3}, "n1:5432", nil, true},
		{"also while a failover waits", []uint64{1, 2, 3}, "n1:5432", &model.Failover{}, true},
		{"its last writes were reported late", []uint64{1, 2, 2}, "n1:5432", nil, false},
		{"a connection that only seems alive", []uint64{1, 1}, "n1:5432", nil, false},
		{"a replica with another source", []uint64{1}, "n3:5432", nil, false},
		{"a primary that is known to be fenced", []uint64{1}, "n1:5432", &model.Failover{Proof: "expired"}, false},
	} {
		synctest.Test(t, func(t *testing.T) {
			next := func() (r model.Report, _ error) {
				r.State.Members = map[model.NodeID]model.Member{
					"1": {Name: "n1", Services: []model.Service{{Address: "n1:5432"}}}, "2": {Name: "n2"}}
				r.State.Primary, r.State.Failover = model.Primary{Node: "1", Slot: "db", Epoch: 1}, tt.failover
				in := model.Instance{Streaming: true, Following: tt.following, Position: tt.positions[0]}
				r.View.Nodes = map[model.NodeID]model.NodeView{"2": {Reachable: true, Status: model.NodeStatus{
					Services: []model.ServiceStatus{{Service: model.Service{Slot: "db"}, Instance: in}}}}}
				tt.positions = tt.positions[1:]
				return r, nil
			}
			first, _ := next()
			if err := checkPrimaryIsSilent(t.Context(), first, next); errors.Is(err, model.ErrRefused) != tt.refused {
				t.Errorf("%s: got %v", tt.name, err)
			}
			if len(streamingReplicas(first)) == 0 || tt.failover != nil {
				return
			}
			for change, later := range map[string]model.Report{
				"replaced": {State: model.State{Primary: model.Primary{Node: "2", Epoch: 2}}},
				"returned": {State: first.State, View: model.View{Nodes: map[model.NodeID]model.NodeView{"1": {Reachable: true}}}},
			} {
				err := checkPrimaryIsSilent(t.Context(), first, func() (model.Report, error) { return later, nil })
				if !errors.Is(err, model.ErrRefused) {
					t.Errorf("%s, and %s during the check: got %v", tt.name, change, err)
				}
			}
		})
	}
}

// The leader publishes a report every second and then polls the nodes, so each report has the
// responses of the second before. The host is powered off between two polls.
func TestPrimaryThatWasJustPoweredOffIsPolledAgain(t *testing.T) {
	t.Parallel()
	const noticed = 3 * time.Second // the next poll has timed out
	for name, tt := range map[string]struct {
		alive   bool
		later   func(*model.Report)
		refusal string
	}{
		"its next poll fails":           {false, func(r *model.Report) { r.View.Nodes["1"] = model.NodeView{Known: true} }, ""},
		"it keeps responding":           {true, func(*model.Report) { t.Error("the refusal took too long") }, "accepts writes"},
		"a new leader has yet to ask":   {false, func(r *model.Report) { r.View.Nodes["1"] = model.NodeView{} }, "accepts writes"},
		"another node has replaced it":  {false, func(r *model.Report) { r.State.Primary.Epoch++ }, "was replaced"},
		"the leader learns nothing new": {false, func(*model.Report) {}, "accepts writes"},
	} {
		synctest.Test(t, func(t *testing.T) {
			began := time.Now()
			next := func() (r model.Report, _ error) {
				r.Time, r.State.Primary = time.Now().Truncate(time.Second), model.Primary{Node: "1", Slot: "db", Epoch: 1}
				polled := r.Time.Add(-time.Second)
				if !tt.alive && polled.After(began) {
					polled = began
				}
				r.State.Members = map[model.NodeID]model.Member{"1": {ID: "1", Name: "n1"}}
				r.View.Nodes = map[model.NodeID]model.NodeView{"1": {
					Known: true, Reachable: true, Contact: polled.Add(20 * time.Millisecond),
					Status: model.NodeStatus{Services: []model.ServiceStatus{
						{Service: model.Service{Slot: "db"}, Instance: model.Instance{Running: true, Writable: true}}}},
				}}
				if time.Since(began) >= noticed {
					tt.later(&r)
				}
				return r, nil
			}
			time.Sleep(500 * time.Millisecond)
			first, _ := next()
			r, err := awaitNewsOfPrimary(t.Context(), first, next)
			if err == nil {
				err = checkFailoverAllowed(r, model.Request{Dead: true})
			}
			if (err == nil) != (tt.refusal == "") || err != nil && !strings.Contains(err.Error(), tt.refusal) {
				t.Errorf("%s: got %v, want %q", name, err, tt.refusal)
			}
		})
	}
}

func TestCheckFailoverAllowed(t *testing.T) {
	t.Parallel()
	report := func(reachable, writable bool, waits ...model.Wait) model.Report {
		var r model.Report
		r.State.Members = map[model.NodeID]model.Member{"1": {ID: "1", Name: "n1"}, "2": {ID: "2", Name: "n2"}}
		r.State.Primary = model.Primary{Node: "1", Slot: "db", Epoch: 1}
		v := model.NodeView{Reachable: reachable, Status: model.NodeStatus{Services: []model.ServiceStatus{{
			Service: model.Service{Slot: "db"}, Instance: model.Instance{Writable: writable}}}}}
		r.View.Nodes = map[model.NodeID]model.NodeView{"1": v}
		r.Decision.Waits = waits
		return r
	}
	busy := report(true, true)
	busy.State.Format, busy.View.Nodes["1"].Status.Services[0].Instance.Unobservable = model.FormatOperations, "BUSY"
	suspended := report(true, true)
	suspended.State.Failovers = slices.Repeat([]time.Time{suspended.Time}, 3)
	flapping := model.Wait{Rule: model.RulePrimary, Code: "flapping"}
	dead, to := model.Request{Dead: true}, model.Request{Node: "n2"}
	for _, tt := range []struct {
		name string
		r    model.Report
		req  model.Request
		want string // in the refusal
	}{
		{"of a lost primary", report(false, true), model.Request{}, ""},
		{"of one that accepts no writes", report(true, false), dead, ""},
		{"of one that is well", report(true, true), model.Request{}, "ferryman switchover"},
		{"which is said to be dead", report(true, true), dead, "ferryman switchover"},
		{"or to be replaced by another", report(true, true), to, "ferryman switchover"},
		{"of one that ends again and again", report(true, true, flapping), model.Request{}, ""},
		{"to lift a suspension in advance", suspended, model.Request{}, ""},
		{"of one in an endless script", busy, model.Request{}, "add --primary-is-dead"},
		{"of one in an endless script, with consent", busy, dead, ""},
		{"forced", report(true, true), model.Request{AcceptLoss: true}, ""},
		{"forced on a lost primary", report(false, true), model.Request{AcceptLoss: true}, "--primary-is-dead instead"},
		{"to nobody", report(false, false), model.Request{Node: "n9"}, "ferryman nodes"},
		{"before there is a primary", model.Report{}, dead, "no primary yet"},
	} {
		err := checkFailoverAllowed(tt.r, tt.req)
		if refused := errors.Is(err, model.ErrRefused); refused != (tt.want != "") || refused && !strings.Contains(err.Error(), tt.want) {
			t.Errorf("%s: got %v, want %q in a refusal", tt.name, err, tt.want)
		}
	}
}
