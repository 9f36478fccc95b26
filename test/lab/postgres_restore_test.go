//go:build lab

package lab

import (
	"testing"

	"ferryman/test/internal/harness"
)

// restoreToPointInTime undoes a DROP TABLE with pgBackRest while the cluster is paused.
func (s postgresCluster) restoreToPointInTime(t *testing.T) {
	host := harness.PrimaryHost(s.awaitHealthy(t))
	s.run(t, host, asPostgres+pgBackRest+"backup")
	target := s.mustSQL(t, host, "create table precious as select 1",
		"select pg_sleep(1)", // pgBackRest selects the backup by whole seconds
		"select now()")
	s.mustSQL(t, host, "drop table precious")
	s.run(t, host, asPostgres+pgBackRest+"check; ferryman pause")
	s.runOnEach(t, "systemctl stop "+instance)
	s.run(t, host, asPostgres+pgBackRest+
		"restore --delta --type=time --target-action=promote --target='"+target+"'")
	s.run(t, host, "systemctl start "+instance)
	s.awaitSQL(t, host, "select not pg_is_in_recovery() from precious")
	s.run(t, host, "ferryman resume --yes --authoritative "+host)
	for _, h := range labHosts {
		s.awaitSQL(t, h, "select count(*) = 1 from precious")
	}
	after := s.awaitHealthy(t)
	for _, h := range harness.Replicas(after) {
		if len(instanceOn(after, h).SetAside) == 0 {
			t.Errorf("the previous data of %s were not preserved", h)
		}
	}
	// Switch over, to check that the restore's recovery target does not stop WAL replay when the
	// restored node runs as a standby.
	next := harness.Replicas(after)[0]
	s.run(t, host, "ferryman switchover --yes "+next)
	s.mustSQL(t, next, "insert into precious values (2)")
	s.awaitSQL(t, host, "select count(*) = 2 from precious")
	s.awaitHealthy(t)
}
