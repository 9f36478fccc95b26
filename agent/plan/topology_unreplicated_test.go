package plan_test

import (
	"slices"
	"strings"
	"testing"
	"time"

	"ferryman/agent/plan"
	"ferryman/agent/plan/judge"
	"ferryman/agent/state"
	"ferryman/model"
)

// withLocalTable returns a running database whose SQL node on n6 has a table of its own.
func withLocalTable(t *testing.T) *sit {
	return running(t).instance("n6", func(in *instance) { in.Unreplicated = []string{"table t"} })
}

// commitTransitions applies the transitions of one decision.
func (x *sit) commitTransitions(t *testing.T) *sit {
	t.Helper()
	var err error
	if x.s, _, err = state.Apply(x.s, state.Command{At: t0, Transitions: plan.Next(x.s, x.v, t0).Transitions}); err != nil {
		t.Fatal(err)
	}
	return x
}

func TestTablesAreReplicatedByDefaultOnceNoneIsLocal(t *testing.T) {
	t.Parallel()
	for name, tt := range map[string]struct {
		x    *sit
		want bool
	}{
		"no local table":     {running(t), true},
		"a local table":      {withLocalTable(t), false},
		"a stopped SQL node": {running(t).stopped("n6"), false},
		"a new database":     {hostsWithRoles(1, 2, 1, "a data", "b data", "c mgm sql"), true},
	} {
		if tt.x.s.Topology != nil {
			tt.x.s.Topology.ReplicatesByDefault = false
		}
		if got := tt.x.commitTransitions(t).s.Topology.ReplicatesByDefault; got != tt.want {
			t.Errorf("%s: got %t", name, got)
		}
	}
}

func TestDeadHostWithLocalTablesIsKeptByALaterLeader(t *testing.T) {
	t.Parallel()
	x := withLocalTable(t).commitTransitions(t).silent("n6", time.Hour).requestedHosts(15)
	x.view("n6", func(v *model.NodeView) { v.Known, v.Status = false, model.NodeStatus{} })
	d := plan.Next(x.s, x.v, t0)
	if slices.ContainsFunc(d.Steps, func(st model.Step) bool { return len(st.Args.Lost) > 0 }) || !waitsFor(d, "it has table t") {
		t.Errorf("got %+v", d)
	}
}

func TestNodeWithLocalTablesIsNotRemovedByThePlanner(t *testing.T) {
	t.Parallel()
	shrinking := withLocalTable(t).count("sql", 0)
	shrinking.s.Topology.Roles = slices.Clone(roleTraits)
	shrinking.s.Topology.Roles[2].Optional = true
	if got := actions(t, shrinking); got != "" || !waitsFor(plan.Next(shrinking.s, shrinking.v, t0), "only n6 has table t") {
		t.Errorf("got %q", got)
	}
	shrinking.member("n6", func(m *model.Member) { m.Want = model.WantLeaving })
	if got := actions(t, shrinking); !strings.Contains(got, "will be removed") {
		t.Errorf("after a leave: got %q", got)
	}

	x := withLocalTable(t).document(nodes(7)).created(model.HostJoined, "large", "n1", "n2", "n3", "n4", "n5", "n7", "n8").
		rollout(func(d *model.Document) { d.Provisioning.Template = "large" })
	if d := plan.Next(x.s, x.v, t0); !waitsFor(d, "the replacement of host n6 is waiting: only n6 has table t") {
		t.Errorf("a change of the template: got %+v", d)
	}
}

func TestLossOfLocalTablesNeedsConsent(t *testing.T) {
	t.Parallel()
	for _, kind := range []model.RequestKind{model.RequestReinit, model.RequestLeave} {
		x, r := withLocalTable(t), model.Request{Kind: kind, Node: "n6"}
		if err := judge.Request(x.s, x.v, t0, r).Err(); err == nil || !strings.Contains(err.Error(), "--accept unreplicated-data") {
			t.Errorf("%s: got %v", kind, err)
		}
		r.Consent = model.ConsentTo(model.CostUnreplicatedData)
		if err := judge.Request(x.s, x.v, t0, r).Err(); err != nil {
			t.Errorf("%s with consent: %v", kind, err)
		}
	}
}

func TestLocalTablesOfAReplacedServiceAreRemembered(t *testing.T) {
	t.Parallel()
	x := withLocalTable(t).instance("n6", func(in *instance) { in.Initialised = true }).commitTransitions(t)
	x.s.Topology.Services = slices.DeleteFunc(x.s.Topology.Services, func(p model.Placement) bool { return p.Node == "n6" })
	if got := x.commitTransitions(t).s.Members["n6"].Unreplicated; got != "table t" {
		t.Errorf("got %q, want the table", got)
	}
}
