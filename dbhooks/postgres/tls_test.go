package postgres_test

import (
	"net"
	"strings"
	"testing"
	"time"

	"ferryman/dbhooks"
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
