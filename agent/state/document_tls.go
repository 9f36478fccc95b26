package state

import (
	"cmp"
	"maps"
	"slices"

	"ferryman/agent/state/internal/txn"
	"ferryman/dbhooks/builtin"
	"ferryman/model"
)

// changeDefaultTLS gives a cluster without a database the default, or takes it back.
func changeDefaultTLS(tx *txn.Tx, on bool) error {
	switch {
	case on && !tx.State.MayGetDefaultTLS(), !on && (!tx.State.HasDefaultTLS() || tx.State.Initialised):
		return txn.Refuse("the default of database.tls.managed can change only before the cluster has a database")
	case on:
		tx.SetDefaultTLS(true, "the database is new; set the key to false to decline")
	default:
		tx.SetDefaultTLS(false, "a node has a database that this cluster did not create")
	}
	return nil
}

// checkTLSChange refuses a change that would lock the clients and replicas out of running servers.
func checkTLSChange(s model.State, d model.Document) error {
	if s.Accepted == nil || !s.Initialised || s.Shutdown != nil && s.Shutdown.Phase == model.ShutdownStopped && s.Unmanaged == nil {
		return nil
	}
	engine := builtin.Resolve(cmp.Or(d.Database.Engine, s.Accepted.Document.Database.Engine))
	if s.HasDefaultTLS() { // no desired state may have named it
		engine = builtin.Resolve(s.DatabaseEngine())
	}
	atOwnAddress := func(p model.TLSPolicy) bool { return p.Managed && p.Port == 0 }
	switch old, next := s.TLSPolicy(), s.TLSPolicyWith(d); {
	case !engine.TLSOnly && next.Managed && s.Accepted.Document.Database.ConfiguresTLS():
		return checkCAKeys(s)
	case !engine.TLSOnly:
	case atOwnAddress(old) != atOwnAddress(next):
		return txn.Refuse("a server's address can change between TLS and plaintext only while the cluster is stopped, "+
			"because %s cannot serve both on one port; docs/%s/tls.md describes that, and how database.tls.port "+
			"adds TLS without downtime", engine.Title, engine.Name)
	case (old.Only || next.Only) && old.Port != next.Port:
		return txn.Refuse("database.tls.port cannot change while it is the only port; change database.tls.only separately")
	case next.Only && !old.Only:
		return checkSecondPorts(s)
	}
	return nil
}

// checkCAKeys refuses to remove the operator's certificates before every host can issue its own.
func checkCAKeys(s model.State) error {
	for _, id := range slices.Sorted(maps.Keys(s.Members)) {
		if m := s.Members[id]; len(m.Services) > 0 && !m.Lost && (s.DatabaseCA == nil || s.DatabaseCA.Nodes[id].Holds == "") {
			return txn.Refuse("the database on %s would be left without a certificate, because its host lacks the "+
				"database CA's key; run `ferryman certs database-ca --create` and wait a few seconds, or check "+
				"that all hosts have the same database password", m.Name)
		}
	}
	return nil
}

// checkSecondPorts refuses to close the plaintext ports before every server has opened the other,
// and every replica uses that.
func checkSecondPorts(s model.State) error {
	opened := s.DatabaseCA.Verifiable()
	for _, id := range slices.Sorted(maps.Keys(s.Members)) {
		switch m := s.Members[id]; {
		case len(m.Services) == 0 || m.Lost:
		case !slices.Contains(opened, m.Services[0].Address):
			return txn.Refuse("database.tls.only would close the only open port of the database on %s; start that "+
				"host if it is down, wait a few seconds, or see `ferryman status`", m.Name)
		case s.DatabaseCA.Nodes[id].Plaintext:
			return txn.Refuse("database.tls.only would close the port from which %s replicates; wait a few "+
				"seconds, or see `ferryman review`", m.Name)
		}
	}
	return nil
}
