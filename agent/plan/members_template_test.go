package plan_test

import (
	"maps"
	"testing"
	"time"

	"ferryman/agent/plan"
	"ferryman/agent/state"
	"ferryman/model"
)

// created records hosts that the API server has created since n1 and n2 joined.
func (x *sit) created(stage model.HostStage, template string, names ...string) *sit {
	if x.v.Hosts.Provisioner == nil {
		x.v.Hosts.Provisioner = &model.ProvisionerStatus{}
	}
	for _, name := range names {
		x.v.Hosts.Provisioner.Created = append(x.v.Hosts.Provisioner.Created,
			model.CreatedHost{Name: name, Template: template, Stage: stage, Older: []string{"n1", "n2"}})
	}
	return x
}

func (x *sit) listedFor(d time.Duration, names ...string) *sit {
	x.v.Hosts.Known = false
	x.v.Hosts = x.v.Hosts.With(names, x.v.Hosts.Provisioner, t0.Add(-d))
	return x
}

func TestHealingWithAFaultyProvisioner(t *testing.T) {
	t.Parallel()
	short := func() *sit { return calm(2).document(nodes(3)).lead("n1").created(model.HostJoined, "") }
	asked := func(x *sit, change func(*model.ProvisionerStatus)) *sit {
		x.s.HostRequest = &model.HostRequest{Total: 3, At: t0.Add(-time.Minute), Answered: true}
		change(x.v.Hosts.Provisioner)
		return x.hostsStableFor(time.Minute)
	}
	failing := func(p *model.ProvisionerStatus) { p.Failures, p.Problem = 1, "no quota" }
	stoppedFor := func(period time.Duration) *sit {
		const ago = 2 * time.Minute
		return calm(3).member("n3", maintenance(period-ago)).silent("n3", ago).
			member("n3", func(m *model.Member) { m.Maintenance.Began = t0.Add(-ago) })
	}
	stopped := func() *sit { return stoppedFor(15 * time.Minute) }
	witness := short().add("w").member("w", func(m *model.Member) { m.Witness, m.Services = true, nil })
	witness.v.Raft["w"], witness.v.Raft["n2"] = model.Voter, model.Voter
	try(t, []row{
		{"a new stranger may be booting", short().listedFor(time.Minute, "n1", "n2", "x"), "request-hosts 3 remove [] lost []", "hosts"},
		{"an old one is not a node", short().listedFor(time.Hour, "n1", "n2", "x"), "request-hosts 4 remove [] lost []", "unknown-hosts"},
		{"unless it may be a member", short().listedFor(time.Hour, "n1", "x"), "request-hosts 3 remove [] lost []", "hosts"},
		{"a witness is not a node", witness.listedFor(0, "n1", "n2", "w"), "request-hosts 4 remove [] lost []", "hosts"},
		{"a failed host is replaced", short().created(model.HostFailed, "", "n3").listedFor(time.Minute, "n1", "n2", "n3"),
			"request-hosts 3 remove [] lost [n3]", "hosts"},
		{"hosts are limited", short().listedFor(time.Hour, "n1", "n2", "a", "b", "c", "d", "e", "f"), "", "host-limit"},
		{"a failure is reported", asked(short(), failing), "", "provisioner"},
		{"the request is repeated after the back-off", asked(short(), func(p *model.ProvisionerStatus) { failing(p); p.Retry = true }),
			"request-hosts 3 remove [] lost []", "provisioner"},
		{"a listed host stays in maintenance", stopped(), "", "maintenance"},
		{"a terminated one does not", stopped().lists("n1", "n2"), "want n3 active", ""},
		{"unless the list lacks others too", stopped().lists("n1"), "", "maintenance"},
		{"or an operator has asked for more time", stoppedFor(2*time.Hour).lists("n1", "n2"), "", "maintenance"},
		{"a reachable node is never removed for being unlisted", calm(3).lists("n1", "n2"), "", ""},
	})
}

// retemplating returns three nodes in three zones during a rollout to the template "large".
func retemplating() *sit {
	x := calm(3).format(state.Format).lead("n1").created(model.HostJoined, "").
		rollout(func(d *model.Document) {
			d.Provisioning = model.Provisioning{Template: "large", Zones: []string{"a", "b", "c"}}
		})
	for i, zone := range []string{"a", "b", "c"} {
		x.member(string(id(i+1)), func(m *model.Member) { m.Zone = zone })
	}
	return x
}

func (x *sit) withNewHost(zone string) *sit {
	x.add("n4").member("n4", func(m *model.Member) { m.Zone = zone }).created(model.HostJoined, "large", "n4")
	x.v.Raft["n4"] = model.Nonvoter
	return x
}

func TestTemplateChange(t *testing.T) {
	t.Parallel()
	const add = "request-hosts 4 remove [] lost []"
	pause := func(x *sit) *sit { x.s.Paused = &model.Hold{By: "dba", At: t0}; return x }
	reverting := func(x *sit) *sit {
		return x.database(func(pp *model.PartProgress) { pp.Status = model.PartReverting })
	}
	bake := func(x *sit) *sit {
		return x.document(func(d *model.Document) { d.Rollout.Canary, d.Rollout.Bake = new(1), model.Duration(24*time.Hour) })
	}
	last := func() *sit {
		return retemplating().withNewHost("a").lead("n2").created(model.HostJoined, "large", "n2", "n3")
	}
	minimal, failing := retemplating(), retemplating()
	minimal.v.Hosts.Provisioner, minimal.v.Hosts.Minimal = nil, true
	failing.v.Hosts.Provisioner.Failures, failing.v.Hosts.Failed = 3, t0.Add(time.Second)
	healing := func(status model.PartStatus) *sit {
		x := retemplating().silent("n3", time.Hour).database(func(pp *model.PartProgress) { pp.Status = status }).hostsStableFor(0)
		x.v.Hosts.Provisioner.Failures, x.v.Hosts.Failed = 1, t0.Add(time.Second)
		x.s.HostRequest = &model.HostRequest{Total: 4, At: t0, Answered: true}
		return x
	}
	full := func(x *sit, names ...string) *sit {
		for _, name := range names {
			x.down(name, time.Minute).instance(name, func(in *instance) { in.Refuses, in.Healthy = "the disk is full", false })
		}
		return x
	}
	atNoon := func(disk model.Disk) *sit { // the window is at night
		x := retemplating()
		x.s.Accepted.Document.Rollout.Windows = []model.Window{{Start: 2 * time.Hour, End: 5 * time.Hour}}
		x.v.Nodes["n1"].Status.Services[0].Disk = &disk
		return x
	}
	try(t, []row{
		{"a short disk waits for the window", atNoon(model.Disk{Free: 50, Size: 1000}), "", "window"},
		{"unless it is filling up", atNoon(model.Disk{Free: 50, Size: 1000, FullIn: model.Duration(time.Hour)}), add, "template"},
		{"or is full", atNoon(model.Disk{Size: 1000}), add, "template"},
		{"one failure halts it if a host is lost", healing(model.PartOpen), "part database halted", ""},
		{"which is then requested again at once", healing(model.PartHalted), add, ""},
		{"a host is added first", retemplating(), add, "template"},
		{"not during a pause", pause(retemplating()), "", "paused"},
		{"but while an old one is down", retemplating().silent("n3", 10*time.Second), add, "template"},
		{"or has a full disk", full(retemplating(), "n2", "n3"), add, "template"},
		{"a full host leaves although another is full", full(retemplating().withNewHost("c"), "n2", "n3"), "want n3 leaving", ""},
		{"a healthy one does not", retemplating().withNewHost("c").silent("n2", 10*time.Second), "", "shrink"},
		{"no host leaves for one that lacks a library", retemplating().withNewHost("c").instance("n4", lacksLibrary), "", "incompatible-host"},
		{"or has yet to look", retemplating().withNewHost("c").instance("n4", func(in *instance) { in.Unsurveyed = true }), "", "leave"},
		{"unless it lacks the library too", retemplating().withNewHost("c").instance("n4", lacksLibrary).instance("n2", lacksLibrary),
			"want n2 leaving", ""},
		{"the old host of its zone leaves", retemplating().withNewHost("c"), "want n3 leaving", ""},
		{"not before the new one has caught up", retemplating().withNewHost("c").instance("n4", func(in *instance) { in.Position = 10 }), "", "template"},
		{"nor during a pause", pause(retemplating().withNewHost("c")), "", "paused"},
		{"nor while the canary bakes", bake(retemplating().withNewHost("c")), "", "bake"},
		{"nor if it has other collations", retemplating().withNewHost("c").
			instance("n4", func(in *instance) { in.Incompatible = "glibc differs" }), "", "incompatible-host"},
		{"the primary is not first", retemplating().withNewHost("a"), "want n2 leaving", ""},
		{"but last", last(), "want n1 leaving", ""},
		{"and stays while only it has a slot", last().instance("n1", withSlot), "", "switchover-candidate"},
		{"the rollout is then complete", retemplating().created(model.HostJoined, "large", "n1", "n2", "n3"), "part database complete", ""},
		{"an abort removes the new host", reverting(retemplating().withNewHost("c")), "want n4 leaving", ""},
		{"a minimal server halts the rollout", minimal, "part database halted", ""},
		{"so do repeated failures", failing, "part database halted; " + add, ""},
	})
}

func TestNewHostsAreOrderedForTheNodesThatAreMissing(t *testing.T) {
	t.Parallel()
	halted := retemplating().silent("n3", time.Hour).database(func(pp *model.PartProgress) { pp.Status = model.PartHalted })
	full := retemplating().withNewHost("a")
	for _, name := range []string{"n1", "n2", "n3"} {
		full.stopped(name).down(name, time.Hour)
	}
	for name, tt := range map[string]struct {
		x        *sit
		template string
		zones    map[string]int
	}{
		"for the next outdated host":             {retemplating(), "large", map[string]int{"a": 1, "b": 0, "c": 1}},
		"beside a new one, if all old ones fail": {full, "large", map[string]int{"a": 1, "b": 0, "c": 0}},
		"for a lost one, during a halted change": {halted, "", map[string]int{"a": 1, "b": 1, "c": 0}},
	} {
		o := plan.OrderHosts(tt.x.s, tt.x.v, t0)
		if *o.Missing != 1 || o.Template != tt.template || !maps.Equal(o.Zones, tt.zones) {
			t.Errorf("%s: got %d of %+v", name, *o.Missing, o)
		}
	}
}
