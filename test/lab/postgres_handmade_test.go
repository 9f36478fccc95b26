//go:build lab

package lab

import (
	"errors"
	"strings"
	"testing"

	"ferryman/test/internal/harness"
)

// customLayout recreates Debian's cluster with another port, other directories, and mandatory TLS.
const customLayout = `pg_dropcluster --stop 15 main
	install -d -o postgres -g postgres /srv/pg /run/pgx
	pg_createcluster 15 main --port 5544 --datadir /srv/pg/main --socketdir /run/pgx -- --no-sync >/dev/null
	cd /etc/postgresql/15/main
	printf "listen_addresses = '*'\nmax_connections = 77\nshared_preload_libraries = 'pg_stat_statements'\n" >conf.d/own.conf
	printf 'local all all peer\nhostssl all,replication all samenet scram-sha-256\n' >pg_hba.conf
	echo '*:*:*:*:` + ownerPassword + `' | install -o postgres -m 600 /dev/stdin /srv/pg/passwords
`

// TestCustomPostgreSQLClusterIsAdopted adopts a primary and its standbys, which must keep their
// processes, slots, rules and parameters. It then enables synchronous replication and switches
// over.
func TestCustomPostgreSQLClusterIsAdopted(t *testing.T) {
	s := newPostgresCluster(t)
	first := labHosts[0]
	s.run(t, first, customLayout+"systemctl start "+instance)
	for _, query := range []string{
		"alter role postgres password '" + ownerPassword + "'",
		"create role ferryman superuser login password '" + ownerPassword + "'",
		"create table ferryman_demo (k text primary key, v text)",
		"select pg_create_physical_replication_slot('barman', true)",
		"alter system set maintenance_work_mem = '77MB'", "select pg_reload_conf()",
	} {
		if out := s.sql(first, query); strings.Contains(strings.ToLower(out), "error") {
			t.Fatal(out)
		}
	}
	for _, h := range labHosts[1:] {
		s.run(t, h, customLayout+`rm -r /srv/pg/main
			runuser -u postgres -- pg_basebackup -D /srv/pg/main -R -c fast -C -S repmgr_slot_`+h+` \
				-d 'host=`+first+` port=5544 sslmode=require passfile=/srv/pg/passwords application_name=`+h+`'
			systemctl start `+instance)
	}
	s.awaitTwoReplicas(t, first)
	state := func(host string) string {
		return s.sql(host, `select pg_postmaster_start_time();
			select slot_name from pg_replication_slots where slot_name !~ '^ferryman_' order by 1;
			select * from pg_hba_file_rules;
			select name, setting from pg_settings where source = 'configuration file' and name !~ '^(primary_|synchronous_standby_names)'`)
	}
	before := map[string]string{}
	for _, h := range labHosts {
		before[h] = state(h)
	}
	unchanged := func(hosts ...string) {
		t.Helper()
		for _, h := range hosts {
			if now := state(h); now != before[h] {
				t.Errorf("the database of %s is\n%s\nand was\n%s", h, now, before[h])
			}
		}
	}

	page, create := setupGuide(t, "From a running cluster"), setupGuide(t, "New cluster")
	theirs := strings.NewReplacer(":5432", ":5544", "data_dir: /var/lib/postgresql/15", "data_dir: /srv/pg", "grep -q ferryman", "true")
	s.bootstrap(t, theirs.Replace(page[1]), create[1], create[2])
	s.awaitWith(t, harness.Fast, "the existing databases are detected", harness.WaitsWith("foreign-data"))
	out := s.ferryman(t, first, "adopt "+first+" --dry-run")
	t.Log(out)
	for _, want := range []string{"barman", "repmgr_slot_n2", "/srv/pg/main", "/run/pgx", "pg_stat_statements"} {
		if !strings.Contains(out, want) {
			t.Errorf("the dry run does not name %s", want)
		}
	}
	s.ferryman(t, first, "adopt "+first)
	s.awaitHealthy(t)
	rec := harness.StartRecorder(t, s.report, "a", harness.Acknowledged, openPostgres)
	s.setDatabase(t, synchronous)
	harness.Fast.Until(t, "writes wait for a standby", func() error {
		if out := s.sql(first, "select count(*) from pg_stat_replication where sync_state = 'quorum'"); out != "2" {
			return errors.New(out)
		}
		return nil
	})
	rec.AwaitWrite(t)
	unchanged(labHosts...)
	s.ferryman(t, first, "switchover "+labHosts[1])
	r := s.awaitHealthy(t)
	rec.AwaitWrite(t)
	unchanged(labHosts[1:]...)
	t.Log(s.ferryman(t, first, "status"))
	rec.Verify(t, r, postgresReader{})
}
