package plan_test

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"ferryman/agent/plan"
	"ferryman/model"
)

// t0 is the time at which every test calls Next.
var t0 = time.Date(2026, 1, 1, 12, 0, 0, 0, time.UTC)

var traits = model.Traits{Primaries: 1, Ops: []model.Op{model.OpInitialise, model.OpClone, model.OpPromote, model.OpFollow,
	model.OpFence, model.OpUnfence, model.OpConfigure, model.OpVerify, model.OpPreflight}}

// sit is the planner's input: the replicated state and the leader's view at t0.
type sit struct {
	s model.State
	v model.View
}

// calm returns a cluster with nothing to do. n1 is the Raft leader and the primary, the others
// stream from it, and all have been healthy for an hour on version 1 of generation 1.
func calm(nodes int) *sit {
	x := &sit{
		s: model.State{Format: model.OldestFormat, Cluster: "test-1", Members: map[model.NodeID]model.Member{}, Initialised: true, LastStep: 100,
			Primary: model.Primary{Node: "n1", Slot: "db", Epoch: 3, Since: t0.Add(-time.Hour), History: "h"}},
		v: model.View{Self: "n1", Term: 7, Since: t0.Add(-time.Hour), Nodes: map[model.NodeID]model.NodeView{}, Raft: map[model.NodeID]model.Suffrage{},
			Hosts:  model.HostsView{Known: true, Stable: t0.Add(-time.Hour)},
			Limits: model.Limits{MaxVoters: 5, DeadAfter: model.Duration(time.Minute), ProvisionTimeout: model.Duration(5 * time.Minute)}},
	}
	x.s.Accepted = &model.Accepted{Digest: "d1", At: t0.Add(-time.Hour), Document: model.Document{Generation: 1, Nodes: nodes,
		Database: model.Database{Engine: "demodb", Version: "1"}}.WithDefaults()}
	x.s.Complete = map[model.Part]model.Goal{model.PartAgents: x.s.Desired(model.PartAgents), model.PartDatabase: x.s.Desired(model.PartDatabase)}
	x.s.Rollout = &model.Rollout{Generation: 1, Opened: t0.Add(-time.Hour), Ended: t0.Add(-time.Hour), Parts: map[model.Part]model.PartProgress{}}
	for _, p := range model.Parts {
		x.s.Rollout.Parts[p] = model.PartProgress{Status: model.PartComplete, To: x.s.Desired(p)}
	}
	for i := 1; i <= nodes; i++ {
		x.add(fmt.Sprintf("n%d", i))
		if i <= min(5, nodes-(nodes+1)%2) {
			x.v.Raft[id(i)] = model.Voter
		}
	}
	x.instance("n1", func(in *model.Instance) {
		in.Role, in.Writable, in.Streaming, in.Following = model.RolePrimary, true, false, ""
	})
	return x
}

func id(i int) model.NodeID { return model.NodeID(fmt.Sprintf("n%d", i)) }

// add adds a healthy replica that has no vote.
func (x *sit) add(name string) *sit {
	n := model.NodeID(name)
	svc := model.Service{Slot: "db", Engine: "demodb", Address: name + ":5000"}
	x.s.Members[n] = model.Member{ID: n, Name: name, Address: name + ":7400", Services: []model.Service{svc}, Want: model.WantActive,
		Joined: t0.Add(-time.Hour).Add(time.Duration(len(x.s.Members)) * time.Second)}
	v1 := model.Target{Version: "1"}
	x.v.Nodes[n] = model.NodeView{Known: true, Reachable: true, CaughtUp: true, Contact: t0, HealthySince: t0.Add(-time.Hour),
		Status: model.NodeStatus{ID: n, Name: name, BootID: "b1", Services: []model.ServiceStatus{{Service: svc, Traits: traits, Selected: v1, Launched: v1,
			Unit: model.UnitState{Active: true, StartID: "i1"}, StreamedFrom: new("n1:5000"),
			Instance: model.Instance{Running: true, Initialised: true, Role: model.RoleReplica, Version: "1", Epoch: 3, History: "h", Position: 70,
				Following: "n1:5000", Streaming: true, Healthy: true}}}}}
	x.v.Raft[n] = model.Nonvoter
	x.v.Hosts.Names = append(x.v.Hosts.Names, name)
	return x
}

func (x *sit) member(name string, change func(*model.Member)) *sit {
	m := x.s.Members[model.NodeID(name)]
	change(&m)
	x.s.Members[m.ID] = m
	return x
}

func (x *sit) view(name string, change func(*model.NodeView)) *sit {
	n := x.v.Nodes[model.NodeID(name)]
	change(&n)
	x.v.Nodes[model.NodeID(name)] = n
	return x
}

func (x *sit) service(name string, change func(*model.ServiceStatus)) *sit {
	return x.view(name, func(v *model.NodeView) {
		v.Status.Services = slices.Clone(v.Status.Services)
		change(&v.Status.Services[0])
	})
}

func (x *sit) instance(name string, change func(*model.Instance)) *sit {
	return x.service(name, func(s *model.ServiceStatus) { change(&s.Instance) })
}

// stopped stops a node's database.
func (x *sit) stopped(name string) *sit {
	return x.service(name, func(s *model.ServiceStatus) {
		s.Unit.Active, s.Instance = false, model.Instance{Reason: "the process ended"}
	}).view(name, func(v *model.NodeView) { v.HealthySince = time.Time{} })
}

// skew is how far the clocks of the hosts in processStarted are from the leader's.
const skew = -7 * time.Hour

// processStarted makes a node report its steps so far as finished an hour ago, and its database as
// started d ago, by its own clock.
func (x *sit) processStarted(name string, d time.Duration) *sit {
	return x.view(name, func(v *model.NodeView) {
		for _, st := range x.s.Steps {
			if string(st.Node) == name && !st.Open() {
				v.Status.Outcomes = append(v.Status.Outcomes, model.Outcome{Step: st.ID, Ended: t0.Add(skew - time.Hour)})
			}
		}
	}).service(name, func(s *model.ServiceStatus) { s.Unit.Since = t0.Add(skew - d) })
}

// restartedByItself restarts a node's database without a step, as a boot or Restart= does.
func (x *sit) restartedByItself(name string) *sit {
	return x.processStarted(name, time.Second).service(name, func(s *model.ServiceStatus) { s.StreamedFrom = new("") })
}

// silent makes a node unreachable for the last d.
func (x *sit) silent(name string, d time.Duration) *sit {
	return x.view(name, func(v *model.NodeView) { v.Reachable, v.CaughtUp, v.Contact = false, false, t0.Add(-d) })
}

// neverReported simulates a leader that was elected a second ago and has no report from the node.
func (x *sit) neverReported(name string) *sit {
	x.v.Since = t0.Add(-time.Second)
	return x.view(name, func(v *model.NodeView) { *v = model.NodeView{Error: "connection refused"} })
}

// runs sets a node's database version.
func (x *sit) runs(name, version string) *sit {
	return x.service(name, func(s *model.ServiceStatus) {
		s.Selected.Version, s.Launched.Version, s.Instance.Version = version, version, version
	})
}

func (x *sit) document(change func(*model.Document)) *sit {
	a := *x.s.Accepted
	change(&a.Document)
	x.s.Accepted = &a
	return x
}

// upgrade opens a rollout from database version 1 to 2 that has not touched any node.
func (x *sit) upgrade() *sit {
	return x.rollout(func(d *model.Document) { d.Database.Version = "2" })
}

// rollout accepts generation 2 and opens the parts that differ from generation 1.
func (x *sit) rollout(change func(*model.Document)) *sit {
	x.document(func(d *model.Document) { d.Generation = 2; change(d) })
	x.s.Rollout = &model.Rollout{Generation: 2, Opened: t0, Parts: map[model.Part]model.PartProgress{}}
	for _, p := range model.Parts {
		pp := model.PartProgress{Status: model.PartOpen, From: x.s.Complete[p], To: x.s.Desired(p), Progress: t0, FirstStep: x.s.LastStep + 1}
		if pp.From.Target.Equal(pp.To.Target) && pp.From.Template == pp.To.Template && len(pp.To.PackagesSince(pp.From)) == 0 {
			pp.Status = model.PartComplete
		}
		x.s.Rollout.Parts[p] = pp
	}
	return x
}

func (x *sit) part(p model.Part, change func(*model.PartProgress)) *sit {
	pp := x.s.Rollout.Parts[p]
	change(&pp)
	x.s.Rollout.Parts[p] = pp
	return x
}

func (x *sit) database(change func(*model.PartProgress)) *sit {
	return x.part(model.PartDatabase, change)
}

// preflighted adds a finished preflight for every node.
func (x *sit) preflighted(result model.Result) *sit {
	for name := range x.s.Members {
		x.did(model.OpPreflight, string(name), func(st *model.Step) { st.Outcome.Result = result })
	}
	return x
}

// updating opens a node update that began a minute ago.
func (x *sit) updating(part model.Part, name string) *sit {
	if x.s.Rollout.Updates == nil {
		x.s.Rollout.Updates = map[model.NodeID]model.NodeUpdate{}
	}
	pp := x.s.Rollout.Parts[part]
	n := model.NodeID(name)
	x.s.Rollout.Updates[n] = model.NodeUpdate{Part: part, Began: t0.Add(-time.Minute), FirstStep: x.s.LastStep + 1, BootID: "b1", Voter: x.v.Raft[n] == model.Voter, Goal: pp.Goal()}
	return x
}

// updated adds a node update that finished two minutes ago.
func (x *sit) updated(name string) *sit {
	return x.database(func(pp *model.PartProgress) {
		pp.Finished = append(pp.Finished, model.FinishedUpdate{Node: model.NodeID(name), Ended: t0.Add(-2 * time.Minute), Version: "2"})
	})
}

// open adds a step that was committed a second ago and has no outcome.
func (x *sit) open(op model.Op, name string, change func(*model.Step)) *sit {
	x.s.LastStep++
	st := model.Step{ID: x.s.LastStep, Op: op, Node: model.NodeID(name), Attempt: 1, Since: t0.Add(-time.Second), Deadline: model.Duration(time.Minute), Rule: model.RulePrimary}
	if op.ByEngine() || op == model.OpStop || op == model.OpStart || op == model.OpSwitch {
		st.Service = "db"
	}
	if op == model.OpStage {
		st.Args.Engine, st.Args.Version = "demodb", "2"
	}
	if change != nil {
		change(&st)
	}
	x.s.Steps = append(slices.Clone(x.s.Steps), st)
	return x
}

// did adds a step that has just succeeded.
func (x *sit) did(op model.Op, name string, change func(*model.Step)) *sit {
	return x.ended(op, name, model.Outcome{Status: model.StatusDone}, change)
}

func (x *sit) failed(op model.Op, name string, change func(*model.Step)) *sit {
	return x.ended(op, name, model.Outcome{Status: model.StatusFailed, Reason: "it broke"}, change)
}

func (x *sit) ended(op model.Op, name string, o model.Outcome, change func(*model.Step)) *sit {
	return x.open(op, name, func(st *model.Step) {
		o.Step, o.Ended = st.ID, t0
		st.Outcome = &o
		if change != nil {
			change(st)
		}
	})
}

// blockers makes every closed step report a blocker.
func (x *sit) blockers(what string) *sit {
	for _, st := range x.s.Steps {
		if st.Outcome != nil {
			st.Outcome.Result.Blockers = []string{what}
		}
	}
	return x
}

// ago moves a step, and its outcome if it has one, d into the past.
func ago(d time.Duration) func(*model.Step) {
	return func(st *model.Step) {
		st.Since = t0.Add(-d)
		if st.Outcome != nil {
			st.Outcome.Ended = t0.Add(-d)
		}
	}
}

// switching adds a switchover from n1 to n2 that began a second ago.
func (x *sit) switching(change func(*model.Switchover)) *sit {
	x.s.Switchover = &model.Switchover{From: "n1", To: "n2", Slot: "db", By: "a test", Began: t0.Add(-time.Second), FirstStep: x.s.LastStep + 1}
	if change != nil {
		change(x.s.Switchover)
	}
	return x
}

// acts summarizes a decision's cancellations, transitions and steps, in order.
func acts(d model.Decision) string {
	var out []string
	for _, o := range d.Cancel {
		out = append(out, fmt.Sprintf("close %d %s", o.Step, o.Status))
	}
	for _, m := range d.Transitions {
		text := string(m.Kind)
		for _, more := range []string{string(m.Node), string(m.Part), string(m.Status), string(m.Want), m.Goal.Target.Version} {
			if more != "" {
				text += " " + more
			}
		}
		if m.Lost {
			text += " lost"
		}
		if m.Format > 0 {
			text += fmt.Sprintf(" to %d", m.Format)
		}
		if m.Epoch > 0 {
			text += fmt.Sprintf(" epoch %d", m.Epoch)
		}
		switch l := m.Lease; {
		case m.Kind == model.TransitionSyncReplicas:
			text += fmt.Sprintf(" %d", m.SyncReplicas)
		case m.Expired:
			text += " expired"
		case l != nil:
			text += fmt.Sprintf(" %s of %s", l.Length, l.Longest)
			if l.Enforced {
				text += " enforced"
			}
		}
		out = append(out, text)
	}
	for _, st := range d.Steps {
		text := string(st.Op) + " " + string(st.Node)
		switch a := st.Args; st.Op {
		case model.OpFollow, model.OpClone, model.OpPromote, model.OpFence, model.OpUnfence:
			text += fmt.Sprintf(" epoch %d", a.Epoch)
			if a.From != "" {
				text += " from " + a.From
			}
			if a.Force {
				text += " force"
			}
			if a.Kill {
				text += " kill"
			}
		case model.OpSwitch, model.OpStage, model.OpPreflight:
			text += " " + a.Version
			if a.Alone {
				text += "alone"
			}
		case model.OpSync:
			text += fmt.Sprintf(" %d", a.Sync.Replicas)
		case model.OpVerify:
			text += fmt.Sprintf(" %s:%d", a.History, a.Position)
		case model.OpTransfer:
			text += " to " + string(a.To)
		case model.OpRequestHosts:
			text = fmt.Sprintf("%s %d remove %v lost %v", st.Op, a.Total, a.Remove, a.Lost)
		}
		out = append(out, text)
	}
	return strings.Join(out, "; ")
}

// row is a test case: the input, the expected acts, and wait codes that must be present.
type row struct {
	name  string
	in    *sit
	want  string
	waits string
}

func try(t *testing.T, rows []row) {
	t.Helper()
	seen := map[string]bool{}
	for _, tt := range rows {
		if seen[tt.name] {
			t.Fatalf("two rows are named %q", tt.name)
		}
		seen[tt.name] = true
		t.Run(tt.name, func(t *testing.T) {
			t.Parallel()
			d := plan.Next(tt.in.s, tt.in.v, t0)
			if got := acts(d); got != tt.want {
				t.Errorf("acts\n got  %s\n want %s\n waits %s", got, tt.want, waits(d))
			}
			for code := range strings.FieldsSeq(tt.waits) {
				if !slices.ContainsFunc(d.Waits, func(w model.Wait) bool { return w.Code == code }) {
					t.Errorf("no wait %q in %s", code, waits(d))
				}
			}
			if len(d.Steps)+len(d.Transitions)+len(d.Cancel)+len(d.Waits) == 0 {
				t.Error("the decision has neither an action nor a wait")
			}
			checkOneStepPerService(t, tt.in.s, d)
		})
	}
}

// checkOneStepPerService checks that a decision leaves at most one open step on each service.
func checkOneStepPerService(t *testing.T, s model.State, d model.Decision) {
	t.Helper()
	taken := map[string]bool{}
	for _, st := range slices.Concat(s.Steps, d.Steps) {
		if !st.Open() {
			continue
		}
		lane := string(st.Node) + "/" + st.Service
		if taken[lane] {
			t.Errorf("%s is proposed for %s, which is busy", st.Op, lane)
		}
		taken[lane] = true
	}
}

func waits(d model.Decision) string {
	var out []string
	for _, w := range d.Waits {
		out = append(out, w.Code+" ("+w.Reason+")")
	}
	return strings.Join(out, ", ")
}
