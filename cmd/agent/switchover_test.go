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

	"ferryman"
	"ferryman/agent/rpc"
)

func TestSwitchoverWarnsOfInterruptedWork(t *testing.T) {
	t.Parallel()
	done := &ferryman.Outcome{Status: ferryman.StatusDone}
	streaming := ferryman.NodeView{Status: ferryman.NodeStatus{Services: []ferryman.ServiceStatus{
		{Service: ferryman.Service{Slot: "db"}, Instance: ferryman.Instance{Streaming: true}},
	}}}
	const cloned, waits = "n3 is being cloned", "commits on n2 will wait until n1"
	for name, tt := range map[string]struct {
		op                      ferryman.Op
		outcome                 *ferryman.Outcome
		reinit, required, spare bool
		want                    []string // one for each warning
	}{
		"clone":              {op: ferryman.OpClone, want: []string{cloned}},
		"rewind":             {op: ferryman.OpRewind, want: []string{"n3 is being rewound"}},
		"other step":         {op: ferryman.OpCheckpoint, required: true},
		"finished clone":     {op: ferryman.OpClone, outcome: done},
		"reinit that drains": {op: ferryman.OpDrain, reinit: true, want: []string{cloned}},
		"finished reinit":    {op: ferryman.OpClone, outcome: done, reinit: true},
		"no spare replica":   {op: ferryman.OpClone, required: true, want: []string{cloned, waits}},
		"spare replica":      {op: ferryman.OpClone, required: true, spare: true, want: []string{cloned}},
	} {
		r := ferryman.Report{State: ferryman.State{
			Accepted: &ferryman.Accepted{},
			Members:  map[ferryman.NodeID]ferryman.Member{},
			Primary:  ferryman.Primary{Node: "n1", Slot: "db", Epoch: 1},
			Ledger:   []ferryman.Step{{ID: 7, Op: tt.op, Node: "n3", Service: "db", Outcome: tt.outcome}},
		}, View: ferryman.View{Nodes: map[ferryman.NodeID]ferryman.NodeView{"n2": streaming, "n3": streaming}}}
		for _, id := range []ferryman.NodeID{"n1", "n2", "n3", "n4"} {
			r.State.Members[id] = ferryman.Member{ID: id, Name: string(id)}
		}
		if tt.reinit {
			r.State.NodeRequests = map[ferryman.NodeID]ferryman.NodeRequest{
				"n3": {Kind: ferryman.RequestReinit, FirstStep: 7},
			}
		}
		if tt.required {
			r.State.Accepted.Document.Database.Durability = ferryman.DurabilityRequired
		}
		if tt.spare {
			r.View.Nodes["n4"] = streaming
		}
		var c cobra.Command
		var out strings.Builder
		c.SetErr(&out)
		if err := confirmImmediate(&c, r, "n2", true); err != nil {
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
	primary := ferryman.ServiceStatus{Instance: ferryman.Instance{Unreplicated: []string{"unlogged table cache"}}}
	r := ferryman.Report{State: ferryman.State{
		Cluster: "orders-1", Primary: ferryman.Primary{Node: "a", Epoch: 1},
		Members: map[ferryman.NodeID]ferryman.Member{
			"a": {ID: "a", Name: "n1"}, "b": {ID: "b", Name: "n2", Want: ferryman.WantActive},
		},
	}}
	r.View.Nodes = map[ferryman.NodeID]ferryman.NodeView{
		"a": {Status: ferryman.NodeStatus{Services: []ferryman.ServiceStatus{primary}}},
	}
	var out strings.Builder
	if err := previewSwitchover(t.Context(), &out, answer{}, r, "n2"); err != nil || !strings.Contains(out.String(), "lose unlogged table cache") {
		t.Errorf("got %q, %v", out.String(), err)
	}
	r.State.Frozen = &ferryman.Hold{}
	if previewSwitchover(t.Context(), &out, answer{}, r, "n2") == nil {
		t.Error("the dry run passed in a frozen cluster")
	}
}

func TestSwitchoverDryRunAsksThePlannerAndTheCandidate(t *testing.T) {
	t.Parallel()
	const problem = "postgresql.conf has a syntax error"
	r := ferryman.Report{
		State: ferryman.State{
			Cluster: "orders-1", Primary: ferryman.Primary{Node: "n1", Slot: "db", Epoch: 1},
			Accepted: &ferryman.Accepted{Document: ferryman.Document{Nodes: 2}.WithDefaults()},
			Members:  map[ferryman.NodeID]ferryman.Member{},
		},
		View: ferryman.View{Self: "n1", Raft: map[ferryman.NodeID]ferryman.Suffrage{"n1": ferryman.Voter, "n2": ferryman.Voter},
			Nodes: map[ferryman.NodeID]ferryman.NodeView{}},
	}
	for id, in := range map[ferryman.NodeID]ferryman.Instance{
		"n1": {Role: ferryman.RolePrimary, Writable: true, Blockers: []string{problem}, Warnings: []string{problem}},
		"n2": {Role: ferryman.RoleReplica, Streaming: true},
	} {
		in.Running, in.Healthy, in.Initialised, in.Epoch = true, true, true, 1
		db := ferryman.Service{Slot: "db"}
		r.State.Members[id] = ferryman.Member{ID: id, Name: string(id), Want: ferryman.WantActive, Services: []ferryman.Service{db}}
		r.View.Nodes[id] = ferryman.NodeView{Known: true, Reachable: true, Status: ferryman.NodeStatus{
			Services: []ferryman.ServiceStatus{{Service: db, Instance: in, Unit: ferryman.UnitState{Active: true},
				Traits: ferryman.Traits{Primaries: 1, Ops: []ferryman.Op{ferryman.OpPreflight}}}}}}
	}
	if err := previewSwitchover(t.Context(), io.Discard, answer{}, r, "n2"); !errors.Is(err, ferryman.ErrRefused) || !strings.Contains(err.Error(), problem) {
		t.Errorf("got %v, want a refusal that names the primary's problem", err)
	}

	r.View.Nodes["n1"].Status.Services[0].Instance.Blockers = nil
	for want, agent := range map[string]answer{
		"n2 would replace n1 as the primary\n<nil>":    {},
		"n2 cannot serve as the primary: no such user": {blockers: []string{"no such user"}},
		"on n2 was not made: that agent or the local":  {err: ferryman.ErrUnsupported},
	} {
		var out strings.Builder
		err := previewSwitchover(t.Context(), &out, agent, r, "n2")
		if got := out.String() + fmt.Sprint(err); !strings.Contains(got, want) ||
			errors.Is(err, ferryman.ErrRefused) != (agent.blockers != nil) {
			t.Errorf("got %q, want %q", got, want)
		}
	}

	third, view := r.State.Members["n2"], r.View.Nodes["n2"]
	third.ID, third.Name, view.Status.Services = "n3", "n3", slices.Clone(view.Status.Services)
	r.State.Members["n3"], r.View.Nodes["n3"], r.View.Raft["n3"] = third, view, ferryman.Voter
	for rejected, want := range map[ferryman.NodeID]string{"n2": "n3", "n3": "n2"} {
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
type rejects ferryman.NodeID

func (node rejects) Preflight(_ context.Context, req rpc.PreflightRequest) (result ferryman.Result, _ error) {
	if req.Node == ferryman.NodeID(node) {
		result.Blockers = []string{"no such user"}
	}
	return result, nil
}

// answer is an agent that gives the same answer to every preflight check.
type answer struct {
	blockers []string
	err      error
}

func (a answer) Preflight(context.Context, rpc.PreflightRequest) (ferryman.Result, error) {
	return ferryman.Result{Blockers: a.blockers}, a.err
}
