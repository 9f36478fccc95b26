package state_test

import (
	"testing"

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
