package plan_test

import (
	"testing"
	"time"

	"ferryman/model"
)

// TestMultiTierServices covers nodes that run several kinds of service of one engine.
func TestMultiTierServices(t *testing.T) {
	t.Parallel()
	tiers := []string{"manager", "data", "sql"}
	// Each of three nodes runs all kinds; the data of n1 and n2 are the same.
	grouped := func(x *sit) *sit {
		x.s.Format, x.s.Primary = model.FormatKeys, model.Primary{}
		for name, m := range x.s.Members {
			v := x.v.Nodes[name]
			one := v.Status.Services[0]
			one.Traits = model.Traits{Tiers: tiers, MaxDownPerGroup: 1, Ops: []model.Op{model.OpPreflight, model.OpVerify}}
			one.Instance = model.Instance{Running: true, Initialised: true, Healthy: true, Version: one.Instance.Version}
			m.Services, v.Status.Services = nil, nil
			for _, tier := range tiers {
				one.Slot, one.Tier, one.Instance.Group = tier, tier, ""
				if tier == "data" && name != "n3" {
					one.Instance.Group = "0"
				}
				m.Services, v.Status.Services = append(m.Services, one.Service), append(v.Status.Services, one)
			}
			x.s.Members[name], x.v.Nodes[name] = m, v
		}
		return x
	}
	of := func(x *sit, name, slot string, change func(*model.ServiceStatus)) *sit {
		return x.view(name, func(v *model.NodeView) {
			for i := range v.Status.Services {
				if v.Status.Services[i].Slot == slot {
					change(&v.Status.Services[i])
				}
			}
		})
	}
	done := func(x *sit, slot string, names ...string) *sit {
		for _, name := range names {
			of(x, name, slot, func(s *model.ServiceStatus) {
				s.Selected.Version, s.Launched.Version, s.Instance.Version = "2", "2", "2"
			})
		}
		return x
	}
	upgrade := func() *sit {
		x := grouped(calm(3).upgrade())
		for _, name := range []string{"n1", "n2", "n3"} {
			for _, slot := range tiers {
				x.did(model.OpPreflight, name, func(st *step) { st.Service = slot })
			}
		}
		return x
	}
	managers := func() *sit { return done(upgrade(), "manager", "n1", "n2", "n3") }
	down := func(s *model.ServiceStatus) {
		s.Unit.Active, s.Instance = false, model.Instance{Group: s.Instance.Group}
	}
	two := policy(func(p *model.Policy) { p.MaxUnavailable = 2 })
	carrying := func(x *sit, name, slot string) *sit {
		x.carrying(model.PartDatabase, name)
		pg := x.s.Rollout.Passages[model.NodeID(name)]
		pg.Service = slot
		x.s.Rollout.Passages[model.NodeID(name)] = pg
		return x
	}
	first := func(x *sit) *sit { // the first document was replaced before all services ran
		x.s.Complete = nil
		return x.database(func(pp *progress) { pp.First, pp.From = true, model.Goal{} })
	}
	overtaken := func(started time.Duration) *sit {
		return done(first(upgrade()), "manager", "n1").
			did(model.OpStart, "n1", func(st *step) { st.Service, st.Args.Version = "manager", "2"; ago(started)(st) }).
			document(func(d *model.Document) { d.Generation, d.Database.Version = 3, "3" })
	}
	installed := func(healthyFor time.Duration) *sit {
		x := first(upgrade())
		for _, slot := range tiers {
			done(x, slot, "n1", "n2", "n3")
		}
		return x.view("n2", func(v *model.NodeView) { v.HealthySince = t0.Add(-healthyFor) })
	}
	came := func(group string) *sit { // n2 is dead, and n3 one too many
		x := grouped(calm(3)).silent("n2", time.Hour).document(func(d *model.Document) { d.Nodes = 2 })
		return of(x, "n3", "data", func(s *model.ServiceStatus) { s.Instance.Group = group })
	}
	elsewhere := func(m *model.Member) { m.Zone = "b" }
	// The updates of n1 and n2 began while they were down, and both have started since.
	both := func() *sit {
		return carrying(carrying(managers().document(two), "n1", "data"), "n2", "data")
	}
	data := func(st *step) { st.Service = "data" }
	sql := func(st *step) { st.Service = "sql" }
	longAgo := func(st *step) { data(st); ago(time.Minute)(st) }
	unhealthy := func(s *model.ServiceStatus) { s.Instance.Healthy = false }
	// Two updates are open, and maxUnavailable has been lowered to 1 since they began.
	lowered := func() *sit { return carrying(carrying(managers(), "n1", "data"), "n3", "data") }
	blocked := func(d time.Duration) *sit {
		return of(carrying(managers(), "n1", "data"), "n2", "data", down).updatingFor("n1", d)
	}
	failing := func(x *sit, slot string, d time.Duration) *sit {
		return of(x, "n2", slot, unhealthy).view("n2", func(v *model.NodeView) { v.DownSince, v.HealthySince = t0.Add(-d), time.Time{} })
	}
	try(t, []row{
		{"a failing later tier does not block the update that it waits for", failing(upgrade(), "sql", time.Minute),
			"begin-passage n1 database 2", ""},
		{"unless its host may be about to restart", failing(upgrade(), "sql", time.Minute).member("n2", func(m *model.Member) {
			m.Want, m.Maintenance = model.WantMaintenance, &model.Maintenance{Until: t0.Add(time.Hour)}
		}), "", "budget"},
		{"or it has only just failed", failing(upgrade(), "sql", time.Second), "", "budget"},
		{"or has only just been started", failing(upgrade(), "sql", time.Minute).did(model.OpStart, "n2", sql), "", "budget"},
		{"or is about to be", of(failing(carrying(upgrade(), "n1", "manager"), "sql", time.Minute), "n2", "sql", down), "start n2", "budget"},
		{"a later start does not renew that time", failing(upgrade(), "sql", time.Hour).
			did(model.OpStart, "n2", func(st *step) { sql(st); ago(time.Minute)(st) }).did(model.OpStart, "n2", sql),
			"begin-passage n1 database 2", ""},
		{"it blocks the update if it has the new version", done(failing(upgrade(), "sql", time.Minute), "sql", "n2"), "", "budget"},
		{"a lowered limit applies to open updates", lowered(), "stop n1", "budget"},
		{"the stopped one finishes first", of(lowered(), "n1", "data", down), "switch n1 2", "budget"},
		{"both stop within the limit", lowered().document(two), "stop n1; stop n3", ""},
		{"two updates in a group take turns", both(), "stop n1", "group"},
		{"the unhealthy one goes first", of(both(), "n2", "data", unhealthy), "stop n2", "group"},
		{"not while the other is stopping", both().open(model.OpStop, "n2", data), "", "group"},
		{"or is stopped", of(both(), "n2", "data", down), "switch n2 2", "group"},
		{"or is not verified", done(both(), "data", "n2"), "verify n2 :0", "group"},
		{"a failed stop may still take effect", both().failed(model.OpStop, "n2", longAgo), "stop n2", "group"},
		{"an update that its group blocks keeps its turn", blocked(time.Second), "start n2", "group"},
		{"but only briefly", blocked(time.Minute), "end-passage n1 lost; start n2", ""},
		{"a first version that has lasted is complete when another is wanted", overtaken(time.Minute), "part database complete", ""},
		{"one that was just started is watched", overtaken(time.Second), "", "supersede"},
		{"one that ended is given up", of(overtaken(time.Second), "n1", "manager", down), "supersede", ""},
		{"a first version is not complete as soon as it runs", installed(0), "", "min-healthy"},
		{"a first version is complete after minHealthy", installed(time.Hour), "part database complete", ""},
		{"the dead are replaced by one of their group", came("0"), "want n2 leaving lost", ""},
		{"nor by one whose group is unknown", came(""), "", "swap"},
		{"not by one of another", came("1"), "request-hosts 3 remove [] lost [n2]", "swap"},
		{"nor so that the group is in one zone", came("0").member("n2", elsewhere), "request-hosts 3 remove [] lost [n2]", "swap"},
		{"a first installation is waited for", of(first(upgrade()), "n2", "sql", down), "switch n2 2", "installing"},
		{"and carried on from when another version came in between", first(upgrade()), "begin-passage n1 database 2", ""},
		{"one kind after the other, over all nodes", done(upgrade(), "manager", "n1"), "begin-passage n2 database 2", ""},
		{"then the next kind", managers(), "begin-passage n1 database 2", ""},
		{"never two of one group", managers().document(two), "begin-passage n1 database 2; begin-passage n3 database 2", "group"},
		{"nor one beside another that is down", of(managers(), "n2", "data", down), "begin-passage n2 database 2; start n2", ""},
		{"no kind begins while one of the kind before is carried", carrying(done(upgrade().document(two), "manager", "n1", "n2"), "n3", "manager"), "stop n3", ""},
		{"only what is carried is stopped", carrying(managers(), "n1", "data"), "stop n1", ""},
		{"and its neighbour is mended meanwhile", of(carrying(managers(), "n1", "data"), "n1", "sql", down), "start n1; stop n1", ""},
		{"what needs another kind waits for one of that", of(of(of(of(grouped(calm(3)), "n1", "manager", down), "n2", "manager", down), "n3", "manager", down), "n1", "data", down),
			"start n1; start n2; start n3", "tier"},
	})
}

// TestServicesColocatedWithReplicatedDatabase covers colocated services without a primary.
func TestServicesColocatedWithReplicatedDatabase(t *testing.T) {
	t.Parallel()
	beside := func(x *sit, first bool) *sit {
		x.s.Format = model.FormatKeys
		for name, m := range x.s.Members {
			v := x.v.Nodes[name]
			db := v.Status.Services[0]
			proxy := db
			proxy.Slot, proxy.Traits = "proxy", model.Traits{Ops: []model.Op{model.OpVerify}}
			proxy.Instance = model.Instance{Running: true, Initialised: true, Healthy: true, Writable: true, Version: "1"}
			v.Status.Services = []model.ServiceStatus{db, proxy}
			if first {
				v.Status.Services = []model.ServiceStatus{proxy, db}
			}
			m.Services = []model.Service{v.Status.Services[0].Service, v.Status.Services[1].Service}
			x.s.Members[name], x.v.Nodes[name] = m, v
		}
		return x
	}
	begun := func(x *sit) *sit { x.s.Primary = model.Primary{}; x.s.Founder = "n1"; return x }
	down := func(x *sit) *sit {
		return x.view("n2", func(v *model.NodeView) {
			v.Status.Services[1].Unit.Active, v.Status.Services[1].Instance = false, model.Instance{}
		})
	}
	try(t, []row{
		{"they follow nobody", beside(calm(3), false), "", "complete"},
		{"nor are they fenced, whichever is the first", beside(calm(3), true), "", "complete"},
		{"nor made the primary", begun(beside(calm(3), true)), "primary n1 1 epoch 4", ""},
		{"and are started", down(beside(calm(3), false)), "start n2", ""},
	})
}
