package plan_test

import (
	"strings"
	"testing"
	"time"

	"ferryman/agent/plan"
	"ferryman/model"
)

func TestRedistributionIsRetriedOnlyIfSafe(t *testing.T) {
	t.Parallel()
	const retry, stop = "redistribute n6", "out of undo space; a data node may fail to start"
	attempt := func(x *sit, host string, status model.OutcomeStatus, blockers ...string) *sit {
		o := model.Outcome{Status: status, Reason: "out of undo space", Result: model.Result{Blockers: blockers}}
		return x.ended(model.OpRedistribute, host, o, func(st *model.Step) {
			st.Service, st.Args.Topology = "sql", 1
			ago(time.Hour)(st)
		})
	}
	fail := func(x *sit) *sit { return attempt(x, "n6", model.StatusFailed) }
	restart := func(x *sit, hosts ...string) *sit {
		for _, host := range hosts {
			x.did(model.OpStart, host, func(st *model.Step) { st.Service = "data"; ago(time.Minute)(st) })
		}
		return x
	}
	pause := func(x *sit) { x.s.Paused = &model.Hold{By: "alice"} }
	for name, tt := range map[string]struct {
		change     func(*sit)
		want, wait string
	}{
		"the first attempt begins":                     {change: func(*sit) {}, want: retry},
		"a postponed attempt is retried":               {change: func(x *sit) { attempt(x, "n6", model.StatusFailed, "busy") }, want: retry},
		"a failed attempt is not retried":              {change: func(x *sit) { fail(x) }, wait: stop},
		"a new leader does not retry a failed attempt": {change: func(x *sit) { fail(x).v.Since = t0 }, wait: stop},
		"a postponed retry by an older leader does not clear the failure": {
			change: func(x *sit) { attempt(fail(x), "n6", model.StatusFailed, "busy") }, wait: stop,
		},
		"a topology change does not clear the failure": {change: func(x *sit) { fail(x).s.Steps[0].Args.Topology = 0 }, wait: stop},
		"an interrupted attempt is retried on the same service": {
			change: func(x *sit) { attempt(x, "n6", model.StatusCancelled) }, want: retry,
		},
		"an interrupted attempt is not retried if its service is gone": {change: func(x *sit) { attempt(x, "n9", model.StatusTimedOut) }, wait: stop},
		"data node restarts before the failure do not clear it":        {change: func(x *sit) { fail(restart(x, "n1", "n2", "n3", "n4")) }, wait: stop},
		"a restart of only some data nodes does not clear the failure": {change: func(x *sit) { restart(fail(x), "n1", "n2", "n3") }, wait: stop},
		"a restart of all data nodes allows a retry":                   {change: func(x *sit) { restart(fail(x), "n1", "n2", "n3", "n4") }, want: retry},
		"a backup delays the redistribution": {
			change: func(x *sit) {
				x.open(model.OpBackupCreate, "n1", backupArgs)
				x.view("n1", func(v *model.NodeView) { v.Status.Running = []uint64{x.s.LastStep} })
			},
			wait: "waiting for operation backup-create",
		},
		"an operator's pause delays the redistribution":          {change: pause, wait: "`ferryman rollout resume`"},
		"a pause in the desired state delays the redistribution": {change: func(x *sit) { x.s.Accepted.Document.Paused = true }, wait: "`paused: true`"},
	} {
		x := running(t).service("n6", func(s *model.ServiceStatus) { s.Traits.Ops = []model.Op{model.OpRedistribute} })
		x.s.Topology.Services[2].Stage, x.s.Topology.Services[3].Stage = model.StageRedistributing, model.StageRedistributing
		tt.change(x)
		if got, d := actions(t, x), plan.Next(x.s, x.v, t0); got != tt.want || !waitsFor(d, tt.wait) {
			t.Errorf("%s: got %q with waits %v, want %q and %q", name, got, d.Waits, tt.want, tt.wait)
		}
	}
}

func TestNoDataNodeStopsAfterAFailedRedistribution(t *testing.T) {
	t.Parallel()
	const remedy = "rebuild the table"
	objects := func(in *instance) { in.Blockers, in.Warnings = []string{remedy}, []string{remedy} }
	withSQL := func(change func(*instance)) *sit {
		return running(t).instance("n6", change).
			service("n6", func(s *model.ServiceStatus) { s.Traits.Ops = []model.Op{model.OpRedistribute} })
	}
	for name, request := range map[string]func(*sit){
		"a topology change": func(x *sit) { x.needsRestart("n1") },
		"leave":             func(x *sit) { x.member("n2", leaving) },
		"restart": func(x *sit) {
			x.s.NodeRequests = map[model.NodeID]model.NodeRequest{"n1": {Kind: model.RequestRestartNode, At: t0}}
		},
		"a rollout": func(x *sit) { x.upgrade().runs("n5", "2").updating(model.PartDatabase, "n1") },
	} {
		for wait, report := range map[string]func(*instance){
			"":                func(in *instance) { in.Blockers = []string{"it is the only SQL node"} },
			remedy:            objects,
			"is reorganizing": func(in *instance) { in.Work = &model.Work{What: "is reorganizing"} },
		} {
			x := withSQL(report)
			request(x)
			got, d := actions(t, x), plan.Next(x.s, x.v, t0)
			if strings.Contains(got, "stop n") != (wait == "") || !waitsFor(d, wait) {
				t.Errorf("%s: got %q with waits %v, want a wait for %q", name, got, d.Waits, wait)
			}
		}
	}
	if got := actions(t, withSQL(objects).needsRestart("n5")); got != "stop n5" {
		t.Errorf("a management node gets %q", got)
	}
	if got := actions(t, withSQL(objects).stopped("n1")); got != "start n1" {
		t.Errorf("a crashed data node gets %q", got)
	}
	gone := withSQL(objects).needsRestart("n1").silent("n6", time.Hour).member("n6", leaving)
	if got := actions(t, gone); !strings.Contains(got, "stop n1") {
		t.Errorf("after the SQL node is given up: got %q with waits %v", got, plan.Next(gone.s, gone.v, t0).Waits)
	}
}
