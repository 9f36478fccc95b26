//go:build lab

package lab

import (
	"strings"
	"testing"

	"ferryman/internal/testing/schema"
	"ferryman/test/internal/harness"
)

// TestPostgreSQLIsAdoptedOnHosts adopts a running primary, which must keep its process and
// configuration.
func TestPostgreSQLIsAdoptedOnHosts(t *testing.T) {
	s := newPostgresCluster(t)
	first := labHosts[0]
	for _, h := range labHosts {
		s.run(t, h, `cd /etc/postgresql/15/main
		printf "listen_addresses = '*'\nwork_mem = 7MB\nmax_connections = 77\n" >conf.d/own.conf
		echo "host all postgres,`+harness.VisitorRole+` samenet scram-sha-256" >>pg_hba.conf`)
	}
	s.run(t, first, "systemctl restart "+instance)
	for _, query := range []string{
		"alter role postgres password '" + ownerPassword + "'",
		"create table ferryman_demo (k text primary key, v text); create table kept (n int); insert into kept values (1)",
		"select pg_create_physical_replication_slot('barman', true)",
		"alter system set maintenance_work_mem = '77MB'", "select pg_reload_conf()",
	} {
		if out := s.sql(first, query); strings.Contains(out, "ERROR") {
			t.Fatal(out)
		}
	}
	tables := s.loadSchemaOn(t, first, schema.DefaultTables)
	page, create := setupGuide(t, "From a running cluster"), setupGuide(t, "New cluster")
	s.runInSrv(t, first, page[0])
	state := func() string {
		return s.unitProperty(t, first, instance, "MainPID") + s.sql(first, `select pg_postmaster_start_time();
			select slot_name, restart_lsn is not null from pg_replication_slots where slot_name !~ '^ferryman_';
			select * from pg_hba_file_rules; select name, setting from pg_settings where name not in ('synchronous_standby_names', 'transaction_read_only') and source !~ 'client|session'`)
	}
	before := state()
	s.bootstrap(t, page[1], create[1], page[2]+create[2])
	s.await(t, "the existing database is detected", harness.WaitsWith("foreign-data"))
	early := harness.StartRecorder(t, s.report, "early", harness.Acknowledged, openPostgres) // before there is any epoch
	early.WriteDensely()
	for line := range strings.Lines(page[3]) {
		command, _, _ := strings.Cut(strings.TrimPrefix(line, "ferryman "), "#")
		t.Log(s.ferryman(t, first, strings.TrimSpace(command)))
	}
	r := s.awaitHealthy(t)
	early.AwaitWrite(t)
	s.verifyWrites(t, early, first)
	rec := harness.StartRecorder(t, s.report, "a", harness.Acknowledged, openPostgres)
	if now := state(); now != before || harness.PrimaryHost(r) != first {
		t.Errorf("after the adoption the primary is %s, and its database is\n%s\nand was\n%s", harness.PrimaryHost(r), now, before)
	}
	rec.AwaitWrite(t)
	for _, h := range harness.Replicas(r) {
		if got := s.sql(h, "select n from kept"); got != "1" {
			t.Errorf("%s has %q in the existing table; want 1", h, got)
		}
	}
	tables.change(t, true)
	s.switchOverAndBack(t, rec)
	rec.Verify(t, s.awaitHealthy(t), postgresReader{})
	tables.compare(t, labHosts...)
}
