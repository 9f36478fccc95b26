//go:build lab

package lab

import (
	"testing"
	"time"

	"ferryman/test/internal/harness"
)

// Scenes of TestPostgreSQLOnHosts: what people and their package tools do to a cluster.

// resized changes a parameter of which no replica may have less than its primary, up and down.
func (s postgresSite) resized(t *testing.T, e *harness.Recorder) {
	for _, n := range []string{"200", "50"} {
		at := time.Now()
		after := s.wants(t, onTwo+", parameters: {max_connections: '"+n+"'}")
		for _, h := range labHosts {
			if got := s.sql(h, "show max_connections"); got != n {
				t.Errorf("max_connections of %s is %s, want %s\n%s", h, got, n, harness.EventLog(after))
			}
		}
		e.AwaitWrite(t)
		t.Logf("max_connections is %s everywhere: no write was acknowledged for %s", n, s.gapSince(e, at))
	}
}

// oldPrimaryByHand has the host of a primary without its agent, and starts its database in all ways
// that Debian has: it takes no write, not one.
func (s postgresSite) oldPrimaryByHand(t *testing.T, e *harness.Recorder) {
	before := s.whole(t)
	host := harness.PrimaryHost(before)
	s.run(t, host, "systemctl stop ferryman")
	after := s.succeeded(t, e, before)
	for _, start := range []string{
		"systemctl stop " + instance + "; systemctl start " + instance,
		"systemctl restart postgresql",
		"pg_ctlcluster 15 main restart",
		// Outside the unit, the start is refused unless the node has already become a standby.
		"systemctl stop " + instance + "; " + asPostgres + "pg_ctlcluster 15 main start || true",
	} {
		s.run(t, host, start)
		s.takesNoWrites(t, host, "after "+start)
	}
	s.run(t, host, "systemctl start ferryman")
	s.returned(t, host, after)
}

// reinstalled does on each host what an upgrade of Debian's does, whose package stops and starts
// all clusters by itself.
func (s postgresSite) reinstalled(t *testing.T, e *harness.Recorder) {
	before := s.whole(t)
	for _, host := range append(harness.Others(before), harness.PrimaryHost(before)) {
		at := time.Now()
		s.run(t, host, "DEBIAN_FRONTEND=noninteractive apt-get install -y -q --reinstall postgresql-15=$(dpkg-query -W -f '${Version}' postgresql-15)")
		after := s.whole(t)
		e.AwaitWrite(t)
		t.Logf("installed again on %s, the primary is %s: no write was acknowledged for %s", host, harness.PrimaryHost(after), s.gapSince(e, at))
	}
}
