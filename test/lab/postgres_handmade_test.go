//go:build lab

package lab

import (
	"errors"
	"slices"
	"strings"
	"testing"

	"ferryman/model"
	"ferryman/test/internal/harness"
)

// ownLayout makes Debian's cluster anew as somebody with ideas of their own did: another port,
// other directories, and nobody gets in over the network without TLS.
const ownLayout = `pg_dropcluster --stop 15 main
	install -d -o postgres -g postgres /srv/pg /run/pgx
	pg_createcluster 15 main --port 5544 --datadir /srv/pg/main --socketdir /run/pgx -- --no-sync >/dev/null
	cd /etc/postgresql/15/main
	printf "listen_addresses = '*'\nmax_connections = 77\nshared_preload_libraries = 'pg_stat_statements'\n" >conf.d/own.conf
	printf 'local all all peer\nhostssl all,replication all samenet scram-sha-256\n' >pg_hba.conf
	echo '*:*:*:*:` + ownerPassword + `' | install -o postgres -m 600 /dev/stdin /srv/pg/passwords
`

// TestAClusterMadeByHandIsAdoptedOnHosts: a primary and its standbys keep their processes, slots,
// rules and parameters, get synchronous replication, and switch over.
func TestAClusterMadeByHandIsAdoptedOnHosts(t *testing.T) {
	s := postgresSite{newSite(t)}
	first := labHosts[0]
	s.run(t, first, ownLayout+"systemctl start "+instance)
	for _, query := range []string{
		"alter role postgres password '" + ownerPassword + "'",
		"create role ferryman superuser login password '" + ownerPassword + "'",
		"create table ferryman_demo (k text primary key, v text)",
		"select pg_create_physical_replication_slot('barman', true)",
		"alter system set maintenance_work_mem = '77MB'", "select pg_reload_conf()",
	} {
		if said := s.sql(first, query); strings.Contains(strings.ToLower(said), "error") {
			t.Fatal(said)
		}
	}
	for _, h := range labHosts[1:] {
		s.run(t, h, ownLayout+`rm -r /srv/pg/main
			runuser -u postgres -- pg_basebackup -D /srv/pg/main -R -c fast -C -S repmgr_slot_`+h+` \
				-d 'host=`+first+` port=5544 sslmode=require passfile=/srv/pg/passwords application_name=`+h+`'
			systemctl start `+instance)
	}
	s.streams(t, first)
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

	page, found := commands(t, "From a running cluster"), commands(t, "New cluster")
	theirs := strings.NewReplacer(":5432", ":5544", "data_dir: /var/lib/postgresql/15", "data_dir: /srv/pg", "grep -q ferryman", "true")
	s.found(t, theirs.Replace(page[1]), found[1], found[2])
	harness.Eventually(t, "the databases are found, and left alone", func() error {
		r, err := s.report(t.Context())
		if err == nil && !slices.ContainsFunc(r.Decision.Waits, func(w model.Wait) bool { return w.Code == "foreign-data" }) {
			err = errors.New("nobody says so")
		}
		return err
	})
	said := s.says(t, first, "adopt "+first+" --dry-run")
	t.Log(said)
	for _, want := range []string{"barman", "repmgr_slot_n2", "/srv/pg/main", "/run/pgx", "pg_stat_statements"} {
		if !strings.Contains(said, want) {
			t.Errorf("the dry run does not name %s", want)
		}
	}
	s.says(t, first, "adopt "+first)
	s.whole(t)
	e := harness.StartRecorder(t, s.report, "a", harness.Acknowledged, openPostgres)
	s.wants(t, onTwo)
	harness.Eventually(t, "writes wait for a standby", func() error {
		if said := s.sql(first, "select count(*) from pg_stat_replication where sync_state = 'quorum'"); said != "2" {
			return errors.New(said)
		}
		return nil
	})
	e.AwaitWrite(t)
	unchanged(labHosts...)
	s.says(t, first, "switchover "+labHosts[1])
	r := s.whole(t)
	e.AwaitWrite(t)
	unchanged(labHosts[1:]...)
	t.Log(s.says(t, first, "status"))
	e.Verify(t, r, onNames{})
}
