//go:build lab

package lab

import (
	"fmt"
	"strings"
	"testing"

	"ferryman/test/internal/harness"
)

// These tests adopt a database as docs/start/adoption.md says. For new clusters, see
// guides_test.go.

// plainQuickStart returns the commands that create a cluster, without the optional flags.
func plainQuickStart(t *testing.T) []string {
	t.Helper()
	blocks := productionPage(t, "Create the cluster")
	for i, block := range blocks {
		blocks[i], _, _ = strings.Cut(block, " --zone")
	}
	return blocks
}

// installPackages runs a guide's first command on every host.
func (s labCluster) installPackages(t *testing.T, command string) {
	t.Helper()
	for _, h := range labHosts {
		s.copy(t, h, "/srv/ferryman_0.1.1_amd64.deb", deb(t))
	}
	s.onAll(t, inSrv+command)
}

// runBlock runs a code block of a guide, and returns its output. It adds a timeout, because the
// guide's commands may wait for the cluster indefinitely.
func (s labCluster) runBlock(t *testing.T, host, block string) string {
	t.Helper()
	out := s.lab(t, "exec", host, "timeout", "600", "sh", "-euc", inSrv+block)
	t.Logf("%s:\n%s", host, out)
	return out
}

// quickStart runs the script first on n1, which prints join tokens. It then runs other(host) on
// each remaining host, with one token as input.
func (s labCluster) quickStart(t *testing.T, first string, other func(host string) string) {
	t.Helper()
	s.runBlock(t, "n1", "exec >/root/tokens\n"+first)
	tokens := strings.Fields(s.run(t, "n1", "cat /root/tokens"))
	if len(tokens) != len(labHosts)-1 {
		t.Fatalf("got %d tokens for %d hosts", len(tokens), len(labHosts))
	}
	for i, h := range labHosts[1:] {
		s.runBlock(t, h, "echo "+tokens[i]+" | {\n"+other(h)+"\n}")
	}
}

func joinByPage(t *testing.T) func(string) string {
	return func(string) string { return plainQuickStart(t)[2] }
}

// awaitOutputOnAll waits until a command prints want on each host.
func (s labCluster) awaitOutputOnAll(t *testing.T, command, want string) {
	t.Helper()
	for _, h := range labHosts {
		harness.Slow.Until(t, h+": "+command, func() error {
			if got, err := s.try(h, "sh", "-c", "cd /; "+command); strings.TrimSpace(got) != want {
				return fmt.Errorf("got %q (error: %w), want %q", got, err, want)
			}
			return nil
		})
	}
}

const (
	localPsql  = "runuser -u postgres -- psql -XAtqc "
	localRedis = "REDISCLI_AUTH=$(cat /etc/ferryman/database-password) redis-cli "
)

func TestQuickStartAdoptsPostgreSQL(t *testing.T) {
	s := newPostgresCluster(t)
	s.installPackages(t, plainQuickStart(t)[0])
	s.mustSQL(t, "n1", "create table kept as select generate_series(1, 100) n", "alter system set listen_addresses = '*'")
	s.run(t, "n1", "systemctl restart postgresql@15-main")
	s.mustSQL(t, "n3", "create table other (n int)")
	const startTime = "select pg_postmaster_start_time()"
	started := s.mustSQL(t, "n1", startTime)
	if out, err := s.try("n1", "sh", "-c", plainQuickStart(t)[1]); err == nil || !strings.Contains(out, "--adopt") {
		t.Fatalf("got %v: %s; want a refusal that names --adopt", err, out)
	}
	s.quickStart(t, guideBlocks(t, "start/adoption.md", "A database that has data")[0], func(host string) string {
		if host == "n3" {
			return "ferryman quickstart --join n1 --replace-data"
		}
		return joinByPage(t)(host)
	})
	s.mustSQL(t, "n1", "insert into kept values (101)")
	s.awaitOutputOnAll(t, localPsql+"'select count(*) from kept'", "101")
	s.run(t, "n3", "test -f /var/lib/postgresql/15/main.before-ferryman-*/global/pg_control")
	if now := s.mustSQL(t, "n1", startTime); now != started {
		t.Errorf("the adopted server was restarted at %s", now)
	}
}

// Only n1 lists the tablespace's directory, as when an operator forgets the flag on the others.
func TestAdoptedPostgreSQLGoesToProduction(t *testing.T) {
	s := newPostgresCluster(t)
	create := productionPage(t, "Create the cluster")
	s.installPackages(t, create[0])
	s.mustSQL(t, "n1", "create table kept (n int)", "alter system set listen_addresses = '*'")
	s.onAll(t, "install -d -o postgres /shared/backups /srv/ts")
	s.put(t, "n3", map[string]string{"/etc/systemd/system/postgresql@.service.d/sandbox.conf": "[Service]\nProtectHome=yes\n"})
	// The lab's overlay file system cannot rename the image's directories, so they are copied.
	s.runBlock(t, "n1", "systemctl stop postgresql@15-main; cd /var/lib/postgresql/15; "+
		"cp -a main copy; rm -r main; mv copy main; systemctl start postgresql@15-main")
	s.quickStart(t, strings.TrimSpace(create[1])+" --adopt --tablespace /srv/ts", joinByPage(t))
	s.runBlock(t, "n2", quickRollouts+"\n"+guideBlocks(t, "start/adoption.md", "Prepare for production")[0]+productionCommands(t))
	s.awaitVerifiedReplication(t)

	s.runBlock(t, "n2", "ferryman switchover n1 --yes")
	s.mustSQL(t, "n1", "create tablespace ts location '/srv/ts'", "create table dropped tablespace ts as select 7")
	backup := s.run(t, "n2", "ferryman backups create 2>/dev/null")
	s.mustSQL(t, "n1", "drop table dropped", "drop tablespace ts")
	s.awaitOutputOnAll(t, "ls /srv/ts", "")
	s.runBlock(t, "n2", "ferryman restore --node n1 --yes --no-wait --to "+backup)
	s.awaitOutput(t, "n2", "status", `n2\s+cannot\s+be\s+re-cloned`)
	s.mustSQL(t, "n1", "insert into kept values (1)") // commits go on meanwhile
	for _, host := range labHosts[1:] {
		s.runBlock(t, host, "echo 'database: {tablespace_dirs: /srv/ts}' >/etc/ferryman/agent.d/ts.yaml; "+
			"ferryman setup; systemctl restart ferryman")
	}
	s.awaitOutputOnAll(t, localPsql+"'table dropped'", "7")
	s.awaitVerifiedReplication(t)

	// The primary archives to a new backup disk at once. Only a sandbox keeps the old one.
	s.run(t, "n1", "cp -a /shared /copy && umount --lazy /shared && mount --bind /copy /shared")
	s.mustSQL(t, "n1", "insert into kept values (2)")
	segment := s.mustSQL(t, "n1", "select pg_walfile_name(pg_switch_wal())")
	s.awaitOutput(t, "n2", "status", `the\s+agent\s+still\s+uses`)
	s.run(t, "n1", `timeout 60 sh -c 'until find /copy -name "`+segment+`-*" | grep -q .; do sleep 0.2; done'`)
	s.run(t, "n3", "cp -a /shared /copy && umount /shared && mount --bind /copy /shared && systemctl restart ferryman-guard ferryman")
	s.awaitOutput(t, "n2", "status", `the\s+database\s+still\s+uses`)
}

func TestQuickStartKeepsVolumes(t *testing.T) {
	s := newPostgresCluster(t)
	create := plainQuickStart(t)
	s.installPackages(t, create[0])
	s.mustSQL(t, "n3", "create table other as select 4711 n")
	const data = "/var/lib/postgresql/15/main"
	for host, layout := range map[string]string{
		"n1": "mv $data /srv/old; disk $data; cp -a /srv/old/. $data; mv $data/pg_wal /srv/wal; ln -s /srv/wal $data/pg_wal",
		"n2": "disk /home/disk; mv $data /home/disk/main; ln -s /home/disk/main $data; " +
			"pg_conftool 15 main set data_directory $data/",
		// The lab's overlay file system cannot rename the image's directories, so all are copied.
		"n3": "mv $data /srv/old; install -d -o postgres $data/pg_wal /srv/wal; " +
			"echo /srv/wal $data/pg_wal none bind >>/etc/fstab; mount $data/pg_wal; cp -a /srv/old/. $data",
	} {
		s.runBlock(t, host, "data="+data+`
disk() { mkdir $1; mount -t tmpfs -o mode=755 disk $1; mkdir -m 700 $1/lost+found; }
systemctl stop postgresql@15-main; `+layout+"; systemctl start postgresql@15-main")
	}
	const tablespace = " --tablespace /srv/ts"
	s.quickStart(t, strings.TrimSpace(create[1])+tablespace,
		func(string) string { return "ferryman quickstart --join n1 --replace-data" + tablespace })
	s.mustSQL(t, "n1", "create tablespace ts location '/srv/ts'", "create table kept tablespace ts as select generate_series(1, 100) n")
	s.awaitOutputOnAll(t, localPsql+"'select count(*) from kept'", "100")
	s.run(t, "n1", "ls /srv/wal/0000* "+data+"/pgsql_tmp.ferryman/*.before-ferryman-*/global/pg_control")
	s.run(t, "n2", "test -f /home/disk/main/postmaster.pid")

	// The database that was moved aside still opens.
	if out := s.run(t, "n3", "cd "+data+".before-ferryman-* && touch postgresql.conf && echo 'table other' | "+
		"runuser -u postgres -- /usr/lib/postgresql/15/bin/postgres --single -D . postgres"); !strings.Contains(out, "4711") {
		t.Errorf("the old database lacks its row:\n%s", out)
	}

	// The trailing slash in n2's data_directory is no reason for a restart.
	const startTime = "select pg_postmaster_start_time()"
	started := s.mustSQL(t, "n2", startTime)
	s.runBlock(t, "n1", quickRollouts+" database.parameters.work_mem=5MB --wait")
	if status := s.ferryman(t, "n1", "status"); s.mustSQL(t, "n2", startTime) != started || strings.Contains(status, "restart pending") {
		t.Errorf("n2 was restarted, or is to be:\n%s", status)
	}

	// A node whose WAL disk is missing keeps its data.
	const mount = "$(systemd-escape -p --suffix=mount " + data + "/pg_wal)"
	s.runBlock(t, "n3", "systemctl stop ferryman postgresql@15-main "+mount+
		"; sed -i 's/none bind$/missingfs defaults/' /etc/fstab; systemctl daemon-reload; systemctl start ferryman")
	s.awaitOutput(t, "n3", "status", "pg_wal is not mounted")
	s.runBlock(t, "n3", "sed -i 's/missingfs defaults$/none bind/' /etc/fstab; systemctl daemon-reload; systemctl start "+mount)
	s.mustSQL(t, "n1", "insert into kept values (101)")
	s.awaitOutputOnAll(t, localPsql+"'select count(*) from kept'", "101")
	s.run(t, "n3", "! ls -d "+data+".set-aside-*")

	// A replica does not start without the disk of a tablespace that setup has never seen.
	s.onAll(t, "install -d -o postgres /srv/late /srv/late-disk; echo /srv/late-disk /srv/late none bind,noauto >>/etc/fstab; mount /srv/late")
	s.mustSQL(t, "n1", "create tablespace late location '/srv/late'", "create table late tablespace late as select 7")
	s.awaitOutputOnAll(t, localPsql+"'table late'", "7")
	s.runBlock(t, "n3", "systemctl stop ferryman postgresql@15-main; umount /srv/late; systemctl start ferryman")
	s.awaitOutput(t, "n3", "status", "/srv/late is not mounted")
	s.run(t, "n3", `systemctl start postgresql@15-main; ! pg_isready && test -z "$(ls /srv/late)" && mount /srv/late`)
	s.awaitOutputOnAll(t, localPsql+"'table late'", "7")

	// A primary that restarts with an empty tablespace is replaced, although fstab lists no disk.
	s.mustSQL(t, "n1", "drop table late", "drop tablespace late", "checkpoint", "insert into kept values (102)")
	s.awaitOutputOnAll(t, localPsql+"'select count(*) from kept'", "102")
	s.runBlock(t, "n1", "mv /srv/ts/PG_* /srv/gone; systemctl kill -s KILL postgresql@15-main")
	s.awaitOutput(t, "n2", "status", `has\s+lost\s+its\s+files`)
	s.awaitOutput(t, "n2", "events", `n[23] accepts writes`)
	s.runBlock(t, "n2", "ferryman reinit n1 --yes")
	s.awaitOutputOnAll(t, localPsql+"'select count(*) from kept'", "102")

	// A running replica is excluded, although its replay recreates the directory.
	s.runBlock(t, "n1", "timeout 60 sh -c 'until test -f /var/lib/postgresql/15/ferryman-tablespaces.json; do sleep 1; done'; "+
		"rm -r /srv/ts/PG_*")
	s.onAll(t, localPsql+"'create table later tablespace ts as select 1' || true") // only the primary succeeds
	s.awaitOutput(t, "n2", "status", `(?s)gets\s+no\s+reads.*directory\s+is\s+new`)
	s.runBlock(t, "n2", "ferryman reinit n1 --yes")
	s.awaitOutputOnAll(t, localPsql+"'select count(*) from kept, later'", "102")

	// A running primary that loses a tablespace is replaced.
	s.runBlock(t, "n2", "ferryman switchover n1 --yes")
	s.runBlock(t, "n1", "timeout 60 sh -c 'until test -f /var/lib/postgresql/15/ferryman-tablespaces.json; do sleep 1; done'; "+
		"rm -r /srv/ts/PG_*")
	s.awaitOutput(t, "n2", "status", `(?m)^Writes\s+available on n[23]`)
	s.runBlock(t, "n2", "ferryman reinit n1 --yes")
	s.awaitOutputOnAll(t, localPsql+"'select count(*) from kept, later'", "102")

	// An agent whose unit keeps a replaced disk says so, and does not take the tablespace for lost.
	s.runBlock(t, "n1", `systemctl stop ferryman postgresql@15-main; cd /; cp -a /srv /disk1; mount --bind /disk1 /srv
systemctl start ferryman`)
	s.awaitOutputOnAll(t, localPsql+"'select count(*) from kept'", "102")
	s.runBlock(t, "n2", "ferryman pause")
	s.run(t, "n1", "cd / && systemctl stop postgresql@15-main && cp -a /disk1 /disk2 && umount /srv && "+
		"mount --bind /disk2 /srv && rm -r /disk1/ts/* && systemctl start postgresql@15-main")
	s.awaitOutputOnAll(t, localPsql+"'select count(*) from kept'", "102")
	s.awaitOutput(t, "n2", "status", `still\s+uses\s+the\s+old`)
	if out, err := s.try("n2", "ferryman", "resume"); err == nil || !strings.Contains(out, "on n1, the disk at /srv/ts") {
		t.Fatalf("got %v: %s; want a refusal that names the disk", err, out)
	}
	s.run(t, "n1", "systemctl restart ferryman-guard ferryman")
	s.runBlock(t, "n2", "ferryman resume")
	s.run(t, "n1", "systemctl kill -s KILL postgresql@15-main")
	s.onAll(t, localPsql+"'insert into kept values (103)' || true")
	s.awaitOutputOnAll(t, localPsql+"'select count(*) from kept'", "103")
}

func TestQuickStartAdoptsRedis(t *testing.T) {
	s := newLabCluster(t)
	s.installPackages(t, redisGuide(t, "New cluster")[0])
	s.run(t, "n1", `echo 'requirepass "their password"' >>/etc/redis/redis.conf; systemctl restart redis-server
		REDISCLI_AUTH='their password' redis-cli -e set kept 1`)
	started := s.unitProperty(t, "n1", "redis-server", "MainPID")
	s.quickStart(t, guideBlocks(t, "start/adoption.md", "A database that has data")[0], joinByPage(t))
	s.run(t, "n1", "REDISCLI_AUTH='their password' redis-cli -e incr kept")
	s.awaitOutputOnAll(t, localRedis+"get kept", "2")
	if now := s.unitProperty(t, "n1", "redis-server", "MainPID"); now != started {
		t.Errorf("the adopted server was restarted: process %s replaced %s", now, started)
	}
}
