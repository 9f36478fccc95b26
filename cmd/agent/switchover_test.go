package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"testing"

	"github.com/spf13/cobra"

	"ferryman/agent/rpc"
	"ferryman/model"
)

func TestSwitchoverWarnsOfInterruptedWork(t *testing.T) {
	t.Parallel()
	done := &model.Outcome{Status: model.StatusDone}
	streaming := model.NodeView{Status: model.NodeStatus{Services: []model.ServiceStatus{
		{Service: model.Service{Slot: "db"}, Instance: model.Instance{Streaming: true}},
	}}}
	const cloned, waits = "n3 is being cloned", "commits on n2 will wait until n1"
	for name, tt := range map[string]struct {
		op                      model.Op
		outcome                 *model.Outcome
		reinit, required, spare bool
		want                    []string // one for each warning
	}{
		"clone":              {op: model.OpClone, want: []string{cloned}},
		"rewind":             {op: model.OpRewind, want: []string{"n3 is being rewound"}},
		"other step":         {op: model.OpCheckpoint, required: true},
		"finished clone":     {op: model.OpClone, outcome: done},
		"reinit that drains": {op: model.OpDrain, reinit: true, want: []string{cloned}},
		"finished reinit":    {op: model.OpClone, outcome: done, reinit: true},
		"no spare replica":   {op: model.OpClone, required: true, want: []string{cloned, waits}},
		"spare replica":      {op: model.OpClone, required: true, spare: true, want: []string{cloned}},
	} {
		r := model.Report{State: model.State{
			Accepted: &model.Accepted{},
			Members:  map[model.NodeID]model.Member{},
			Primary:  model.Primary{Node: "n1", Slot: "db", Epoch: 1},
			Ledger:   []model.Step{{ID: 7, Op: tt.op, Node: "n3", Service: "db", Outcome: tt.outcome}},
		}, View: model.View{Nodes: map[model.NodeID]model.NodeView{"n2": streaming, "n3": streaming}}}
		for _, id := range []model.NodeID{"n1", "n2", "n3", "n4"} {
			r.State.Members[id] = model.Member{ID: id, Name: string(id)}
		}
		if tt.reinit {
			r.State.NodeRequests = map[model.NodeID]model.NodeRequest{
				"n3": {Kind: model.RequestReinit, FirstStep: 7},
			}
		}
		if tt.required {
			r.State.Accepted.Document.Database.Durability = model.DurabilityRequired
		}
		if tt.spare {
			r.View.Nodes["n4"] = streaming
		}
		var c cobra.Command
		var out strings.Builder
		c.SetErr(&out)
		if err := confirmSwitchover(&c, immediateWarnings(r, "n2"), true); err != nil {
			t.Errorf("%s: got %v, want --yes to proceed", name, err)
		}
		if strings.Count(out.String(), "warning: ") != len(tt.want) {
			t.Errorf("%s: got %q, want %d warnings", name, &out, len(tt.want))
		}
		for _, want := range tt.want {
			if !strings.Contains(out.String(), want) {
				t.Errorf("%s: got %q, want %q", name, &out, want)
			}
		}
	}
}

func TestSwitchoverDryRun(t *testing.T) {
	t.Parallel()
	primary := model.ServiceStatus{Instance: model.Instance{Unreplicated: []string{"unlogged table cache"}}}
	r := model.Report{State: model.State{
		Cluster: "orders-1", Primary: model.Primary{Node: "a", Epoch: 1},
		Members: map[model.NodeID]model.Member{
			"a": {ID: "a", Name: "n1"}, "b": {ID: "b", Name: "n2", Want: model.WantActive},
		},
	}}
	r.View.Nodes = map[model.NodeID]model.NodeView{
		"a": {Status: model.NodeStatus{Services: []model.ServiceStatus{primary}}},
	}
	var out strings.Builder
	if err := previewSwitchover(t.Context(), &out, answer{}, r, "n2"); err != nil || !strings.Contains(out.String(), "lose unlogged table cache") {
		t.Errorf("got %q, %v", out.String(), err)
	}
	r.State.Frozen = &model.Hold{}
	if previewSwitchover(t.Context(), &out, answer{}, r, "n2") == nil {
		t.Error("the dry run passed in a frozen cluster")
	}
}

func TestSwitchoverDryRunAsksThePlannerAndTheCandidate(t *testing.T) {
	t.Parallel()
	const problem = "postgresql.conf has a syntax error"
	r := model.Report{
		State: model.State{
			Cluster: "orders-1", Primary: model.Primary{Node: "n1", Slot: "db", Epoch: 1},
			Accepted: &model.Accepted{Document: model.Document{Nodes: 2}.WithDefaults()},
			Members:  map[model.NodeID]model.Member{},
		},
		View: model.View{Self: "n1", Raft: map[model.NodeID]model.Suffrage{"n1": model.Voter, "n2": model.Voter},
			Nodes: map[model.NodeID]model.NodeView{}},
	}
	for id, in := range map[model.NodeID]model.Instance{
		"n1": {Role: model.RolePrimary, Writable: true, Blockers: []string{problem}, Warnings: []string{problem}},
		"n2": {Role: model.RoleReplica, Streaming: true},
	} {
		in.Running, in.Healthy, in.Initialised, in.Epoch = true, true, true, 1
		db := model.Service{Slot: "db"}
		r.State.Members[id] = model.Member{ID: id, Name: string(id), Want: model.WantActive, Services: []model.Service{db}}
		r.View.Nodes[id] = model.NodeView{Known: true, Reachable: true, Status: model.NodeStatus{
			Services: []model.ServiceStatus{{Service: db, Instance: in, Unit: model.UnitState{Active: true},
				Traits: model.Traits{Primaries: 1, Ops: []model.Op{model.OpPreflight}}}}}}
	}
	if err := previewSwitchover(t.Context(), io.Discard, answer{}, r, "n2"); !errors.Is(err, model.ErrRefused) || !strings.Contains(err.Error(), problem) {
		t.Errorf("got %v, want a refusal that names the primary's problem", err)
	}

	r.View.Nodes["n1"].Status.Services[0].Instance.Blockers = nil
	for want, agent := range map[string]answer{
		"n2 would replace n1 as the primary\n<nil>":    {},
		"n2 cannot serve as the primary: no such user": {blockers: []string{"no such user"}},
		"on n2 was not made: that agent or the local":  {err: model.ErrUnsupported},
	} {
		var out strings.Builder
		err := previewSwitchover(t.Context(), &out, agent, r, "n2")
		if got := out.String() + fmt.Sprint(err); !strings.Contains(got, want) ||
			errors.Is(err, model.ErrRefused) != (agent.blockers != nil) {
			t.Errorf("got %q, want %q", got, want)
		}
	}

	third, view := r.State.Members["n2"], r.View.Nodes["n2"]
	third.ID, third.Name, view.Status.Services = "n3", "n3", slices.Clone(view.Status.Services)
	r.State.Members["n3"], r.View.Nodes["n3"], r.View.Raft["n3"] = third, view, model.Voter
	for rejected, want := range map[model.NodeID]string{"n2": "n3", "n3": "n2"} {
		if got, err := checkedCandidate(t.Context(), rejects(rejected), r, nil); got != want {
			t.Errorf("%s fails its preflight check: chose %q (%v), want %s", rejected, got, err, want)
		}
	}
	in := &view.Status.Services[0].Instance
	in.Blockers, in.Warnings = []string{problem}, []string{problem}
	if _, err := checkedCandidate(t.Context(), answer{}, r, []string{"n2"}); !strings.Contains(fmt.Sprint(err), problem) {
		t.Errorf("got %v, want a refusal that names the other replica's problem", err)
	}
}

// rejects is an agent for which only the named node fails its preflight check.
type rejects model.NodeID

func (node rejects) Preflight(_ context.Context, req rpc.PreflightRequest) (result model.Result, _ error) {
	if req.Node == model.NodeID(node) {
		result.Blockers = []string{"no such user"}
	}
	return result, nil
}

// answer is an agent that gives the same answer to every preflight check.
type answer struct {
	blockers []string
	err      error
}

func (a answer) Preflight(context.Context, rpc.PreflightRequest) (model.Result, error) {
	return model.Result{Blockers: a.blockers}, a.err
}
