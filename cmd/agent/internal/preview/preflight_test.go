package preview

import (
	"context"
	"strings"
	"testing"
	"time"

	"ferryman"
	"ferryman/agent/rpc"
	"ferryman/agent/source"
)

type agentFunc func(rpc.PreflightRequest) (ferryman.Result, error)

func (f agentFunc) Preflight(_ context.Context, req rpc.PreflightRequest) (ferryman.Result, error) {
	return f(req)
}

// deployed returns the report of two healthy nodes that run version 2.
func deployed() ferryman.Report {
	doc := ferryman.Document{Generation: 1, Nodes: 2, Database: ferryman.Database{Engine: "demodb", Version: "2"}}.WithDefaults()
	r := ferryman.Report{
		Time: time.Date(2030, 1, 1, 0, 0, 0, 0, time.UTC),
		State: ferryman.State{
			Cluster: "orders-1", Format: ferryman.FormatOperations, Primary: ferryman.Primary{Node: "n1", Slot: "db", Epoch: 1},
			Accepted: &ferryman.Accepted{Document: doc, Digest: source.Digest(doc)},
			Members:  map[ferryman.NodeID]ferryman.Member{},
		},
		View: ferryman.View{Self: "n1", Raft: map[ferryman.NodeID]ferryman.Suffrage{"n1": ferryman.Voter, "n2": ferryman.Nonvoter},
			Nodes: map[ferryman.NodeID]ferryman.NodeView{}, Limits: ferryman.Limits{MaxVoters: 5, DeadAfter: ferryman.DefaultDeadAfter}},
	}
	goal := r.State.Desired(ferryman.PartDatabase)
	r.State.Complete = map[ferryman.Part]ferryman.Goal{ferryman.PartAgents: {}, ferryman.PartDatabase: goal}
	db := ferryman.Service{Slot: "db", Engine: "demodb"}
	for id, in := range map[ferryman.NodeID]ferryman.Instance{
		"n1": {Role: ferryman.RolePrimary, Writable: true}, "n2": {Role: ferryman.RoleReplica, Streaming: true},
	} {
		in.Running, in.Healthy, in.Initialised, in.Epoch, in.Version = true, true, true, 1, "2"
		r.State.Members[id] = ferryman.Member{ID: id, Name: string(id), Want: ferryman.WantActive, Services: []ferryman.Service{db}}
		r.View.Nodes[id] = ferryman.NodeView{Known: true, Reachable: true, Contact: r.Time, CaughtUp: true, Status: ferryman.NodeStatus{
			Services: []ferryman.ServiceStatus{{Service: db, Instance: in, Unit: ferryman.UnitState{Active: true},
				Selected: goal.Target, Launched: goal.Target,
				Traits: ferryman.Traits{Primaries: 1, Ops: []ferryman.Op{ferryman.OpPreflight}}}}}}
	}
	return r
}

func TestCheckRunsTheRolloutsPreflights(t *testing.T) {
	t.Parallel()
	agent := agentFunc(func(req rpc.PreflightRequest) (r ferryman.Result, err error) {
		if req.Args.Version == "1" {
			r.Blockers = []string{"a downgrade"}
		} else if req.Args.Parameters["new"] != "" {
			r.Blockers = []string{"unknown parameter"}
		} else if req.Args.Parameters["old"] == string(req.Node) {
			err = ferryman.ErrUnsupported
		}
		r.NoReturn = req.Args.Version != "2"
		return r, err
	})
	type change = func(*ferryman.Report, *ferryman.Document)
	release := ferryman.Release{Archive: &ferryman.Archive{URL: "https://example.com/a", SHA256: strings.Repeat("1", 64), Size: 1}}
	version := func(v string, also change) change {
		return func(r *ferryman.Report, d *ferryman.Document) {
			d.Database.Version, d.Releases = v, map[string]ferryman.Release{"demodb/" + v: release, "ferryman/9": release}
			if also != nil {
				also(r, d)
			}
		}
	}
	newParameter := func(_ *ferryman.Report, d *ferryman.Document) { d.Database.Parameters = map[string]string{"new": "1"} }
	const blocked = "blocked: the preflight check on n1 failed: a downgrade\nblocked: the preflight check on n2 failed"
	for name, tt := range map[string]struct {
		change change
		want   string // empty if the checks have nothing to report
	}{
		"no change":    {func(*ferryman.Report, *ferryman.Document) {}, ""},
		"checks pass":  {func(_ *ferryman.Report, d *ferryman.Document) { d.Database.RestartGeneration++ }, ""},
		"downgrade":    {version("1", nil), blocked},
		"after agents": {version("1", func(_ *ferryman.Report, d *ferryman.Document) { d.Agent.Version = "9" }), blocked},
		"paused":       {version("1", func(_ *ferryman.Report, d *ferryman.Document) { d.Paused = true }), blocked},
		"frozen":       {version("1", func(r *ferryman.Report, _ *ferryman.Document) { r.State.Frozen = &ferryman.Hold{} }), blocked},
		"not staged":   {version("3", nil), "not checked: the programs of version 3 were not tested on n1"},
		"one-way":      {version("3", nil), "a rollback will be impossible"},
		"unreachable":  {version("3", func(r *ferryman.Report, _ *ferryman.Document) { delete(r.View.Nodes, "n2") }), "on n2 was not made: its agent is unreachable"},
		"missing unit": {version("3", func(r *ferryman.Report, _ *ferryman.Document) {
			r.View.Nodes["n2"].Status.Services[0].Unit.Missing = "no unit"
		}), "blocked: n2 is not ready for version 3: no unit"},
		"busy node": {version("3", func(r *ferryman.Report, _ *ferryman.Document) { r.View.Self, r.View.Raft["n2"] = "n2", ferryman.Voter }),
			"not checked: the preflight check on n2 was not made: operation stage on n2 is waiting"},
		"stopped server": {version("3", func(r *ferryman.Report, _ *ferryman.Document) {
			r.View.Nodes["n2"].Status.Services[0].Instance.Running = false
		}), "on n2 was not made: service db is not running"},
		"bad parameter":                  {newParameter, "blocked: the preflight check on n1 failed: unknown parameter"},
		"new parameter of a new version": {version("3", newParameter), "warning: the current version on n1 rejects"},
		"new parameter with a downgrade": {version("1", newParameter), blocked},
		"an older agent":                 {func(_ *ferryman.Report, d *ferryman.Document) { d.Database.Parameters = map[string]string{"old": "n2"} }, "not checked: the preflight check on n2 was not made: that agent"},
	} {
		r := deployed()
		doc := r.State.Accepted.Document
		doc.Generation++
		tt.change(&r, &doc)
		p, err := New(r, doc, nil)
		if err != nil {
			t.Fatalf("%s: %v", name, err)
		}
		p.Check(t.Context(), agent)
		var out strings.Builder
		if err := p.Print(&out); err != nil || !strings.Contains(out.String(), tt.want) ||
			(len(p.Blockers) > 0) != strings.HasPrefix(tt.want, "blocked:") ||
			tt.want == "" && len(p.Blockers)+len(p.Unchecked) > 0 {
			t.Errorf("%s: got %q, %v; want %q", name, &out, err, tt.want)
		}
	}
}

// A table or slot that was created seconds ago is not in the status yet.
func TestCheckAnnouncesRestartInPlace(t *testing.T) {
	t.Parallel()
	r := deployed()
	doc := r.State.Accepted.Document
	doc.Generation, doc.Database.Parameters = 2, map[string]string{"new": "1"}
	p, err := New(r, doc, nil)
	if err != nil {
		t.Fatal(err)
	}
	p.Check(t.Context(), agentFunc(func(req rpc.PreflightRequest) (result ferryman.Result, _ error) {
		if req.Node == "n1" {
			result.Unreplicated = []string{"slot cdc"}
		}
		return result, nil
	}))
	if len(p.Warnings) != 1 || !strings.Contains(p.Warnings[0], "in place") || !strings.Contains(p.Warnings[0], "slot cdc") {
		t.Errorf("got warnings %q, want one about a restart in place for slot cdc", p.Warnings)
	}
}
