package plan_test

import (
	"testing"
	"time"

	"ferryman/agent/state"
	"ferryman/model"
)

func TestExtraPackages(t *testing.T) {
	t.Parallel()
	ext := func(st *model.Step) { st.Service, st.Args = "", model.Args{Packages: []string{"ext"}} }
	reports := func(installed bool) func(*model.NodeView) {
		return func(v *model.NodeView) { v.Status.Packages = map[string]bool{"ext": installed} }
	}
	has := func(x *sit, names ...string) *sit {
		for _, name := range names {
			x.view(name, reports(true))
		}
		return x
	}
	fails := func(x *sit, name string) *sit {
		return x.failed(model.OpAddPackage, name, ext).failed(model.OpAddPackage, name, ext).failed(model.OpAddPackage, name, ext)
	}
	list := func(d *model.Document) { d.Database.Packages = []string{"ext"} }
	adding := func() *sit { return calm(3).format(state.Format).rollout(list) }
	withRestart := func() *sit {
		return calm(3).format(state.Format).rollout(func(d *model.Document) { list(d); d.Database.RestartGeneration++ })
	}
	deployed := func() *sit {
		x := calm(3).format(state.Format).document(list)
		goal := x.s.Complete[model.PartDatabase]
		goal.Packages = []string{"ext"}
		x.s.Complete[model.PartDatabase] = goal
		return x
	}
	restarting := func() *sit { return deployed().rollout(func(d *model.Document) { d.Database.RestartGeneration++ }) }
	updating := func(x *sit) *sit { return x.updating(model.PartDatabase, "n3") }
	const preflights = "; preflight n1 1; preflight n2 1"
	empty := func(x *sit) *sit {
		return x.stopped("n3").service("n3", func(svc *model.ServiceStatus) {
			svc.Launched, svc.Instance = model.Target{}, model.Instance{}
		})
	}
	try(t, []row{
		{"packages come before restarts", has(withRestart(), "n1"), "add-package n2; add-package n3", ""},
		{"the rollout ends when all have them", has(adding(), "n1", "n2", "n3"), "part database complete", ""},
		{"but not without an absent node", has(adding(), "n1", "n2").silent("n3", 10*time.Second), "", "unreachable"},
		{"a wrong name halts it", fails(withRestart(), "n1"), "part database halted", ""},
		{"a busy package manager does not", fails(has(adding(), "n2", "n3"), "n1").blockers("locked"), "", "backoff"},
		{"an agent of 0.7.0 is asked once", has(adding(), "n1").did(model.OpAddPackage, "n2", ext), "add-package n3", ""},
		{"a package that was removed returns",
			has(deployed(), "n1", "n2").did(model.OpAddPackage, "n3", ext).view("n3", reports(false)), "add-package n3", ""},
		{"a new node installs first", empty(has(deployed(), "n1", "n2")), "add-package n3", ""},
		{"and does not start without", empty(fails(has(deployed(), "n1", "n2"), "n3")), "", "backoff"},
		{"unless the package is unproven", empty(fails(calm(3).format(state.Format).document(list), "n3")), "start n3", ""},
		{"an update starts no new node without", empty(updating(has(restarting(), "n1", "n2"))).
			service("n3", func(svc *model.ServiceStatus) { svc.Selected.RestartGeneration++ }), "add-package n3" + preflights, ""},
		{"an update stops no node that has lost one", updating(has(restarting(), "n1", "n2")).view("n3", reports(false)),
			"add-package n3" + preflights, ""},
		{"a crashed node does not wait", fails(has(deployed(), "n1", "n2"), "n3").stopped("n3"), "start n3", ""},
	})
}
