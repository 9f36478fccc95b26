//go:build lab

package lab

import (
	"errors"
	"fmt"
	"testing"

	"ferryman/model"
	"ferryman/test/internal/harness"
)

// TestNDBLifecycle runs the essential operations and failures on one cluster, which it sets up with
// the commands of docs/ndb/getting-started.md.
func TestNDBLifecycle(t *testing.T) {
	s := newNDBCluster(t)
	s.bootstrapWithBackups(t)
	var backup string
	runScenarios(t,
		scenario{"access", s.checkAccess},
		scenario{"backup", func(t *testing.T) {
			harness.Slow.Until(t, "an agent has published the account of the guide", func() error {
				if s.asRoot(t, "n1", "SHOW TABLES FROM mysql LIKE 'ferryman_sql_objects'") == "" ||
					s.asRoot(t, "n1", "SELECT COUNT(*) FROM mysql.ferryman_sql_objects") != "2" {
					return errors.New("the table lacks a row")
				}
				return nil
			})
			backup = s.backUp(t)
		}},
		scenario{"restore", func(t *testing.T) {
			s.asRoot(t, "n1", "DROP DATABASE shop; DROP USER app")
			s.ferryman(t, "n1", "restore --yes --to "+backup)
			s.awaitRestore(t)
			s.expectRows(t)
			s.awaitRecreatedAccount(t) // the load logs in with it
		}},
	)
	s.load = startSQLLoad(t, "n1", "n4") // a restore needs a cluster without tables
	// mysqld looks up each client's name, and the lab has no DNS server to deny it quickly.
	s.onEach(t, "echo 10.77.0.1 clients >>/etc/hosts", "n1", "n4")
	harness.StartVisitor(t, s.report, throughLoadBalancer("n1", "n4")).AwaitAll(t)
	runScenarios(t,
		scenario{"failover", func(t *testing.T) { s.loseDataHost(t, "n2", "kill", "start", "n2") }},
		scenario{"partition", func(t *testing.T) { s.loseDataHost(t, "n3", "cut", "heal") }},
		scenario{"rollback", func(t *testing.T) {
			s.brokenRelease(t, s.version)
			s.withdrawBrokenRelease(t)
		}},
		scenario{"upgrade", func(t *testing.T) {
			s.repackNextRelease(t)
			s.upgradeByGuide(t)
		}},
	)
}

// loseDataHost applies a lab command to a host, and checks that the other data node serves all rows
// and accepts writes. After the command repair, the host's data node must rejoin.
func (s *ndbCluster) loseDataHost(t *testing.T, host, fault string, repair ...string) {
	before := s.settle(t, s.version)
	s.awaitArbitrator(t)
	lost := placedOn(t, before, "data", host)
	s.lab(t, fault, host)
	s.await(t, host+" is unreachable", func(r model.Report) error {
		if r.View.Nodes[lost.Node].Reachable {
			return errors.New("it is still reported as reachable")
		}
		return nil
	})
	s.load.verify(t)
	// A partitioned data node exits when its request for arbitration times out. If the network
	// returns before that, NDB lets the SQL nodes reconnect to it and read its stale rows.
	harness.Slow.Until(t, "the lost data node has exited", func() error {
		if _, err := s.try(host, "test", "-e", fmt.Sprint("/proc/", pids(before)[lost.ID])); err == nil {
			return errors.New("it is still running")
		}
		return nil
	})
	s.lab(t, repair...)
	s.await(t, "both data nodes have started", func(model.Report) error {
		if n := s.asRoot(t, "n1", "SELECT COUNT(*) FROM ndbinfo.nodes WHERE status = 'STARTED'"); n != "2" {
			return errors.New("the count is " + n)
		}
		return nil
	})
	for id, pid := range pids(s.settle(t, s.version)) {
		if id != lost.ID && pid != pids(before)[id] {
			t.Errorf("node %d was restarted, although only %s had failed", id, host)
		}
	}
	s.load.verify(t)
}

// withdrawBrokenRelease restores the desired state and the tarball that brokenRelease changed.
func (s *ndbCluster) withdrawBrokenRelease(t *testing.T) {
	s.editDesired(t, "\n  ndb/"+s.next+": .*", "", "version: "+s.next, "version: "+s.version)
	s.runLocally(t, `cp "$0/ndb-`+s.next+`.tar.gz" /run/lab/.shared/`)
	s.settle(t, s.version)
}
