//go:build lab

package lab

import (
	"fmt"
	"strings"
	"sync"
	"testing"

	"ferryman/test/internal/harness"
)

// These tests run the commands of docs/start/quick-start.md.

func quickStartPage(t *testing.T, section string) []string {
	t.Helper()
	return commandsOf(t, "start/quick-start.md", section)
}

// installPackages runs the page's first command on every host, for the given database packages.
func (s site) installPackages(t *testing.T, database string) {
	t.Helper()
	install := strings.Replace(quickStartPage(t, "Create a cluster")[0], "postgresql-15", database, 1)
	var hosts sync.WaitGroup
	for _, h := range labHosts {
		s.copy(t, h, "/srv/ferryman_0.1.1_amd64.deb", deb(t))
		hosts.Go(func() {
			if out, err := s.try(h, "sh", "-euc", inSrv+install); err != nil {
				t.Errorf("%s: %v: %s", h, err, out)
			}
		})
	}
	if hosts.Wait(); t.Failed() {
		t.FailNow()
	}
}

// quickStart runs first on n1, and on each other host its command with one of the tokens.
func (s site) quickStart(t *testing.T, first string, other func(host string) string) {
	t.Helper()
	t.Log(s.run(t, "n1", inSrv+"timeout 300 "+strings.TrimSpace(first)+" >/root/tokens"))
	tokens := strings.Fields(s.run(t, "n1", "cat /root/tokens"))
	if len(tokens) != len(labHosts)-1 {
		t.Fatalf("got %d tokens for %d hosts", len(tokens), len(labHosts))
	}
	for i, h := range labHosts[1:] {
		t.Log(s.run(t, h, "echo "+tokens[i]+" | timeout 300 "+other(h)))
	}
}

func joinByPage(t *testing.T) func(string) string {
	return func(string) string { return quickStartPage(t, "Create a cluster")[2] }
}

// everywhereIs checks what a command prints on each host.
func (s site) everywhereIs(t *testing.T, command, want string) {
	t.Helper()
	for _, h := range labHosts {
		harness.Soon(t, h+": "+command, func() error {
			if got, err := s.try(h, "sh", "-c", "cd /; "+command); strings.TrimSpace(got) != want {
				return fmt.Errorf("got %q (error: %w), want %q", got, err, want)
			}
			return nil
		})
	}
}

// writeLoop runs a command with the numbers from 1 in $n until stop is called, which returns those
// for which it succeeded.
func (s site) writeLoop(t *testing.T, command string) (stop func() []string) {
	t.Helper()
	s.put(t, "n1", map[string]string{"/root/write": `export PGPASSWORD=$(cat /etc/ferryman/database-password)
export REDISCLI_AUTH=$PGPASSWORD
n=0; while sleep 0.3; do n=$((n+1)); ` + command + ` >/dev/null 2>&1 && echo $n >>/root/written; done`})
	s.run(t, "n1", "systemd-run -q --unit=writer sh /root/write")
	return func() []string {
		written := strings.Fields(s.run(t, "n1", "systemctl stop writer; cat /root/written"))
		if len(written) < 10 {
			t.Fatalf("only %d writes succeeded", len(written))
		}
		return written
	}
}

const (
	quickRollouts = "ferryman desired set rollout.bake=1s rollout.minHealthy=1s"
	localPsql     = "runuser -u postgres -- psql -XAtqc "
	localRedis    = "REDISCLI_AUTH=$(cat /etc/ferryman/database-password) redis-cli "
)

func TestQuickStartCreatesPostgreSQL(t *testing.T) {
	s := newMinors(t)
	s.installPackages(t, "postgresql-15")
	page := quickStartPage(t, "Create a cluster")
	s.quickStart(t, page[1], joinByPage(t))
	s.everywhereIs(t, "ls -d /var/lib/postgresql/15/main.before-ferryman-* | wc -l", "1")
	s.executes(t, "n1", "create table kept (n int)")
	stop := s.writeLoop(t, `psql 'host=n1,n2,n3 user=ferryman dbname=postgres target_session_attrs=read-write `+
		`connect_timeout=2' -c "insert into kept values ($n)"`)
	s.run(t, "n1", page[1]) // a second run changes nothing
	s.run(t, "n2", page[2])

	// These hosts have never had a file with the desired state.
	s.run(t, "n2", quickRollouts)
	if review := s.run(t, "n3", quickStartPage(t, "Prepare for production")[0]); !strings.Contains(review, "asynchronous") {
		t.Errorf("the review does not mention asynchronous replication:\n%s", review)
	}
	s.run(t, "n2", strings.Replace(quickStartPage(t, "Upgrade")[0], "15.20", s.newer.number(), 1))
	written := stop()
	s.everywhereIs(t, localPsql+"'show server_version' | cut -d' ' -f1", s.newer.number())
	s.everywhereIs(t, localPsql+"'select count(*) from kept where n in ("+strings.Join(written, ",")+")'", fmt.Sprint(len(written)))
}

func TestQuickStartAdoptsPostgreSQL(t *testing.T) {
	s := postgresSite{newSite(t)}
	s.installPackages(t, "postgresql-15")
	s.executes(t, "n1", "create table kept as select generate_series(1, 100) n", "alter system set listen_addresses = '*'")
	s.run(t, "n1", "systemctl restart postgresql@15-main")
	s.executes(t, "n3", "create table other (n int)")
	const startTime = "select pg_postmaster_start_time()"
	started := s.executes(t, "n1", startTime)
	if out, err := s.try("n1", "sh", "-c", quickStartPage(t, "Create a cluster")[1]); err == nil || !strings.Contains(out, "--adopt") {
		t.Fatalf("got %v: %s; want a refusal that names --adopt", err, out)
	}
	s.quickStart(t, quickStartPage(t, "A database that has data")[0], func(host string) string {
		if host == "n3" {
			return "ferryman quickstart --join n1 --replace-data"
		}
		return joinByPage(t)(host)
	})
	s.executes(t, "n1", "insert into kept values (101)")
	s.everywhereIs(t, localPsql+"'select count(*) from kept'", "101")
	s.run(t, "n3", "test -f /var/lib/postgresql/15/main.before-ferryman-*/global/pg_control")
	if now := s.executes(t, "n1", startTime); now != started {
		t.Errorf("the adopted server was restarted at %s", now)
	}
}

var olderRedisPackages = "redis-server=" + olderRedis + " redis-tools=" + olderRedis

func TestQuickStartCreatesRedis(t *testing.T) {
	s := newSite(t)
	s.installPackages(t, olderRedisPackages)
	s.quickStart(t, quickStartPage(t, "Create a cluster")[1], joinByPage(t))
	stop := s.writeLoop(t, `(for h in n1 n2 n3; do timeout 2 redis-cli -e -h $h sadd kept $n && exit; done; false)`)
	s.run(t, "n2", quickStartPage(t, "Create a cluster")[2]) // a second run changes nothing
	s.run(t, "n2", quickRollouts)
	s.run(t, "n3", strings.Replace(quickStartPage(t, "Upgrade")[0], "15.20", newerRedis, 1))
	written := stop()
	s.everywhereIs(t, "dpkg-query -W -f '${Version}' redis-server", newerRedis)
	s.everywhereIs(t, localRedis+"smismember kept "+strings.Join(written, " ")+" | sort -u", "1")
}

func TestQuickStartAdoptsRedis(t *testing.T) {
	s := newSite(t)
	s.installPackages(t, olderRedisPackages)
	s.run(t, "n1", `echo 'requirepass "their password"' >>/etc/redis/redis.conf; systemctl restart redis-server
		REDISCLI_AUTH='their password' redis-cli -e set kept 1`)
	started := s.property(t, "n1", "redis-server", "MainPID")
	s.quickStart(t, quickStartPage(t, "A database that has data")[0], joinByPage(t))
	s.run(t, "n1", "REDISCLI_AUTH='their password' redis-cli -e incr kept")
	s.everywhereIs(t, localRedis+"get kept", "2")
	if now := s.property(t, "n1", "redis-server", "MainPID"); now != started {
		t.Errorf("the adopted server was restarted: process %s replaced %s", now, started)
	}
}

func TestQuickStartCreatesNDB(t *testing.T) {
	s := newNDBSite(t)
	s.onEach(t, inSrv+"apt-get install -y ./ferryman_*.deb", labHosts...)
	_, desired, _ := strings.Cut(s.guide(t, "New cluster", 5)[0], "tarball=")
	s.run(t, "n1", inSrv+"tarball="+strings.Replace(desired, ndbDesired, "orders.yaml", 1))
	page := quickStartPage(t, "NDB Cluster")
	s.quickStart(t, page[0], func(host string) string {
		if host == "n4" {
			return strings.Replace(page[1], "data", "management,sql", 1)
		}
		return page[1]
	})
	s.run(t, "n2", "test ! -e /etc/ferryman/database-password")
	const sql = `cd /var/lib/ferryman/releases/releases/ndb/*/; MYSQL_PWD=$(cat /etc/ferryman/database-password) ` +
		`bin/mysql -uroot -NS /var/lib/ndb/sql/mysql.sock -e `
	s.run(t, "n4", sql+"'create database shop; create table shop.kept (n int primary key) engine=ndb; insert into shop.kept values (7)'")
	if got := s.run(t, "n1", sql+"'select n from shop.kept'"); got != "7" {
		t.Errorf("the other SQL node has %q, want 7", got)
	}
}
