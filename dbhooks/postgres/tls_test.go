package postgres_test

import (
	"net"
	"os"
	"strings"
	"testing"
	"time"

	"ferryman/dbhooks"
	"ferryman/dbhooks/postgres"
	"ferryman/dbhooks/postgres/internal/datadir"
	"ferryman/dbhooks/postgres/internal/session"
	"ferryman/internal/dbca"
	"ferryman/model"
)

// A source that fails verification gives no data, but must not count as dead either.
func TestStandbyClusterVerifiesItsSource(t *testing.T) {
	t.Parallel()
	source, n := newInstance(t, server(t), nil).bootstrap(), newInstance(t, server(t), nil)
	source.ask("create table kv as select 1 k")
	ca, err := dbca.Create(source.cfg.Dir, "east", time.Now())
	stranger, failed := dbca.Create(t.TempDir(), "east", time.Now())
	succeed(t, err, failed)
	trust := func(ca dbca.Authority) {
		n.setCluster(dbhooks.ClusterInfo{Standby: &dbhooks.StandbySource{Addresses: []string{source.cfg.Address}, CA: string(ca)}})
	}
	trust(ca)
	n.start()
	_, err = n.try(model.OpClone, asStandby)
	failsWith(t, err, "server refused TLS connection")

	host, _, _ := net.SplitHostPort(source.cfg.Address)
	source.setCluster(dbhooks.ClusterInfo{TLS: &dbhooks.ManagedTLS{Signer: string(ca), Trusted: []string{string(ca)}, Names: []string{host}}})
	source.untilWithUpkeep("it has a certificate", func(in model.Instance) bool { return in.TLS != nil && in.TLS.Issuer != "" })
	n.copyRemote(false)
	n.untilWithUpkeep("it streams", func(in model.Instance) bool { return in.Healthy && in.Streaming })
	n.answers("select conninfo ~ 'verify-full' from pg_stat_wal_receiver", "t")

	trust(stranger)
	if got := n.promotionBlockers(); !strings.Contains(got, "may still be accepting writes") {
		t.Errorf("with a source that fails verification: got blockers %q", got)
	}
}

// In neither case do the replica's settings match the primary's certificate.
func TestPrimaryWithAnUnexpectedIssuer(t *testing.T) {
	t.Parallel()
	ownDir := t.TempDir()
	own, err := dbca.Create(ownDir, "own", time.Now())
	succeed(t, err, os.WriteFile(ownDir+"/ca.pem", []byte(own), 0o600))
	primary, replica := pair(t, server(t), nil)
	ca, err := dbca.Create(primary.cfg.Dir, "shop", time.Now())
	succeed(t, err)
	members := []string{primary.cfg.Address, replica.cfg.Address}
	trusting := func(ca dbca.Authority) dbhooks.ClusterInfo {
		return dbhooks.ClusterInfo{Members: members,
			TLS: &dbhooks.ManagedTLS{Signer: string(ca), Trusted: []string{string(ca)}, Verifiable: members[:1]}}
	}
	primary.setCluster(trusting(ca))
	primary.untilWithUpkeep("it has a certificate", func(in model.Instance) bool { return in.TLS != nil && in.TLS.Issuer != "" })
	dialer := func(extra map[string]string) *session.Dialer {
		cfg := replica.cfg
		cfg.Extra = extra
		return session.NewDialer(cfg, datadir.New(cfg))
	}

	replica.setCluster(trusting(own))
	if !dialer(nil).HasOtherPrimary(t.Context(), trusting(own)) {
		t.Error("a host that has missed a rotation overlooks the primary")
	}

	replica.setCluster(trusting(ca))
	primary.setCluster(dbhooks.ClusterInfo{Members: members})
	replica.setCluster(dbhooks.ClusterInfo{Members: members})
	c, err := dialer(map[string]string{postgres.TLSCA: ownDir + "/ca.pem"}).Dial(t.Context(), primary.cfg.Address)
	if err != nil {
		t.Fatalf("with tls_ca_file, after managed TLS was turned off: %v", err)
	}
	c.Close()
}
