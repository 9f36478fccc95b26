//go:build lab

package lab

import (
	"errors"
	"fmt"
	"strings"
	"testing"

	"ferryman/dbhooks"
	"ferryman/internal/testing/s3test"
	"ferryman/model"
	"ferryman/test/internal/harness"
)

// bootstrapWithBackups follows the guide to a cluster with an S3 repository and 1000 rows.
func (s *ndbCluster) bootstrapWithBackups(t *testing.T) {
	t.Helper()
	server := s3test.Start(t, clientsAddress)
	s.secrets = map[string]string{"/etc/ferryman/backup/encryption-key": backupKey + "\n"}
	for name, content := range server.Secrets() {
		s.secrets["/etc/ferryman/backup/"+name] = content
	}
	s.prepare(t, []string{"n1", "n4"}, []string{"n2", "n3"})
	s.editDesired(t, "\nreleases:", fmt.Sprintf("\nbackups: {repository: {s3: {endpoint: %q, region: %s, bucket: %s, "+
		"pathStyle: true}}}\nreleases:", server.Endpoint, s3test.Region, s3test.Bucket))
	s.startAgents(t, "n2", "n3", "n4")
	s.settle(t, s.version)
	s.run(t, "n1", s.guide(t, "Connecting", 2)[0])
	s.asRoot(t, "n1", "INSERT INTO shop.orders WITH RECURSIVE s (n) AS "+
		"(SELECT 1 UNION ALL SELECT n + 1 FROM s WHERE n < 1000) SELECT n FROM s")
}

// enableBackups follows the advice of `ferryman review` on a host without a data node.
func (s *ndbCluster) enableBackups(t *testing.T) {
	t.Helper()
	server := s3test.Start(t, clientsAddress)
	s.put(t, "n1", map[string]string{"/root/s3-ca.pem": server.Secrets()[dbhooks.CAFile]})
	enable := fmt.Sprintf("ferryman backups enable s3://%s --endpoint %s --region %s --path-style --yes",
		s3test.Bucket, server.Endpoint, s3test.Region)
	s.runBlock(t, "n1", fmt.Sprintf("AWS_ACCESS_KEY_ID=%s AWS_SECRET_ACCESS_KEY=%s %s --ca-file /root/s3-ca.pem >/shared/key",
		s3test.AccessKeyID, s3test.SecretAccessKey, enable))
	s.runBlock(t, "n4", enable) // it is safe to repeat
	s.onEach(t, "cmp /shared/key /etc/ferryman/backup/encryption-key", "n2", "n3")
	s.onEach(t, "test ! -e /etc/ferryman/backup/encryption-key", "n1", "n4")
	if b := s.currentReport(t).Backups; b == nil || b.Verified == nil {
		t.Fatalf("no backup has been verified: %+v", b)
	}
}

// backUp takes and verifies a backup, and returns its ID.
func (s *ndbCluster) backUp(t *testing.T) string {
	t.Helper()
	backup := s.ferryman(t, s.sqlHosts[0], "backups create 2>/dev/null")
	if verified := s.ferryman(t, s.sqlHosts[0], "backups verify 2>/dev/null"); verified != backup {
		t.Fatalf("backup %s was verified instead of %s", verified, backup)
	}
	return backup
}

// expectRows checks for the rows of bootstrapWithBackups.
func (s *ndbCluster) expectRows(t *testing.T) {
	t.Helper()
	for _, host := range s.sqlHosts {
		if got := s.asRoot(t, host, "SELECT COUNT(*), SUM(id) FROM shop.orders"); got != "1000\t500500" {
			t.Fatalf("%s has the count and sum %q", host, got)
		}
	}
}

// awaitRecreatedAccount checks that a restore brings back the stored account of the guide.
func (s *ndbCluster) awaitRecreatedAccount(t *testing.T) {
	t.Helper()
	harness.Slow.Until(t, "the account is distributed again, and the status names it", func() error {
		const stored = "SELECT COUNT(*) FROM mysql.global_grants WHERE user = 'app' AND priv = 'NDB_STORED_USER'"
		status := s.ferryman(t, "n1", "status || true")
		if s.asRoot(t, "n4", stored) != "1" || !strings.Contains(status, "`app`@`%`") {
			return errors.New(status)
		}
		return nil
	})
	t.Log(s.ferryman(t, "n1", "status || true"))
	s.onEach(t, "rm /var/lib/ndb/sql/ferryman-recreation-notes.json", s.sqlHosts[:]...)
}

// TestNDBRestore follows docs/ndb/backups.md, with the packaged units.
func TestNDBRestore(t *testing.T) {
	s := newNDBCluster(t)
	s.bootstrapWithBackups(t)
	backup := s.backUp(t)
	runScenarios(t,
		scenario{"a cluster with tables", func(t *testing.T) {
			out, err := s.try("n1", "ferryman", "restore", "--yes", "--to", backup)
			if t.Log(out); err == nil || !strings.Contains(out, "shop.orders") {
				t.Fatal("the restore was not refused for its table")
			}
			s.expectRows(t)
		}},
		scenario{"one table", func(t *testing.T) {
			s.asRoot(t, "n1", "DROP TABLE shop.orders")
			blocks := guideBlocks(t, "ndb/backups.md", "Restoring one table")
			s.run(t, "n2", "PATH=$PATH:$(dirname "+s.tool("ndb_restore")+")\nrunuser -u mysql -- "+strings.Join(blocks, "\n"))
			s.expectRows(t)
		}},
		scenario{"the loading agent is killed", func(t *testing.T) {
			r := s.beginLoad(t, backup)
			s.killUnit(t, r.State.NodeName(r.State.Restore.Node), "ferryman")
			t.Log(s.ferryman(t, "n1", "status || true"))
			if checkSQLHealth("n1") == nil {
				t.Error("the load balancer's check passes during the load")
			}
			s.awaitRestore(t)
			s.expectRows(t)
		}},
		scenario{"single user mode ends during the load", func(t *testing.T) {
			s.beginLoad(t, backup)
			s.ndbMgm(t, "EXIT SINGLE USER MODE")
			s.await(t, "the restore has failed", func(r model.Report) error {
				if !r.State.PartlyRestored {
					return fmt.Errorf("it is %+v", r.State.Restore)
				}
				return ndbSettled(r)
			})
			t.Log(s.ferryman(t, "n1", "status || true"))
			if _, err := s.try("n1", "ferryman", "backups", "create"); err == nil || checkSQLHealth("n1") == nil {
				t.Error("the incomplete tables can be backed up, or pass the load balancer's check")
			}
			s.asRoot(t, "n1", "DROP DATABASE shop")
			s.ferryman(t, "n1", "restore --yes --to "+backup)
			s.powerCycle(t) // what the command reports as done must be on disk
			s.settle(t, s.version)
			s.expectRows(t)
			harness.Slow.Until(t, "the load balancer's check passes", func() error { return checkSQLHealth("n1") })
		}},
		scenario{"disaster recovery", func(t *testing.T) {
			lost := s.currentReport(t).State.Cluster
			s.onEach(t, `systemctl kill --signal=KILL 'ferryman*' || true; systemctl stop 'ferryman*'
				find /var/lib/ndb -mindepth 2 -delete; find /var/lib/ferryman -mindepth 1 -delete; ferryman setup`,
				labHosts[:4]...)
			s.editDesired(t, "backups: {", "backups: {bootstrap: {takeOverFrom: "+lost+"}, ")
			s.startAgents(t, "n2", "n3", "n4")
			t.Log(s.ferryman(t, "n1", "rollout status --watch --timeout 10m"))
			if r := s.currentReport(t); !r.State.Restore.In(model.RestoreComplete) {
				t.Fatalf("`rollout status --watch` has returned, but the restore is %+v", r.State.Restore)
			}
			s.settle(t, s.version)
			s.expectRows(t)
			s.ferryman(t, "n1", "backups create")
		}},
	)
}

// beginLoad drops the database, and returns while a restore is loading its rows.
func (s *ndbCluster) beginLoad(t *testing.T, backup string) model.Report {
	t.Helper()
	s.asRoot(t, "n1", "DROP DATABASE shop")
	s.ferryman(t, "n1", "restore --yes --no-wait --to "+backup)
	return s.await(t, "the rows are being loaded", func(r model.Report) error {
		if p := r.View.Nodes[r.State.Restore.Node].Status.Backup; p == nil || !strings.Contains(p.Work.What, "loading part") {
			return fmt.Errorf("the restore is %+v", r.State.Restore)
		}
		return nil
	})
}

func (s *ndbCluster) awaitRestore(t *testing.T) {
	t.Helper()
	s.await(t, "the restore is complete", func(r model.Report) error {
		if r.State.Restore.In(model.RestoreFailed) {
			t.Fatal(r.State.Restore.Reason)
		}
		if r.State.Restore.Open() {
			return errors.New("it is " + string(r.State.Restore.Phase))
		}
		return ndbSettled(r)
	})
}
