package plan_test

import (
	"slices"
	"testing"
	"time"

	"ferryman/agent/plan"
	"ferryman/agent/state"
	"ferryman/model"
)

// named gives the cluster both names, and has published all nodes long ago.
func (x *sit) named() *sit {
	x.document(func(d *model.Document) { d.DNS = model.DNSPolicy{Primary: "p.test", Members: "m.test"} }).format(state.Format)
	long := t0.Add(-time.Hour)
	x.v.DNS = model.DNSView{Updated: t0, Primary: "n1", Members: map[model.NodeID]time.Time{"n1": long, "n2": long, "n3": long}}
	if sw := x.s.Switchover; sw != nil {
		x.v.DNS.Switchover = sw.Began
	}
	return x
}

func TestSwitchoverWaitsForDNS(t *testing.T) {
	t.Parallel()
	fencing := func(x *sit) { x.switching(nil).candidateChecked() }
	updating := func(x *sit) { x.runs("n2", "2").runs("n3", "2").beginUpdate("n1") }
	stopping := func(stays bool, since time.Duration) func(*sit) {
		return func(x *sit) {
			x.document(mode(model.FailoverAutomatic)).lease(seconds(5), seconds(5), true).holdsLease(3, seconds(5)).
				member("n1", maintenance(time.Minute))
			x.s.Members["n1"].Maintenance.Began = t0.Add(-since)
			n := x.v.Nodes["n1"]
			n.Status.DatabasesStay = stays
			x.v.Nodes["n1"] = n
		}
	}
	fine, dead := func(*sit) {}, func(x *sit) { x.v.DNS.Error, x.v.DNS.Switchover = "refused", time.Time{} }
	untested := func(x *sit) { x.v.DNS.Switchover = time.Time{} }
	justListed := func(x *sit) { x.v.DNS.Members["n2"] = t0.Add(-time.Second) }
	const fence, begin, abort, suspend = "fence n1", "begin-switchover n2", "back-switchover", "suspend"
	for _, tt := range []struct {
		name           string
		action, hazard func(*sit)
		act, wait      string
	}{
		{"all is published", fencing, fine, fence, ""},
		{"the name server is being tested", fencing, untested, "", "checking that it can update p.test"},
		{"the name server fails the test", func(x *sit) {
			x.switching(func(sw *model.Switchover) { sw.Began = t0.Add(-5 * time.Second) })
		}, dead, abort, ""},
		{"the candidate has just been listed", fencing, justListed, "", "may not have the address of n2"},
		{"an operator consents", fencing, func(x *sit) {
			dead(x)
			x.s.Switchover.Consent = model.ConsentTo(model.CostUnreachablePrimary)
		}, fence, ""},
		{"only the members' name is set", fencing, func(x *sit) { dead(x); x.s.Accepted.Document.DNS.Primary = "" }, fence, ""},
		{"an update with a dead name server", updating, dead, "", "--accept unreachable-primary"},
		{"an update with a short TTL", updating, justListed, begin, ""},
		{"an update with a long TTL", updating, func(x *sit) { justListed(x); x.s.Accepted.Document.DNS.TTL = seconds(60) }, "", "dns.ttl"},
		{"the provider demands a long TTL", updating, func(x *sit) { justListed(x); x.v.DNS.MinTTL = seconds(60) }, "", "dns.ttl"},
		{"a slow provider is not tested", fencing, func(x *sit) { untested(x); x.v.DNS.Timeout = seconds(90) }, fence, ""},
		{"the candidate lacks the certificate", updating, func(x *sit) {
			x.v.DNS.Withheld = map[model.NodeID]string{"n2": "no certificate"}
		}, "", "no certificate"},
		{"a new candidate has yet to show its certificate", fencing, func(x *sit) {
			n := x.v.Nodes["n2"]
			n.HealthySince = t0.Add(-time.Second)
			x.v.Nodes["n2"], x.v.DNS.Withheld = n, map[model.NodeID]string{"n2": "no certificate"}
		}, "", "n2 has not been published"},
		{"the primary lacks the certificate", fencing, func(x *sit) {
			x.v.DNS.Members, x.v.DNS.Withheld = nil, map[model.NodeID]string{"n1": "no certificate"}
		}, fence, ""},
		{"the primary rejects writes", func(x *sit) {
			x.switching(nil).instance("n1", func(in *instance) { in.Refuses = "full" }).candidateChecked()
		}, dead, fence, ""},
		{"the primary's host shuts down", stopping(false, 0), dead, begin, ""},
		{"its fence is due", func(x *sit) { stopping(false, 0)(x); fencing(x) }, dead, fence, ""},
		{"only the primary's agent stops", stopping(true, 0), fine, begin, ""},
		{"it stops with a dead name server", stopping(true, 0), dead, suspend, "names cannot be updated"},
		{"it stops with a hung name server", func(x *sit) {
			stopping(true, 6*time.Second)(x)
			x.switching(func(sw *model.Switchover) { sw.Began = t0.Add(-5 * time.Second) })
		}, untested, abort, ""},
		{"it does not try again", stopping(true, 6*time.Second), fine, suspend, "not confirmed an update in time"},
	} {
		x := withPrimary(false)
		tt.action(x)
		tt.hazard(x.named())
		d := plan.Next(x.s, x.v, t0)
		acted := proceeds(d, tt.act) || slices.ContainsFunc(d.Transitions, func(m model.Transition) bool { return string(m.Kind) == tt.act })
		if tt.act == "" {
			acted = !proceeds(d, fence) && len(d.Transitions) == 0
		}
		if !acted || !waitsFor(d, tt.wait) {
			t.Errorf("%s: got %s and the waits %s; want %q and %q", tt.name, acts(d), waits(d), tt.act, tt.wait)
		}
	}
}
