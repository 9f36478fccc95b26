package plan_test

import (
	"testing"
	"time"

	"ferryman/model"
)

func TestRepairInitializesAndStartsServices(t *testing.T) {
	t.Parallel()
	empty := func(x *sit) *sit { x.s.Initialised = false; return x }
	newcomer := func(x *sit) *sit {
		return x.service("n3", func(s *model.ServiceStatus) {
			s.Selected, s.Launched, s.Unit.Active, s.Instance = model.Target{}, model.Target{}, false, instance{}
		})
	}
	release := model.Release{Archive: &model.Archive{URL: "file:///1", SHA256: "s1", Size: 1}}
	released := func(x *sit) *sit {
		k := x.s.Complete[model.PartDatabase]
		k.Release = release
		x.s.Complete[model.PartDatabase] = k
		return x
	}
	others := func(s *model.ServiceStatus) {
		s.Unit.Active, s.Unit.Other, s.Unit.Unfit = false, "process 7", "process 7 answers"
	}
	rewinds := func(s *model.ServiceStatus) {
		s.Traits.Ops = append(s.Traits.Ops[:len(s.Traits.Ops):len(s.Traits.Ops)], model.OpRewind)
	}
	diverged := func(in *instance) { in.Diverged, in.Streaming = true, false }
	fresh := func() *sit { // all nodes run and none has data
		x := empty(withoutPrimary())
		for _, n := range []string{"n1", "n2", "n3"} {
			x.instance(n, func(in *instance) { in.Initialised = false })
		}
		return x
	}
	found := func() *sit { // n1 has data from before its agent was installed, and is stopped
		return fresh().stopped("n1").instance("n1", func(in *instance) { in.Initialised = true })
	}
	noDocument := func(x *sit) *sit { x.s.Accepted, x.s.Rollout, x.s.Complete = nil, nil, nil; return x }
	unsaved := func(x *sit) *sit {
		return x.instance("n2", func(in *instance) { in.Unsaved = "its log of commands is off" })
	}
	start := func(x *sit, at time.Duration) *sit { return x.did(model.OpStart, "n2", ago(at)) }
	try(t, []row{
		{"the database is initialised on one node", fresh(), "initialise n1", ""},
		{"no second initialisation begins while one is running", fresh().open(model.OpInitialise, "n1", nil), "", ""},
		{"existing data prevents initialisation", fresh().instance("n1", func(in *instance) { in.Initialised = true }), "", "foreign-data"},
		{"a timed-out initialisation is retried on the node that has data", fresh().instance("n2", func(in *instance) { in.Initialised = true }).
			ended(model.OpInitialise, "n2", model.Outcome{Status: model.StatusTimedOut}, ago(time.Minute)), "initialise n2", "unheard"},
		{"the data counts as foreign if the retry fails", fresh().instance("n2", func(in *instance) { in.Initialised = true }).
			ended(model.OpInitialise, "n2", model.Outcome{Status: model.StatusTimedOut}, ago(time.Hour)).failed(model.OpInitialise, "n2", ago(time.Minute)), "", "foreign-data"},
		{"a stopped database from before the agent is not started", found(), "", "found-down"},
		{"a stopped database is started if a timed-out initialisation may have created it", found().ended(model.OpInitialise, "n1", model.Outcome{Status: model.StatusTimedOut}, ago(time.Minute)), "start n1", ""},
		{"a stopped database is started once it is adopted", func() *sit { x := found(); x.s.Initialised, x.s.Founder = true, "n1"; return x }(), "start n1", "no-primary"},
		{"initialisation waits until every node has reported", fresh().neverReported("n3"), "", "unheard"},
		{"initialisation does not wait for a dead node", fresh().silent("n3", time.Minute).view("n3", func(v *model.NodeView) { v.Known = false }), "initialise n1; request-hosts 4 remove [] lost []", ""},
		{"nothing is started without a desired state", noDocument(newcomer(calm(3))), "", "no-document"},

		{"a stopped replica is started", calm(3).stopped("n2"), "start n2", ""},
		{"a replica that repair has stopped counts against the budget", calm(3).did(model.OpStop, "n2", func(st *step) { st.Rule = model.RuleRepair }).stopped("n2").
			service("n2", func(s *model.ServiceStatus) { s.Selected.Version = "0" }).service("n3", func(s *model.ServiceStatus) { s.Selected.Version = "0" }), "switch n2 1", "budget"},
		{"a replica with persistence disabled is reconfigured", unsaved(calm(3)), "configure n2", ""},
		{"a replica with persistence disabled is not reconfigured before its adoption", unsaved(calm(3)).instance("n2", func(in *instance) { in.Adoption = &model.Adoption{} }), "", ""},
		{"persistence is not reconfigured again immediately", unsaved(calm(3)).did(model.OpConfigure, "n2", nil), "", "unsaved"},
		{"persistence is not reconfigured while the server is writing its data", unsaved(calm(3)).instance("n2", func(in *instance) { in.Work = &model.Work{What: "writes its log", Done: 5} }), "", "unsaved"},
		{"persistence is reconfigured again after a minute", unsaved(calm(3)).did(model.OpConfigure, "n2", ago(time.Minute)), "configure n2", ""},
		{"a replica that runs outside its unit is not started", calm(3).service("n2", others), "", ""},
		{"a primary that runs outside its unit does not count as down", calm(3).service("n1", others), "", ""},
		{"nothing is installed while the database runs outside its unit", calm(3).service("n2", others).service("n2", func(s *model.ServiceStatus) { s.Selected.Version = "0" }), "", "other-process"},
		{"the restart after a second crash is delayed", start(start(calm(3), 2*time.Minute), 100*time.Millisecond).stopped("n2"), "", "flapping"},
		{"a clean shutdown does not delay the restart if the engine fences by stopping", start(start(calm(3), 2*time.Minute), 100*time.Millisecond).stopped("n2").
			service("n2", func(s *model.ServiceStatus) { s.Traits.FenceStops = true }), "start n2", ""},
		{"a reboot does not delay the restart",
			start(start(calm(3), 2*time.Minute), 100*time.Millisecond).stopped("n2").service("n2", func(s *model.ServiceStatus) { s.Unit.StartID = "" }), "start n2", ""},
		{"the restart after a second crash follows the delay", start(start(calm(3), 2*time.Minute), 2*time.Second).stopped("n2"), "start n2", ""},
		{"a crash more than ten minutes ago does not count", start(start(calm(3), 11*time.Minute), time.Millisecond).stopped("n2"), "start n2", ""},
		{"an unresponsive database is awaited", calm(3).instance("n2", func(in *instance) { *in = instance{} }), "", "no-answer"},
		{"an unreachable node is not repaired", calm(3).stopped("n2").silent("n2", time.Second), "", ""},
		{"a node in maintenance is not repaired", calm(3).stopped("n2").member("n2", maintenance(time.Minute)), "", "maintenance"},
		{"a fenced former primary in maintenance is told to follow", watched(3).instance("n3", func(in *instance) { in.Fenced, in.Epoch, in.Streaming = true, 2, false }).member("n3", maintenance(time.Minute)),
			"follow n3 epoch 3 from n1:5000", ""},
		{"a leaving node is not repaired", calm(3).stopped("n2").member("n2", leaving).document(nodes(2)), "retire-host n2; demote n2", ""},
		{"a leaving node is started if it has the only copy of the database", withoutPrimary().stopped("n2").member("n2", leaving).document(nodes(2)), "retire-host n2; start n2", "no-primary"},
		{"a node outside the Raft group is not repaired", func() *sit { x := calm(3).stopped("n3"); delete(x.v.Raft, "n3"); return x }(), "admit n3; demote n2", ""},
		{"a service that the agent does not report causes a wait", calm(3).view("n2", func(v *model.NodeView) { v.Status.Services = nil }), "", "no-service"},

		{"a new node gets the last fully deployed version", newcomer(calm(3)), "switch n3 1", ""},
		{"even if that has failed once", newcomer(calm(3).
			failed(model.OpStage, "n3", func(st *step) { st.Args.Version = "1"; ago(time.Minute)(st) }).upgrade().preflighted(allowed)),
			"switch n3 1", ""},
		{"or that of the rollout, if it cannot install the other", newcomer(calm(3).
			failed(model.OpStage, "n3", func(st *step) { st.Args.Version, st.Attempt = "1", 3; ago(time.Minute)(st) }).upgrade().preflighted(allowed)),
			"switch n3 2", ""},
		{"a release is staged first", released(newcomer(calm(3))), "stage n3 1", ""},
		{"a staged release is not staged again", released(newcomer(calm(3))).view("n3", func(v *model.NodeView) { v.Status.Staged = []string{"sha256:s1"} }), "switch n3 1", ""},
		{"during an upgrade a new node gets the primary's old version", newcomer(calm(3).upgrade().preflighted(model.Result{}).runs("n2", "2")), "switch n3 1", ""},
		{"during an upgrade a new node gets the primary's new version", newcomer(calm(3).upgrade().preflighted(model.Result{}).runs("n1", "2").runs("n2", "2").updated("n2")), "switch n3 2", ""},
		{"a new node gets no version until the primary has reported", newcomer(calm(3).lead("n2")).neverReported("n1"), "", "no-primary"},
		{"a new node does not wait for a dead primary's report", newcomer(calm(3).lead("n2").silent("n1", time.Minute)).view("n1", func(v *model.NodeView) { v.Known = false }), "switch n3 1", "primary-lost"},
		{"a node that missed a rollout is updated", calm(3).runs("n2", "0"), "stop n2", ""},
		{"repair does not update an outdated node during a rollout", calm(3).upgrade().runs("n2", "0").did(model.OpPreflight, "n1", nil), "preflight n2 2; preflight n3 2", ""},

		{"an empty replica is cloned", calm(3).instance("n2", func(in *instance) { in.Initialised, in.Streaming = false, false }), "clone n2 epoch 3 from n1:5000", ""},
		{"a replica of the wrong source is told to follow the primary", calm(3).instance("n2", func(in *instance) { in.Following = "n9:5000" }), "follow n2 epoch 3 from n1:5000", ""},
		{"a replica in an older epoch is told to follow the primary", calm(3).instance("n2", func(in *instance) { in.Epoch = 2 }), "follow n2 epoch 3 from n1:5000", ""},
		{"a diverged replica is cloned", calm(3).instance("n2", diverged), "clone n2 epoch 3 from n1:5000", ""},
		{"a diverged replica is rewound if the engine supports it", calm(3).instance("n2", diverged).service("n2", rewinds), "rewind n2", ""},
		{"a diverged replica is cloned if the rewind fails", calm(3).instance("n2", diverged).service("n2", rewinds).failed(model.OpRewind, "n2", nil), "clone n2 epoch 3 from n1:5000", ""},
		{"no replica is told to follow a primary that is not writable", calm(3).instance("n1", func(in *instance) { in.Running, in.Writable = false, false }).instance("n2", func(in *instance) { in.Epoch = 2 }), "", "no-primary"},
		{"a clone ends the backoff after a failure to follow", calm(3).instance("n2", func(in *instance) { in.Epoch = 2 }).failed(model.OpFollow, "n2", nil).did(model.OpClone, "n2", nil), "follow n2 epoch 3 from n1:5000", ""},
		{"a failed start is retried only after a backoff", calm(3).stopped("n2").failed(model.OpStart, "n2", nil), "", "backoff"},
		{"repair leaves a database that is being updated to the rollout", calm(3).upgrade().preflighted(model.Result{}).updating(model.PartDatabase, "n2").stopped("n2"), "switch n2 2", ""},
		{"a database is repaired while its agent is being updated", calm(3).rollout(func(d *model.Document) { d.Agent.RestartGeneration = 1 }).updating(model.PartAgents, "n2").stopped("n2"), "start n2; exit n2", ""},
	})
}

func leaving(m *model.Member) { m.Want = model.WantLeaving }

func maintenance(rest time.Duration) func(*model.Member) {
	return func(m *model.Member) {
		m.Want, m.Maintenance = model.WantMaintenance, &model.Maintenance{Owner: "an operator", Reason: "disks", Until: t0.Add(rest), BootID: "b1"}
	}
}

func nodes(n int) func(*model.Document) { return func(d *model.Document) { d.Nodes = n } }
