package effect

import (
	"slices"
	"strings"
	"testing"
	"time"

	"ferryman/agent/desiredkey"
	"ferryman/model"
)

func TestEveryEffectHasAComparison(t *testing.T) {
	for _, key := range desiredkey.All() {
		if key.Effect > desiredkey.Policy && comparisons[key.Effect] == nil {
			t.Errorf("nothing compares %s with the nodes' reports", key.Path)
		}
	}
}

func TestGapHasTheCauseThatItsNodeReportsForTheKey(t *testing.T) {
	f := newFixture()
	f.synchronous(model.DurabilityRequired, 0, 0)
	f.rollout(model.PartComplete)
	f.in("n1").Warnings = []string{"synchronous_commit is local for one role", "a setting; undo it"}
	f.in("n1").Causes = map[string]string{"database.tls": "another", "database.durability": "a setting; undo it"}
	if gaps := Gaps(f.Report); len(gaps) != 1 || gaps[0].Cause != "a setting; undo it" {
		t.Errorf("got %q", gaps)
	}
}

var accepted = time.Date(2026, 5, 4, 3, 2, 1, 0, time.UTC)

// fixture is a cluster of n1, n2 and n3, whose rollout has just completed.
type fixture struct {
	model.Report
	doc *model.Document
	db  *model.Database
}

func newFixture() *fixture {
	f := &fixture{}
	f.Time = accepted.Add(time.Second)
	f.State = model.State{Members: map[model.NodeID]model.Member{}, Primary: model.Primary{Node: "n1", Slot: "db", Epoch: 1},
		Accepted: &model.Accepted{At: accepted, Document: model.Document{Generation: 2, Nodes: 3}}}
	f.doc, f.db = &f.State.Accepted.Document, &f.State.Accepted.Document.Database
	f.View = model.View{Nodes: map[model.NodeID]model.NodeView{}, Raft: map[model.NodeID]model.Suffrage{},
		Limits: model.Limits{ProvisionTimeout: model.DefaultProvisionTimeout}}
	for _, id := range []model.NodeID{"n1", "n2", "n3"} {
		svc := model.Service{Slot: "db", Address: string(id)}
		f.State.Members[id] = model.Member{ID: id, Name: string(id), Want: model.WantActive, Services: []model.Service{svc}}
		f.View.Raft[id] = model.Voter
		f.View.Nodes[id] = model.NodeView{Known: true, Reachable: true, HealthySince: accepted, Status: model.NodeStatus{
			Generation: 2, Services: []model.ServiceStatus{{Service: svc, Unit: model.UnitState{Active: true},
				Traits:   model.Traits{Ops: []model.Op{model.OpSync}},
				Instance: model.Instance{Running: true, Initialised: true, Writable: id == "n1", Streaming: id != "n1"}}}}}
	}
	f.in("n1").Replicas = []string{"n2", "n3"}
	return f
}

func (f *fixture) in(id model.NodeID) *model.Instance {
	return &f.View.Nodes[id].Status.Services[0].Instance
}

func (f *fixture) node(id model.NodeID, change func(*model.NodeView)) {
	v := f.View.Nodes[id]
	change(&v)
	f.View.Nodes[id] = v
}

func (f *fixture) lose(id model.NodeID) {
	f.node(id, func(v *model.NodeView) { v.Reachable = false })
	f.in("n1").Replicas = slices.DeleteFunc(f.in("n1").Replicas, func(address string) bool { return address == string(id) })
}

func (f *fixture) synchronous(d model.Durability, reported, committed int) {
	f.db.Durability, f.in("n1").SyncReplicas, f.State.Primary.SyncReplicas = d, reported, committed
}

func (f *fixture) failSync(at time.Time) {
	for range maxFailures {
		f.State.Steps = append(f.State.Steps, model.Step{Op: model.OpSync, Node: "n1", Since: at, Outcome: &model.Outcome{Status: model.StatusFailed}})
	}
}

func (f *fixture) certify(tls model.TLSStatus) {
	f.db.TLS.Managed, f.State.DatabaseCA = true, &model.DatabaseCA{Current: "ca", Nodes: map[model.NodeID]model.CertifiedNode{}}
	for id := range f.State.Members {
		f.in(id).TLS, f.State.DatabaseCA.Nodes[id] = &tls, model.CertifiedNode{Issuer: model.Fingerprint("ca"), Address: string(id)}
	}
	f.lose("n2")
	f.lose("n3")
}

func (f *fixture) rollout(status model.PartStatus) {
	to := f.State.Desired(model.PartDatabase)
	f.State.Rollout = &model.Rollout{Generation: 2, Parts: map[model.Part]model.PartProgress{
		model.PartAgents: {Status: model.PartComplete}, model.PartDatabase: {Status: status, To: to, Progress: accepted}}}
	if status.Done() {
		f.State.Rollout.Ended = accepted
	}
}

func TestGaps(t *testing.T) {
	const required, preferred = model.DurabilityRequired, model.DurabilityPreferred
	const never, later, now = "never", "later", "now" // when the gap is stuck
	parameters := map[string]string{"work_mem": "9MB"}
	for name, test := range map[string]struct {
		change      func(*fixture)
		want, stuck string
	}{
		"a policy, while a member is down": {change: func(f *fixture) { f.doc.Rollout.KeepVersions = 3; f.lose("n3") }},
		"no provisioner":                   {func(f *fixture) { f.doc.Nodes, f.View.Hosts.None = 5, true }, "nodes", now},
		"hosts cannot be requested":        {func(f *fixture) { f.doc.Nodes = 5 }, "nodes", later},
		"hosts are being created": {func(f *fixture) {
			f.doc.Nodes, f.State.HostRequest, f.View.Hosts.Provisioner = 5, &model.HostRequest{Answered: true}, &model.ProvisionerStatus{}
		}, "nodes", never},
		"hosts keep failing": {func(f *fixture) {
			f.doc.Nodes, f.View.Hosts.Failed, f.View.Hosts.Provisioner = 5, f.Time, &model.ProvisionerStatus{Failures: maxFailures}
		}, "nodes", now},
		"a new node is being cloned": {func(f *fixture) {
			m := f.State.Members["n3"]
			m.Joined = f.Time
			f.State.Members["n3"], *f.in("n3") = m, model.Instance{Work: &model.Work{}}
		}, "nodes n3", never},
		"no node can be removed": {func(f *fixture) { f.doc.Nodes, f.Decision.Waits = 2, []model.Wait{{Code: "shrink", Reason: "no"}} }, "nodes", later},
		"services are being added": {func(f *fixture) {
			f.State.Topology = &model.Topology{Roles: []model.RoleTraits{{Name: "sql"}}, Services: []model.Placement{{Role: "sql"}}}
			f.db.Roles = map[string]model.RoleSpec{"sql": {Count: 2}}
		}, "database.roles", never},

		"a rollout is open":     {func(f *fixture) { f.db.Parameters = parameters; f.rollout(model.PartOpen) }, "database.parameters", never},
		"it was rolled back":    {func(f *fixture) { f.db.Access = []string{"rule"}; f.rollout(model.PartReverted) }, "database.access", now},
		"a node lacks it":       {func(f *fixture) { f.db.Parameters = parameters; f.lose("n2"); f.lose("n3") }, "database.parameters n1", later},
		"its rules were edited": {func(f *fixture) { f.in("n2").Overridden = map[string]string{"edited": "database.access"} }, "database.access n2", later},
		"a server ignores it":   {func(f *fixture) { f.in("n2").Overridden = map[string]string{"ALTER SYSTEM": "database.parameters"} }, "database.parameters n2", later},

		"a package was removed": {func(f *fixture) {
			f.db.Packages = []string{"ext"}
			f.node("n1", func(v *model.NodeView) { v.Status.Packages = map[string]bool{"ext": true} })
			f.node("n2", func(v *model.NodeView) { v.Status.Packages = map[string]bool{"ext": false} })
		}, "database.packages n2", later},

		"required":                     {change: func(f *fixture) { f.synchronous(required, 1, 1) }},
		"commits are asynchronous":     {func(f *fixture) { f.synchronous(required, 0, 0) }, "database.durability n1", later},
		"the primary keeps failing":    {func(f *fixture) { f.synchronous(required, 0, 0); f.failSync(accepted) }, "database.durability n1", now},
		"it failed before the change":  {func(f *fixture) { f.synchronous(required, 0, 0); f.failSync(time.Time{}) }, "database.durability n1", later},
		"replicas are catching up":     {func(f *fixture) { f.synchronous(required, 1, 0) }, "database.durability n1", never},
		"required without replicas":    {func(f *fixture) { f.synchronous(required, 1, 0); f.lose("n2"); f.lose("n3") }, "database.durability n1", later},
		"preferred without replicas":   {change: func(f *fixture) { f.synchronous(preferred, 0, 0); f.lose("n2"); f.lose("n3") }},
		"local while commits wait":     {func(f *fixture) { f.synchronous(model.DurabilityLocal, 1, 0) }, "database.durability n1", later},
		"a report predates the change": {func(f *fixture) { f.synchronous(preferred, 1, 1); f.lose("n1") }, "database.durability n1", later},
		"the server's own settings":    {change: func(f *fixture) { f.synchronous("", 1, 0) }},
		"an excluded replica confirms": {func(f *fixture) {
			f.synchronous(required, 1, 1)
			f.in("n1").SyncOf, f.doc.NodeSettings = []string{"n2", "n3"}, map[string]model.NodeSettings{"n3": {NeverSynchronous: true}}
		}, "nodeSettings n3", later},
		"an agent lags": {func(f *fixture) {
			f.doc.NodeSettings = map[string]model.NodeSettings{"n3": {NoLoadBalance: true}}
			f.node("n2", func(v *model.NodeView) { v.Status.Generation = 0 }) // an older agent
			f.node("n3", func(v *model.NodeView) { v.Status.Generation = 1 })
		}, "nodeSettings n3", later},
		"no lease": {func(f *fixture) { f.db.Failover.Mode = model.FailoverAutomatic }, "database.failover.mode n1", later},

		"a certificate lacks an address": {func(f *fixture) {
			f.certify(model.TLSStatus{Addresses: "127.0.0.1"})
			f.db.TLS.Names = []string{"10.0.0.1"}
		}, "database.tls.names n1", later},
		"an older agent reports no addresses": {change: func(f *fixture) {
			f.certify(model.TLSStatus{})
			f.db.TLS.Names, f.db.TLS.Port = []string{"10.0.0.1"}, 6380
		}},
		"no pooler": {func(f *fixture) { f.db.Pooler.Enabled = true; f.lose("n2"); f.lose("n3") }, "database.pooler n1", later},
		"an update predates the names": {func(f *fixture) {
			f.doc.DNS.Primary, f.View.DNS.Updated = "db.example.com", accepted.Add(-time.Second)
		}, "dns", later},
		"a check predates the repository": {func(f *fixture) {
			f.doc.Backups = &model.BackupPolicy{Repository: model.Repository{Path: "/backups"}}
			f.State.Backups = &model.BackupState{Prepare: model.BackupAttempts{Step: 4, Requested: 9}}
		}, "backups.repository", later},
		"a source is misspelt": {func(f *fixture) {
			f.doc.Standby, f.State.Standby = &model.StandbyPolicy{Sources: []string{"a:1", "typo:1"}}, &model.StandbyState{}
			f.in("n1").Following, f.in("n2").Following, f.in("n3").Following = "a:1", "a:1", "former:1"
			f.in("n1").Streaming = true
		}, "standby.sources n3", later},
		"an override beside a failed rollout": {func(f *fixture) {
			f.in("n2").Overridden = map[string]string{"ALTER SYSTEM": "database.parameters"}
			f.rollout(model.PartReverted)
		}, "database.parameters n2", later},
		"a change while stopped": {func(f *fixture) {
			f.doc.Stopped, f.db.TLS.Managed, f.State.Shutdown = true, true, &model.Shutdown{Phase: model.ShutdownStopped}
		}, "database.tls.managed", now},
	} {
		f := newFixture()
		before := *f.doc
		if test.change(f); f.State.Rollout == nil {
			f.rollout(model.PartComplete)
		}
		f.State.Accepted.Changed = append(f.doc.ChangedKeys(before), "generation")
		first := Gaps(f.Report)
		f.Time = f.Time.Add(2 * time.Minute)
		var got []string
		for _, g := range first {
			got = append(got, strings.TrimSpace(g.Key+" "+g.Node))
		}
		if strings.Join(got, ", ") != test.want {
			t.Errorf("%s: got %q, want %q", name, first, test.want)
		} else if test.want != "" {
			if last := Gaps(f.Report)[0]; first[0].Stuck != (test.stuck == now) || last.Stuck != (test.stuck != never) {
				t.Errorf("%s: got %#v and then %#v, want it stuck %s", name, first[0], last, test.stuck)
			}
		}
	}
}
