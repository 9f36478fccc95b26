package plan_test

import (
	"testing"
	"time"

	"ferryman/model"
)

func TestRepairTriesStrongerRemediesOnAFailingReplica(t *testing.T) {
	t.Parallel()
	const follow, clone = "follow n2 epoch 3 from n1:5000", "clone n2 epoch 3 from n1:5000"
	earlier := ago(2 * time.Minute)
	thrice := func(x *sit, op model.Op) *sit {
		return x.failed(op, "n2", earlier).failed(op, "n2", earlier).failed(op, "n2", earlier)
	}
	stuck := func() *sit {
		return calm(3).down("n2", 10*time.Minute).instance("n2", func(in *instance) { in.Streaming, in.Healthy = false, false })
	}
	retried := func() *sit { return thrice(stuck(), model.OpFollow) }
	crashing := func() *sit { return thrice(stuck().stopped("n2"), model.OpStart) }
	damaged := func(x *sit) *sit {
		return x.instance("n2", func(in *instance) { in.Initialised, in.Diverged = true, true })
	}
	rewinds := func(s *model.ServiceStatus) { s.Traits.Ops = []model.Op{model.OpRewind} }
	cloned := func(x *sit) *sit { return x.did(model.OpClone, "n2", earlier) }
	preserving := func(x *sit, clones int) *sit {
		for range clones {
			x.did(model.OpClone, "n2", func(st *step) { earlier(st); st.Outcome.Result.SetAside = "/old" })
		}
		return x
	}
	failedClones := func(took time.Duration) *sit {
		x := stuck().instance("n2", func(in *instance) { in.Initialised = false })
		for range 3 {
			x.failed(model.OpClone, "n2", func(st *step) { earlier(st); st.Outcome.Began = st.Outcome.Ended.Add(-took) })
		}
		return x
	}
	try(t, []row{
		{"a short interruption is ignored", stuck().down("n2", time.Second), "", ""},
		{"a disconnected replica is told to follow again", stuck(), follow, "not-streaming"},
		{"a delayed replica keeps its delay", retried().set(model.NodeSettings{ApplyDelay: seconds(3600)}, "n2"), "", "not-streaming"},
		{"the replica is restarted after three failures to follow", retried(), "stop n2", "not-streaming"},
		{"the replica is restarted only once", retried().did(model.OpStop, "n2", func(st *step) { st.Rule = model.RuleRepair }), follow, "not-streaming"},
		{"a requested restart before the outage does not count", retried().did(model.OpStop, "n2", func(st *step) {
			st.Rule, st.Args.Engine = model.RuleRepair, "demodb"
			ago(11 * time.Minute)(st)
		}), "stop n2", "not-streaming"},
		{"the replica is not restarted for an external cause", retried().blockers("login refused"), follow, "not-streaming"},
		{"an unobservable replica is not restarted", retried().instance("n2", func(in *instance) { in.Unobservable = "login refused" }), "", ""},
		{"the replica is not restarted without a primary", retried().silent("n1", time.Second), "", ""},
		{"a hung replica is restarted", stuck().instance("n2", func(in *instance) { in.Running = false }), "stop n2", ""},
		{"one timeout of a disconnected replica is no hang", stuck().instance("n2", func(in *instance) { in.Running = false }).
			view("n2", func(v *model.NodeView) { v.TimedOut = t0 }), "", ""},
		{"start failures without data damage cause no clone", crashing(), "start n2", "cannot-start"},
		{"a damaged stopped replica is rewound", damaged(crashing()).service("n2", rewinds), "rewind n2", ""},
		{"a damaged stopped replica is cloned if it cannot be rewound", damaged(crashing()), clone + " force", ""},
		{"no clone without a primary", damaged(crashing()).silent("n1", time.Second), "start n2", ""},
		{"start after the clone", cloned(damaged(crashing())), "start n2", ""},
		{"the replica is cloned after two ineffective rewinds", damaged(stuck()).service("n2", rewinds).did(model.OpRewind, "n2", nil).did(model.OpRewind, "n2", nil), clone, ""},
		{"a clone is forced after an ineffective one", cloned(damaged(stuck())), clone + " force", ""},
		{"old preserved directories do not prevent a running replica's second clone", cloned(damaged(stuck())).
			instance("n2", func(in *instance) { in.SetAside = make([]model.Aside, 3) }), clone, ""},
		{"clones that fail immediately are retried", failedClones(time.Second), clone, ""},
		{"retries stop after three long-running clones have failed", failedClones(time.Hour), "", "repair-exhausted"},
		{"a successful clone resets the limit on failed clones", cloned(failedClones(time.Hour)), clone, ""},
		{"clones that worked do not count", preserving(damaged(stuck()), 3).down("n2", time.Minute).did(model.OpPromote, "n1", earlier), clone, ""},
		{"a clone that worked is not followed by a forced one", cloned(damaged(stuck())).down("n2", time.Minute), clone, ""},
		{"a replica that keeps diverging by itself is given up", preserving(damaged(stuck()), 3).down("n2", time.Minute), follow, "repair-exhausted"},
		{"preserved directories must not fill the disk", damaged(stuck()).service("n2", func(s *model.ServiceStatus) {
			s.Disk, s.Instance.SetAside = &model.Disk{Free: 25, Size: 100}, []model.Aside{{Bytes: 20}, {}, {}}
		}), follow, "repair-exhausted"},
		{"no fourth clone is made", cloned(cloned(cloned(damaged(stuck())))), follow, "repair-exhausted"},
		{"the directories of one database on three disks count once", damaged(crashing()).instance("n2", func(in *instance) {
			in.SetAside = []model.Aside{{Since: t0}, {Since: t0}, {Since: t0}}
		}), clone + " force", "cannot-start"},
		{"no clone is made if three data directories are preserved", damaged(crashing()).instance("n2", func(in *instance) { in.SetAside = make([]model.Aside, 3) }), "start n2", "repair-exhausted"},
	})
}
