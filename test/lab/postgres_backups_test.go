//go:build lab

package lab

import (
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"ferryman/internal/testing/s3test"
	"ferryman/internal/testing/schema"
	"ferryman/model"
	"ferryman/test/internal/harness"
)

const (
	backupKey = "the key of the test's backups"
	// clientsAddress is where the hosts reach the test's own process.
	clientsAddress = "10.77.0.1"
)

// backupTest is a PostgreSQL cluster with an S3 server on the lab's network.
type backupTest struct {
	postgresCluster
	s3     *s3test.Server
	tables *generatedSchema
}

// newBackupTest follows the quick start. Each host runs the script before its agent starts.
func newBackupTest(t *testing.T, script func(backupTest) string) backupTest {
	t.Helper()
	s := backupTest{postgresCluster: newPostgresCluster(t)}
	s.s3 = s3test.Start(t, clientsAddress)
	secrets := map[string]string{"/etc/ferryman/backup/encryption-key": backupKey + "\n"}
	for name, content := range s.s3.Secrets() {
		secrets["/etc/ferryman/backup/"+name] = content
	}
	for _, host := range labHosts {
		s.put(t, host, secrets)
	}
	page := setupGuide(t, "New cluster")
	install := strings.Replace(page[0], "apt-get install", "apt-get install --no-upgrade", 1)
	s.bootstrap(t, install+"chown -R postgres /etc/ferryman/backup; chmod -R go= /etc/ferryman/backup\n"+script(s),
		page[1], page[2])
	return s
}

func (s backupTest) repository() model.Repository {
	return model.Repository{S3: &model.S3Repository{Endpoint: s.s3.Endpoint, Region: s3test.Region,
		Bucket: s3test.Bucket, Prefix: "pg", PathStyle: true}}
}

// backupsBlock returns a script that adds a backups section to the first desired state. more holds
// additional keys for that section.
func (s backupTest) backupsBlock(more string) string {
	return fmt.Sprintf("echo 'backups: {repository: {s3: {endpoint: %q, region: %s, bucket: %s, prefix: pg, "+
		"pathStyle: true}}%s}' >>/etc/ferryman/desired.yaml\n", s.s3.Endpoint, s3test.Region, s3test.Bucket, more)
}

// awaitBackups waits until the cluster's backups satisfy a condition and no backup step is running.
func (s labCluster) awaitBackups(t *testing.T, what string, done func(*model.BackupState) bool) model.Report {
	t.Helper()
	return s.awaitWith(t, harness.Slow, what, func(r model.Report) error {
		if b := r.State.Backups; b == nil || !done(b) {
			return fmt.Errorf("the backups are %+v", b)
		}
		for _, step := range r.State.Steps {
			if step.Open() && step.Op.InBackupLane() {
				return fmt.Errorf("step %s is running", step.Op)
			}
		}
		return nil
	})
}

func hasBackup(b *model.BackupState) bool { return b.Catalog.Newest() != nil && b.Catalog.Gap == "" }

// serverTime returns the server's time in the form that `ferryman restore` takes.
func (s postgresCluster) serverTime(t *testing.T, host string) string {
	t.Helper()
	return s.mustSQL(t, host, `select to_char(clock_timestamp() at time zone 'UTC', 'YYYY-MM-DD"T"HH24:MI:SS.US"Z"')`)
}

func (s postgresCluster) awaitRows(t *testing.T, want string) {
	t.Helper()
	for _, host := range labHosts {
		s.awaitSQL(t, host, "select string_agg(n::text, ' ' order by n) = '"+want+"' from kept")
	}
}

func TestPostgreSQLBackupsOnHosts(t *testing.T) {
	s := newBackupTest(t, func(backupTest) string { return "" })
	s.mustSQL(t, harness.PrimaryHost(s.awaitHealthy(t)), "create table kept as select 1 n", "create extension amcheck")
	s.tables = s.loadSchema(t, schema.DefaultTables)
	s.runLoggingEvents(t, []scenario{
		{"turn backups on", s.turnOn},
		{"restore a dropped table", s.undoDropTable},
		{"restore without Ferryman", s.restoreByHand},
		{"secrets stay in files", s.checkNoSecretsLeak},
	}...)
}

func (s backupTest) turnOn(t *testing.T) {
	s.editDesired(t, func(d *model.Document) { d.Backups = &model.BackupPolicy{Repository: s.repository()} })
	s.awaitBackups(t, "the first backup is taken", hasBackup)
	r := s.awaitBackups(t, "the first backup is verified", func(b *model.BackupState) bool { return b.Verified != nil })
	for _, step := range r.State.Steps {
		if step.Op == model.OpBackupCreate && (step.Node == r.State.Primary.Node || !step.Outcome.Done()) {
			t.Errorf("got step %+v with outcome %+v, want a successful one on a replica", step, step.Outcome)
		}
	}
	t.Log(s.ferryman(t, labHosts[0], "status"), "\n", s.ferryman(t, labHosts[0], "backups list"))
}

func (s backupTest) undoDropTable(t *testing.T) {
	before := s.awaitHealthy(t)
	primary, replica := harness.PrimaryHost(before), harness.Replicas(before)[0]
	s.mustSQL(t, primary, "insert into kept values (2)")
	s.tables.change(t, true)
	target := s.serverTime(t, primary)
	s.mustSQL(t, primary, "drop table kept")
	s.tables.damage(t)

	side := guideBlocks(t, "postgresql/backups.md", "Fetching one table")[0]
	t.Log(s.run(t, replica, strings.ReplaceAll(side, "10m ago", target)))
	if got := s.run(t, replica, "cat /var/tmp/kept.sql"); !strings.Contains(got, "\n1\n2\n") {
		t.Errorf("the side copy's table is:\n%s", got)
	}

	t.Log(s.run(t, primary, "ferryman restore --yes --to "+target+" 2>&1"))
	s.awaitRows(t, "1 2")
	s.tables.compare(t, labHosts...)
	after := s.awaitHealthy(t)
	for _, host := range labHosts {
		if len(instanceOn(after, host).SetAside) == 0 && !strings.Contains(eventsBetween(before, after), host+": rewound the data") {
			t.Errorf("the previous data of %s were neither preserved nor rewound", host)
		}
	}
	s.awaitBackups(t, "a backup follows the restore", func(b *model.BackupState) bool {
		return hasBackup(b) && len(b.Catalog.Backups) > len(before.State.Backups.Catalog.Backups)
	})
}

func (s backupTest) restoreByHand(t *testing.T) {
	primary := harness.PrimaryHost(s.awaitHealthy(t))
	s.mustSQL(t, primary, "insert into kept values (3)")
	s.ferryman(t, primary, "backups list --refresh")
	host := harness.Replicas(s.currentReport(t))[0]
	script := strings.NewReplacer("s3.eu-west-1.amazonaws.com", strings.TrimPrefix(s.s3.Endpoint, "https://")+
		"\nrepo1-s3-uri-style=path\nrepo1-storage-ca-file=/etc/ferryman/backup/s3-ca.pem",
		"eu-west-1", s3test.Region, "example-backups", s3test.Bucket, "/postgresql\n", "/pg\n",
	).Replace(guideBlocks(t, "postgresql/backups.md", "Restoring without Ferryman")[0])
	s.put(t, host, map[string]string{"/srv/restore.sh": script})
	s.run(t, host, "cd /; "+asPostgres+"sh -eu /srv/restore.sh")
	defer s.run(t, host, "cd /; "+asPostgres+pgBin+"pg_ctl -D /var/tmp/restored stop -m immediate")
	harness.Slow.Until(t, "the restored server has all rows", func() error {
		got, _ := s.try(host, "runuser", "-u", "postgres", "--", "psql", "-XAtq", "-p", "5433", "-c",
			"select count(*) from kept where not pg_is_in_recovery()")
		if strings.TrimSpace(got) != "3" {
			return errors.New(got)
		}
		return nil
	})
}

func (s backupTest) checkNoSecretsLeak(t *testing.T) {
	for _, host := range labHosts {
		found := s.run(t, host, "{ journalctl; ferryman status -o json; ferryman events; cat /var/log/postgresql/*.log; "+
			"find /var/lib/ferryman -type f -size -32M -exec cat {} +; } | "+
			"grep -acF -e \""+backupKey+"\" -e "+s3test.SecretAccessKey+" || true")
		if found != "0" {
			t.Errorf("%s: %s lines of the logs, reports and Raft state contain a secret", host, found)
		}
	}
}

// TestPostgreSQLBackupFaultsOnHosts interrupts backups and restores, and takes the repository away.
func TestPostgreSQLBackupFaultsOnHosts(t *testing.T) {
	s := newBackupTest(t, func(s backupTest) string { return s.backupsBlock(", verifyEvery: never") })
	s.mustSQL(t, harness.PrimaryHost(s.awaitHealthy(t)), "create table kept as select 1 n")
	s.awaitBackups(t, "the first backup is taken", hasBackup)
	s.runLoggingEvents(t, []scenario{
		{"agent killed during a backup", s.killDuringBackup},
		{"failover while the repository is down", s.failOverDuringOutage},
		{"agent killed during a restore", s.killDuringRestore},
		{"power failures during a restore", s.cutPowerDuringRestore},
	}...)
}

// killAgentAt kills a replica's agent as soon as a process on its host matches the pattern. The
// returned function fails the test unless that has happened.
func (s backupTest) killAgentAt(t *testing.T, pattern string) (check func()) {
	replicas := harness.Replicas(s.awaitHealthy(t))
	s.run(t, replicas[0], "rm -f /shared/killed")
	for _, host := range replicas {
		s.put(t, host, map[string]string{"/srv/kill.sh": "until pgrep -f '" + pattern + "'; do sleep 0.1; done\n" +
			"[ -e /shared/killed ] || { touch /shared/killed; systemctl kill -s KILL --kill-whom=main ferryman; }\n"})
		s.runUndoable(t, host, "systemd-run -q --collect --unit=killer sh /srv/kill.sh", "systemctl stop killer || true")
	}
	return func() { s.run(t, replicas[0], "test -e /shared/killed") }
}

func (s backupTest) killDuringBackup(t *testing.T) {
	before := s.currentReport(t)
	killed := s.killAgentAt(t, "backup:local")
	s.ferryman(t, harness.PrimaryHost(before), "backups create --full --no-wait")
	s.awaitBackups(t, "the backup is repeated", func(b *model.BackupState) bool {
		return len(b.Catalog.Backups) > len(before.State.Backups.Catalog.Backups)
	})
	killed()
	// A backup's name is its start time, so a resumed backup would have a name from before the
	// kill.
	killedAt := s.run(t, harness.PrimaryHost(before), "date -r /shared/killed +%Y%m%d-%H%M%S")
	if id := s.currentReport(t).State.Backups.Catalog.Newest().ID; strings.TrimSuffix(id, "F") <= killedAt {
		t.Errorf("backup %s shares its files with the attempt that was killed at %s", id, killedAt)
	}
}

func (s backupTest) failOverDuringOutage(t *testing.T) {
	before := s.awaitHealthy(t)
	primary, other := harness.PrimaryHost(before), harness.Replicas(before)[0]
	s.s3.Stop()
	s.mustSQL(t, primary, "insert into kept values (2)", "select pg_switch_wal()", "insert into kept values (3)")
	s.awaitOutput(t, other, "status", "archiving is failing .* disk space for about")
	s.awaitRows(t, "1 2 3")
	s.lab(t, "kill", primary)
	after := s.await(t, "another primary", harness.Holds(func(r model.Report) bool {
		return r.State.Primary.Epoch > before.State.Primary.Epoch && r.Writes.Status == model.WritesAvailable
	}))
	s.mustSQL(t, harness.PrimaryHost(after), "insert into kept values (4)")
	s.s3.Restart()
	s.lab(t, "start", primary)
	s.awaitHealthy(t)
	s.ferryman(t, other, "backups list --refresh")
	if c := s.currentReport(t).State.Backups.Catalog; c.Gap != "" || len(c.Ranges) != 1 {
		t.Errorf("got catalog %+v, want one range without a gap", c)
	}
}

func (s backupTest) killDuringRestore(t *testing.T) {
	primary := harness.PrimaryHost(s.awaitHealthy(t))
	target := s.serverTime(t, primary)
	s.mustSQL(t, primary, "delete from kept")
	killed := s.killAgentAt(t, "config_file=/tmp/ferryman-private")
	s.ferryman(t, primary, "restore --yes --no-wait --to "+target)
	s.awaitRestore(t)
	killed()
	s.awaitRows(t, "1 2 3 4")
	s.awaitHealthy(t)
}

// cutPowerDuringRestore cuts the power of all hosts once the restore is committed, and again as
// soon as it is reported as complete.
func (s backupTest) cutPowerDuringRestore(t *testing.T) {
	before := s.awaitHealthy(t)
	primary := harness.PrimaryHost(before)
	rows := s.mustSQL(t, primary, "insert into kept values (5)", "select string_agg(n::text, ' ' order by n) from kept")
	target := s.serverTime(t, primary)
	s.mustSQL(t, primary, "delete from kept")
	s.ferryman(t, primary, "restore --yes --no-wait --to "+target)
	often := harness.Wait{Timeout: s.wait.Timeout, Interval: 10 * time.Millisecond}
	s.awaitWith(t, often, "the restore is committed", harness.Holds(func(r model.Report) bool {
		now := r.State.Restore
		return now != nil && now.Began.After(before.Time) &&
			(now.In(model.RestoreActivating) || now.In(model.RestoreStarting) || !now.Open())
	}))
	s.powerCycle(t)
	s.awaitRestore(t)
	s.powerCycle(t)
	s.awaitRows(t, rows)
	s.awaitHealthy(t)
}

// awaitRestore waits for each phase of the restore in turn, and fails if the restore does.
func (s postgresCluster) awaitRestore(t *testing.T) {
	t.Helper()
	var restore *model.Restore
	for seen := (model.Restore{}); restore == nil || restore.Open(); seen = *restore {
		restore = s.await(t, "the restore advances from phase "+string(seen.Phase), harness.Holds(func(r model.Report) bool {
			now := r.State.Restore
			return now != nil && (now.Phase != seen.Phase || now.Failures != seen.Failures)
		})).State.Restore
	}
	if !restore.In(model.RestoreComplete) {
		t.Fatalf("the restore failed: %s", restore.Reason)
	}
}

// TestPostgreSQLDisasterRecoveryOnHosts destroys a cluster right after a backup, and bootstraps a
// new one from the repository and its secrets.
func TestPostgreSQLDisasterRecoveryOnHosts(t *testing.T) {
	s := newBackupTest(t, func(backupTest) string {
		return "mv /etc/ferryman/backup/* /root; sed -i 's/managed: false/managed: true/' /etc/ferryman/desired.yaml\n" +
			"cp /etc/ferryman/desired.yaml /root\n"
	})
	s.mustSQL(t, harness.PrimaryHost(s.awaitHealthy(t)), "create table kept as select 1 n")
	s.runBlock(t, labHosts[0], quickRollouts+fmt.Sprintf("\nAWS_ACCESS_KEY_ID=%s AWS_SECRET_ACCESS_KEY=%s ferryman backups enable "+
		"s3://%s/pg --endpoint %s --region %s --path-style --ca-file /root/s3-ca.pem --yes",
		s3test.AccessKeyID, s3test.SecretAccessKey, s3test.Bucket, s.s3.Endpoint, s3test.Region))
	lost := s.awaitHealthy(t)
	s.mustSQL(t, harness.PrimaryHost(lost), "insert into kept values (2)")
	tables := s.loadSchema(t, schema.DefaultTables)
	s.ferryman(t, labHosts[0], "backups create")
	s.runOnEach(t, "systemctl disable ferryman; systemctl mask --runtime "+instance+
		"; systemctl kill -s KILL "+instance+" ferryman-guard")
	s.powerCycle(t)
	s.runOnEach(t, "systemctl stop ferryman ferryman-guard "+instance+"; find /var/lib/ferryman "+pgHome+" -mindepth 1 -delete\n"+
		"echo 'another password' >/etc/ferryman/database-password; cp /root/desired.yaml /etc/ferryman\n"+
		s.backupsBlock(", verifyEvery: never, bootstrap: {takeOverFrom: "+lost.State.Cluster+"}"))

	began, page := time.Now(), setupGuide(t, "New cluster")
	s.runInSrv(t, labHosts[0], page[1])
	for _, host := range labHosts[1:] {
		s.runInSrv(t, host, strings.ReplaceAll(page[2], "TOKEN", s.token(t)))
	}
	s.awaitRestore(t)
	s.awaitRows(t, "1 2")
	t.Logf("all nodes had the data after %s", time.Since(began).Round(time.Second))
	tables.compare(t, labHosts...)
	after := s.awaitHealthy(t)
	if after.State.Cluster == lost.State.Cluster {
		t.Fatal("the old cluster has survived")
	}
	s.awaitVerifiedReplication(t)
	s.awaitBackups(t, "the new cluster takes a backup", func(b *model.BackupState) bool {
		return hasBackup(b) && len(b.Catalog.Backups) > 2
	})
}
