package state_test

import (
	"testing"

	"ferryman/agent/state"
	"ferryman/model"
)

func TestTLSChangesOnlyWhileRedisIsStopped(t *testing.T) {
	t.Parallel()
	wanting := func(generation uint64, engine string, managed bool) command {
		return accept(model.Document{Generation: generation, Nodes: 3,
			Database: model.Database{Engine: engine, TLS: model.TLSPolicy{Managed: managed}}})
	}
	cluster := func(engine string, managed, initialised bool, shutdown *model.Shutdown) model.State {
		s := bootstrapped(t)
		s.Format = model.FormatDatabaseCA
		s = apply(t, s, wanting(1, engine, managed))
		s.Initialised, s.Shutdown = initialised, shutdown
		return s
	}
	const refused = "only while the cluster is stopped"
	stopping, stopped := &model.Shutdown{Phase: model.ShutdownStopping}, &model.Shutdown{Phase: model.ShutdownStopped}
	try(t, []row{
		{"on while running", cluster("redis", false, true, nil), wanting(2, "redis", true), refused},
		{"off while running", cluster("redis", true, true, nil), wanting(2, "redis", false), refused},
		{"on while stopping", cluster("redis", false, true, stopping), wanting(2, "redis", true), refused},
		{"on while stopped", cluster("redis", false, true, stopped), wanting(2, "redis", true), ""},
		{"off before there are data", cluster("redis", true, false, nil), wanting(2, "redis", false), ""},
		{"unchanged", cluster("redis", true, true, nil), wanting(2, "redis", true), ""},
		{"PostgreSQL", cluster("postgresql", false, true, nil), wanting(2, "postgresql", true), ""},
	})
}

func TestSecondPortChangesWhileRedisRuns(t *testing.T) {
	t.Parallel()
	wanting := func(generation uint64, p model.TLSPolicy) command {
		return accept(model.Document{Generation: generation, Nodes: 3, Database: model.Database{Engine: "redis", TLS: p}})
	}
	cluster := func(p model.TLSPolicy, certified bool) model.State {
		s := bootstrapped(t)
		s.Format = model.FormatDatabaseCA
		s = apply(t, s, wanting(1, p))
		s.Initialised, s.DatabaseCA = true, &model.DatabaseCA{Current: "ca", Nodes: map[model.NodeID]model.CertifiedNode{}}
		for id, m := range s.Members {
			m.Services = []model.Service{{Address: m.Name + ":6379"}}
			if s.Members[id] = m; certified {
				s.DatabaseCA.Nodes[id] = model.CertifiedNode{Issuer: model.Fingerprint("ca"), Address: m.Services[0].Address}
			}
		}
		return s
	}
	off, both := model.TLSPolicy{}, model.TLSPolicy{Managed: true, Port: 6380}
	only := model.TLSPolicy{Managed: true, Port: 6380, Only: true}
	unencrypted := cluster(both, true)
	for id, n := range unencrypted.DatabaseCA.Nodes {
		n.Plaintext = true
		unencrypted.DatabaseCA.Nodes[id] = n
	}
	try(t, []row{
		{"the only port before the replicas use it", unencrypted, wanting(2, only), "replicates"},
		{"opened", cluster(off, false), wanting(2, both), ""},
		{"closed", cluster(both, true), wanting(2, off), ""},
		{"the only port", cluster(both, true), wanting(2, only), ""},
		{"plaintext again", cluster(only, false), wanting(2, both), ""},
		{"the only port too early", cluster(both, false), wanting(2, only), "only open port"},
		{"the only port at once", cluster(off, true), wanting(2, only), "separately"},
		{"closed as the only port", cluster(only, true), wanting(2, off), "separately"},
		{"moved to the address", cluster(both, true), wanting(2, model.TLSPolicy{Managed: true}), "only while the cluster is stopped"},
	})
}

func TestOwnCertificatesStayUntilEveryHostHasTheKey(t *testing.T) {
	t.Parallel()
	cluster := func(withoutKey string) model.State {
		s := bootstrapped(t)
		s.Format = model.FormatDatabaseCA
		s = apply(t, s, accept(model.Document{Generation: 1, Nodes: 3,
			Database: model.Database{Engine: "postgresql", Parameters: map[string]string{"ssl_cert_file": "own.crt"}}}))
		s.Initialised, s.DatabaseCA = true, &model.DatabaseCA{Current: "ca", Nodes: map[model.NodeID]model.CertifiedNode{}}
		for id, m := range s.Members {
			m.Services = []model.Service{{Address: m.Name + ":5432"}}
			if s.Members[id] = m; m.Name != withoutKey {
				s.DatabaseCA.Nodes[id] = model.CertifiedNode{Holds: model.Fingerprint("ca")}
			}
		}
		return s
	}
	withoutCA := cluster("")
	withoutCA.DatabaseCA = nil
	managed := accept(model.Document{Generation: 2, Nodes: 3,
		Database: model.Database{Engine: "postgresql", TLS: model.TLSPolicy{Managed: true}}})
	try(t, []row{
		{"all hosts have it", cluster(""), managed, ""},
		{"one lacks it", cluster("n1"), managed, "n1 would be left without a certificate"},
		{"there is no CA", withoutCA, managed, "--create"},
	})
}

func TestDefaultTLS(t *testing.T) {
	t.Parallel()
	doc := func(generation uint64, db model.Database) model.Document {
		return model.Document{Generation: generation, Nodes: 3, Database: db}
	}
	declined := model.Database{TLS: model.TLSPolicy{Declined: true}}
	own := model.Database{Parameters: map[string]string{"ssl_cert_file": "own.crt"}}
	cluster := func(engine string, format uint32, db model.Database) model.State {
		s := bootstrapped(t)
		s.Format = format
		for id, m := range s.Members {
			m.Services = []model.Service{{Engine: engine, Address: m.Name + ":1"}}
			s.Members[id] = m
		}
		return apply(t, s, accept(doc(1, db)))
	}
	secure := transitions(change{Kind: model.TransitionDefaultTLS})
	secured := func(engine string, initialised bool) model.State {
		s := apply(t, cluster(engine, model.FormatDefaultTLS, model.Database{}), secure)
		s.Initialised = initialised
		return s
	}
	existing := cluster("redis", model.FormatDefaultTLS, model.Database{})
	existing.Initialised = true
	sameDigest := accept(doc(1, declined))
	sameDigest.Accept.Digest = secured("redis", true).Accepted.Digest
	const tooLate, running = "only before the cluster has a database", "only while the cluster is stopped"
	try(t, []row{
		{"an older format", cluster("redis", model.FormatDefaultTLS-1, model.Database{}), secure, tooLate},
		{"an existing database", existing, secure, tooLate},
		{"declined", cluster("redis", model.FormatDefaultTLS, declined), secure, tooLate},
		{"own certificates", cluster("postgresql", model.FormatDefaultTLS, own), secure, tooLate},
		{"taken back too late", secured("redis", true), transitions(change{Kind: model.TransitionNoDefaultTLS}), tooLate},
		{"declined while Redis runs", secured("redis", true), accept(doc(2, declined)), running},
		{"likewise in the same generation", secured("redis", true), sameDigest, running},
	})
	explicit := accept(doc(2, model.Database{Engine: "redis", TLS: model.TLSPolicy{Managed: true}}))
	for name, test := range map[string]struct {
		s    model.State
		c    command
		want bool
	}{
		"a silent desired state":          {secured("redis", true), accept(doc(2, model.Database{})), true},
		"silent after an explicit one":    {apply(t, secured("redis", true), explicit), accept(doc(3, model.Database{Engine: "redis"})), true},
		"declined":                        {secured("postgresql", true), accept(doc(2, declined)), false},
		"declined in the same generation": {secured("redis", false), sameDigest, false},
		"silent after a refusal":          {apply(t, secured("postgresql", true), accept(doc(2, declined))), accept(doc(3, model.Database{})), false},
		"adopted":                         {secured("redis", false), ask(model.RequestAdopt, func(r *model.Request) { r.Node = "n1" }), false},
	} {
		if err := state.CheckOmissions(test.s, doc(9, model.Database{})); err != nil {
			t.Errorf("%s: %v", name, err)
		}
		if got := apply(t, test.s, test.c).TLSPolicy().Managed; got != test.want {
			t.Errorf("%s: managed is %t, want %t", name, got, test.want)
		}
	}
	if state.CheckOmissions(secured("postgresql", true), doc(2, own)) == nil {
		t.Error("a parameter alone has ended the renewal of the certificates")
	}
	if cluster("redis", model.FormatDefaultTLS-1, declined).Accepted.Document.Database.TLS.Declined {
		t.Error("the state differs from that of an older agent")
	}
}

func TestStandbyKeepsVerifyingItsSources(t *testing.T) {
	t.Parallel()
	with := func(generation uint64, p model.StandbyPolicy) command {
		p.Sources = []string{"east:5432"}
		return accept(model.Document{Generation: generation, Nodes: 3, Standby: &p})
	}
	seeded := func(format uint32, ca string) model.State {
		s := bootstrapped(t)
		s.Format = format
		s = apply(t, s, with(1, model.StandbyPolicy{SourceCA: ca}))
		return apply(t, s, transitions(change{Kind: model.TransitionStandbySeeded, Node: "n1"}))
	}
	verifying, silent := seeded(model.FormatDefaultTLS, "ca"), with(2, model.StandbyPolicy{})
	try(t, []row{
		{"the CA is omitted", verifying, silent, "would not be verified"},
		{"with consent", verifying, with(2, model.StandbyPolicy{AllowUnverified: true}), ""},
		{"in a promotion", verifying, with(2, model.StandbyPolicy{Promote: &model.StandbyPromotion{AcceptDataLoss: true}}), ""},
		{"an older standby cluster", seeded(model.FormatDefaultTLS-1, "ca"), silent, ""},
		{"an adopted one", seeded(model.FormatDefaultTLS, ""), silent, ""},
	})
}

func TestNewSQLNodesRefusePlaintextUnlessDeclined(t *testing.T) {
	t.Parallel()
	for name, tt := range map[string]struct {
		format                  uint32
		declined, adopted, want bool
	}{
		"new":              {format: state.Format, want: true},
		"declined":         {format: state.Format, declined: true},
		"adopted":          {format: state.Format, adopted: true},
		"beside old agent": {format: model.FormatDefaultTLS - 1},
	} {
		s := bootstrapped(t)
		s.Format = tt.format
		s = apply(t, s, accept(model.Document{Generation: 1, Nodes: 3,
			Database: model.Database{Engine: "ndb", TLS: model.TLSPolicy{Declined: tt.declined}}}))
		for generation := range uint64(2) { // a later topology keeps it
			s = apply(t, s, transitions(change{Kind: model.TransitionTopology,
				Topology: &model.Topology{Generation: generation + 1, Adopted: tt.adopted}}))
			if s.Topology.SecuresClients != tt.want {
				t.Errorf("%s, topology %d: got %t", name, generation+1, !tt.want)
			}
		}
	}
}
