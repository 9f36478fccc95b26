package plan_test

import (
	"testing"
	"time"

	"ferryman/model"
)

// restartedAgent gives a node the status that its agent reports before the first observation.
func (x *sit) restartedAgent(name string) *sit {
	return x.service(name, func(s *model.ServiceStatus) {
		s.Unit, s.Instance = model.UnitState{}, instance{Initialised: true, Reason: model.NotObserved}
	})
}

func TestMissingReportAllowsNoDataLoss(t *testing.T) {
	t.Parallel()
	stopping := func(x *sit) *sit {
		x.s.Format, x.s.Accepted.Document.Stopped = model.FormatCauses, true
		return x
	}
	promoting := func() *sit {
		x := standbyCluster(&model.StandbyPromotion{AcceptDataLoss: true})
		x.s.Standby.Forced, x.s.Accepted.At = model.ForcedPromotion{Requested: t0}, t0
		return x
	}
	unknown := func(sources ...string) *sit {
		x := standbyCluster(nil).standbyBlock(model.StandbyPolicy{Sources: sources}).silent("n3", time.Hour)
		stalled := func(in *instance) { in.Streaming = false }
		return x.instance("n1", stalled).instance("n2", stalled).view("n3", func(v *model.NodeView) { *v = model.NodeView{} })
	}
	leaving := calm(3).add("n4").member("n4", func(m *model.Member) { m.Want = model.WantLeaving })
	try(t, []row{
		{"no host is destroyed while the primary is lost",
			calm(5).silent("n3", time.Hour).silent("n1", time.Hour).lead("n2"), "demote n1", "swap"},
		{"nor before the primary's agent has observed it", calm(3).silent("n3", time.Hour).restartedAgent("n1"), "", "swap"},
		{"a leaving node is observed first", leaving.restartedAgent("n4"), "", "leave"},
		{"a shutdown waits for the primary's first report", stopping(calm(1).lead("n1")).restartedAgent("n1"), "", "shutdown"},
		{"a shutdown waits for a primary that does not respond",
			stopping(calm(1).lead("n1")).instance("n1", func(in *instance) { in.Running = false }), "", "shutdown"},
		{"a promotion waits out a lost report", promoting().silent("n3", time.Second), "", "standby-promotion"},
		{"and an agent's restart", promoting().restartedAgent("n3"), "", "standby-promotion"},
		{"but not for a dead host", promoting().silent("n3", 10*time.Second), "preflight n1 ", ""},
		{"a standby whose position is unknown is kept", unknown("east:5432"), "", "no-primary"},
		{"unless all its WAL is from the archive", unknown(), "request-hosts 3 remove [] lost [n3]", ""},
	})
}

func TestNoHostIsDestroyedWithNeededData(t *testing.T) {
	t.Parallel()
	surplus := calm(3).silent("n1", time.Second).lead("n2")
	surplus.v.Hosts.Names = append(surplus.v.Hosts.Names, "n9")
	crashing := calm(3).document(nodes(2)).member("n2", func(m *model.Member) { m.Witness, m.Services = true, nil }).
		silent("n3", time.Hour).stopped("n1").service("n1", func(s *model.ServiceStatus) { s.Unit.Result, s.Instance.Initialised = "exit-code", true })
	for _, age := range []time.Duration{5 * time.Minute, 4 * time.Minute, time.Second} {
		crashing.did(model.OpStart, "n1", func(st *step) { st.Rule, st.Outcome.Ended = model.RuleRepair, t0.Add(-age) })
	}
	reported := func(x *sit, blockers ...string) *sit {
		return x.member("n1", func(m *model.Member) { m.Want = model.WantLeaving }).document(nodes(2)).lead("n3").
			failed(model.OpRequestHosts, "n3", func(st *step) { st.Args.Lost, st.Outcome.Result.Blockers = []string{"n2"}, blockers })
	}
	try(t, []row{
		{"no former member is released while the primary is lost", surplus, "", "primary-lost"},
		{"the only replica of a primary that keeps crashing is kept", crashing, "", "swap"},
		{"a host that may be about to be destroyed is not promoted", reported(calm(3)), "begin-switchover n3", ""},
		{"unless the request was refused", reported(calm(3), "no provisioner"), "begin-switchover n2", ""},
	})
}
