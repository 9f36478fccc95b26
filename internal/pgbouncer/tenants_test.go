package pgbouncer

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgconn"

	"ferryman/internal/wait"
	"ferryman/model"
)

// tenantTest is a PostgreSQL server with the role and database shop, and a pooler for it.
type tenantTest struct {
	d     Directive
	k     *keeper
	admin *pgconn.PgConn
}

func newTenantTest(t *testing.T) *tenantTest {
	servers, _ := filepath.Glob("/usr/lib/postgresql/*/bin/postgres")
	if _, _, err := Find(t.Context()); err != nil || os.Getuid() == 0 || len(servers) == 0 {
		t.Skipf("this test needs PostgreSQL and PgBouncer, which do not run as root (%v)", err)
	}
	program, data := cmp.Or(os.Getenv("POSTGRES_SERVER"), servers[0]), t.TempDir()
	p := &tenantTest{k: &keeper{dir: t.TempDir(), log: slog.New(slog.DiscardHandler)}}
	p.d, _ = newDirective(t)
	other, _ := newDirective(t) // for a free port
	p.d.Target, p.d.Password = fmt.Sprint("127.0.0.1:", other.Port), "secret"
	p.d.Members, p.d.InstallsLookup = []string{p.d.Target}, true
	if out, err := exec.Command(filepath.Join(filepath.Dir(program), "initdb"), "-NU", p.d.Role, "-EUTF8", "--no-locale", data).CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	rules := "local all all trust\n" + AdmitLookup([]string{"127.0.0.1/32"}) + "hostssl all all all scram-sha-256\n"
	server := exec.Command(program, "-FD", data, "-k", data, "-h127.0.0.1", fmt.Sprint("-p", other.Port), "--ssl=on",
		"--ssl_cert_file="+p.d.CertificateFile, "--ssl_key_file="+p.d.CertificateFile)
	if err := cmp.Or(os.WriteFile(filepath.Join(data, "pg_hba.conf"), []byte(rules), 0o600), server.Start()); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		p.k.stop()
		_, _ = server.Process.Signal(syscall.SIGQUIT), server.Wait()
	})
	until(t, func() (err error) {
		p.admin, err = pgconn.Connect(t.Context(), fmt.Sprintf("host=%s port=%d user=ferryman dbname=postgres", data, other.Port))
		return err
	})
	for _, sql := range []string{"alter role ferryman password 'secret'", "create role tenant", "create role shop login password 'secret' in role tenant",
		"create role reports login password 'secret'", "create database shop owner shop"} {
		mustAsk(t, p.admin, sql)
	}
	return p
}

func until(t *testing.T, try func() error) {
	t.Helper()
	for deadline := time.Now().Add(time.Minute); ; wait.Sleep(t.Context(), 20*time.Millisecond) {
		if err := try(); err == nil {
			return
		} else if time.Now().After(deadline) {
			t.Fatal(err)
		}
	}
}

// await runs the keeper until its status is as wanted.
func (p *tenantTest) await(t *testing.T, want func(model.PoolerStatus) bool) {
	t.Helper()
	until(t, func() error {
		p.k.follow(t.Context(), &p.d)
		p.k.tendLookup(t.Context())
		p.k.compareProgram(t.Context())
		if status := p.k.follow(t.Context(), &p.d); !want(status) {
			return fmt.Errorf("the status is %+v", status)
		}
		return nil
	})
}

func serves(s model.PoolerStatus) bool { return s.Running && s.Problem == "" }

func (p *tenantTest) loginOf(options string) string {
	return fmt.Sprintf("host=127.0.0.1 port=%d user=shop password=secret dbname=shop sslmode=require %s", p.d.Port, options)
}

func (p *tenantTest) connect(t *testing.T, options string) (*pgconn.PgConn, error) {
	conn, err := pgconn.Connect(t.Context(), p.loginOf(options))
	if err == nil {
		t.Cleanup(func() { conn.Close(context.Background()) })
	}
	return conn, err
}

func (p *tenantTest) mustConnect(t *testing.T, options string) *pgconn.PgConn {
	t.Helper()
	conn, err := p.connect(t, options)
	if err != nil {
		t.Fatal(err)
	}
	return conn
}

// mustAsk returns the values of the result, separated by spaces.
func mustAsk(t *testing.T, conn *pgconn.PgConn, sql string) string {
	t.Helper()
	results, err := conn.Exec(t.Context(), sql).ReadAll()
	if err != nil {
		t.Fatalf("%s: %v", sql, err)
	}
	var values []string
	for _, row := range results[len(results)-1].Rows {
		for _, value := range row {
			values = append(values, string(value))
		}
	}
	return strings.Join(values, " ")
}

func TestTenants(t *testing.T) {
	p := newTenantTest(t)
	for _, scenario := range []struct {
		name string
		run  func(*testing.T)
	}{
		{"consent", p.checkConsent}, {"change of the lookup", p.checkLookupChange}, {"rights of the lookup", p.checkLookupRights},
		{"logins", p.checkLogins}, {"reset", p.checkReset}, {"startup parameters", p.checkStartupParameters},
		{"migration", p.checkMigration}, {"rotation", p.checkRotation}, {"session mode", p.checkSessionMode},
		{"cancel during a pause", p.checkCancelDuringPause}, {"patched program", p.checkPatch},
	} {
		if !t.Run(scenario.name, scenario.run) {
			return
		}
	}
}

func (p *tenantTest) checkConsent(t *testing.T) {
	_, version, _ := Find(t.Context())
	p.d.NeedsFix = true
	p.await(t, func(s model.PoolerStatus) bool {
		return s.Running != model.PoolerIsVulnerable(version) && s.Running != strings.Contains(s.Problem, model.PoolerVulnerability)
	})
	p.d.NeedsFix = false
	p.await(t, serves)
	p.d.NeedsFix = true // a running pooler keeps serving
	p.await(t, serves)
	p.d.NeedsFix = false
}

// checkLookupChange is the upgrade of the last older agent.
func (p *tenantTest) checkLookupChange(t *testing.T) {
	old := p.mustConnect(t, "")
	mustAsk(t, p.admin, "create role "+LookupRole+" createdb")
	p.d.AdmitsLookup, p.d.LookupFallback = true, true
	p.await(t, func(s model.PoolerStatus) bool {
		return serves(s) && s.SuperuserLookup && strings.Contains(s.LookupError, "not Ferryman's")
	})
	mustAsk(t, p.mustConnect(t, ""), "select")
	mustAsk(t, p.admin, "drop role "+LookupRole)
	p.await(t, func(s model.PoolerStatus) bool { return serves(s) && !s.SuperuserLookup })
	mustAsk(t, old, "select")
	mustAsk(t, p.mustConnect(t, ""), "select")
	until(t, func() error {
		const others = "select distinct usename from pg_stat_activity where client_addr is not null order by 1"
		if got := mustAsk(t, p.admin, others); got != LookupRole+" shop" {
			return fmt.Errorf("the server has sessions of %s", got)
		}
		return nil
	})
	if users, err := os.ReadFile(filepath.Join(p.k.dir, "users.txt")); err != nil || strings.Contains(string(users), p.d.Password) {
		t.Errorf("PgBouncer has the agents' password (%v)", err)
	}
}

func (p *tenantTest) checkLookupRights(t *testing.T) {
	if _, err := p.d.connect(t.Context(), p.d.Target, LookupRole, p.d.lookupPassword(), "shop"); refusalIn(err) == nil {
		t.Errorf("a login to another database: got %v", err)
	}
	conn, err := p.d.connect(t.Context(), p.d.Target, LookupRole, p.d.lookupPassword(), LookupRole)
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close(t.Context())
	const rights = `select rolsuper or rolcreatedb or rolcreaterole or rolreplication or rolbypassrls,
		exists (select from pg_auth_members where member = r.oid), has_table_privilege('pg_authid', 'select'),
		has_database_privilege(current_database(), 'create, temporary'), exists (select from pg_namespace n where has_schema_privilege(n.oid, 'create')),
		exists (select from pooler.lookup('ferryman', '')), has_function_privilege('shop', 'pooler.lookup(text, text)', 'execute')
		from pg_roles r where rolname = current_user`
	if got := mustAsk(t, conn, rights); strings.Contains(got, "t") || got == "" {
		t.Errorf("got %s for %s", got, rights)
	}
	for _, options := range []string{"user=" + LookupRole + " password=" + p.d.lookupPassword(), "user=ferryman", "dbname=" + LookupRole} {
		if _, err := p.connect(t, options); err == nil {
			t.Errorf("the pooler admits %s", options)
		}
	}
}

// checkLogins refuses clients although their pool has a server connection.
func (p *tenantTest) checkLogins(t *testing.T) {
	mustAsk(t, p.admin, `create database "new-one" template template0`)
	const login = "user=reports dbname=new-one"
	mustAsk(t, p.mustConnect(t, login), "select")
	p.await(t, func(model.PoolerStatus) bool { return strings.Contains(p.k.loaded[ConfigName], "new-one =") })
	for change, undo := range map[string]string{
		`revoke connect on database "new-one" from public`: `grant connect on database "new-one" to public`,
		`alter database "new-one" allow_connections false`: `alter database "new-one" allow_connections true`,
		"alter role reports nologin":                       "alter role reports login",
	} {
		mustAsk(t, p.mustConnect(t, login), "select")
		mustAsk(t, p.admin, change)
		if _, err := p.connect(t, login); err == nil {
			t.Errorf("the pooler admits a client after %s", change)
		}
		mustAsk(t, p.admin, undo)
	}
}

func (p *tenantTest) checkReset(t *testing.T) {
	const session = `select current_user, coalesce(current_setting('app.tenant', true), ''), current_setting('search_path'),
		current_setting('timezone'), to_regclass('pg_temp.own'), (select count(*) from pg_locks where locktype = 'advisory'),
		(select count(*) from pg_listening_channels()), (select count(*) from pg_prepared_statements), (select count(*) from pg_cursors)`
	other, backends := p.mustConnect(t, ""), map[string]bool{}
	for range 100 {
		backends[mustAsk(t, other, "select pg_backend_pid()")] = true
	}
	if len(backends) > 50 {
		t.Errorf("100 transactions have used %d server connections", len(backends))
	}
	want := mustAsk(t, other, session)
	for _, sql := range []string{"set app.tenant = 1", "set search_path = one", "set role tenant", "set timezone = 'Asia/Tokyo'",
		"create temp table own ()", "select pg_advisory_lock(1)", "listen own", "prepare own as select", "declare own cursor with hold for select"} {
		mustAsk(t, p.mustConnect(t, ""), sql)
		until(t, func() error { // the reset does not delay the answer
			if mustAsk(t, p.admin, "select count(*) from pg_locks where locktype = 'advisory'") != "0" {
				return errors.New("the advisory lock is still held")
			}
			return nil
		})
		for range 3 {
			if got := mustAsk(t, other, session); got != want {
				t.Errorf("after %s, another client has %q; want %q", sql, got, want)
			}
		}
	}
}

// checkStartupParameters requires each to be refused, or to hold in every transaction.
func (p *tenantTest) checkStartupParameters(t *testing.T) {
	for name, value := range map[string]string{"search_path": "one", "role": "tenant", "statement_timeout": "5s", "app.tenant": "1",
		"timezone": "Asia/Tokyo", "intervalstyle": "iso_8601", "application_name": "web", "default_transaction_read_only": "on"} {
		for _, options := range []string{name + "=" + value, "options=-c" + name + "=" + value} {
			conn, err := p.connect(t, options)
			if err != nil && !strings.Contains(err.Error(), "unsupported startup parameter") {
				t.Errorf("%s: %v", options, err)
			}
			for i := 0; err == nil && i < 5; i++ {
				if got := mustAsk(t, conn, "show "+name); got != value {
					t.Errorf("with %s, transaction %d has %s", options, i, got)
				}
				if name == "search_path" { // as a driver's pool does
					mustAsk(t, p.mustConnect(t, options), "reset all")
				}
			}
		}
	}
}

func (p *tenantTest) checkMigration(t *testing.T) {
	for _, sql := range []string{"create table items (id int)", "alter table items add note text"} {
		conn := p.mustConnect(t, "")
		mustAsk(t, conn, sql)
		_, err := conn.Prepare(t.Context(), "all", "select * from items", nil)
		for i := 0; err == nil && i < 5; i++ {
			err = conn.ExecPrepared(t.Context(), "all", nil, nil, nil).Read().Err
		}
		if err != nil {
			t.Errorf("after %s: %v", sql, err)
		}
	}
}

func (p *tenantTest) checkRotation(t *testing.T) {
	login := func() {
		mustAsk(t, p.admin, "select pg_terminate_backend(pid, 60000) from pg_stat_activity where usename = '"+LookupRole+"'")
		p.await(t, serves)
		p.mustConnect(t, "")
	}
	p.d.Password = "rotated" // the hosts get it first
	p.await(t, serves)
	login()
	mustAsk(t, p.admin, "alter role ferryman password 'rotated'")
	p.await(t, func(model.PoolerStatus) bool { return p.k.lookup.password == p.d.lookupPassword() })
	login()
}

func (p *tenantTest) checkSessionMode(t *testing.T) {
	const tenant = "select current_setting('app.tenant', true)"
	for _, roles := range [][]string{{"reports"}, nil, {"reports"}} {
		p.d.SessionRoles = roles
		p.await(t, serves)
		conn := p.mustConnect(t, "user=reports")
		mustAsk(t, conn, "set app.tenant = 1")
		if kept := mustAsk(t, conn, tenant) == "1"; kept != (roles != nil) {
			t.Errorf("with session mode for %v, the setting is kept: %t", roles, kept)
		}
		if got := mustAsk(t, p.mustConnect(t, "user=reports"), tenant); got != "" {
			t.Errorf("another client has the setting %s", got)
		}
	}
	conn := p.mustConnect(t, "user=reports")
	mustAsk(t, conn, "begin")
	p.d.Pause = 1
	p.await(t, func(s model.PoolerStatus) bool { return s.Drained == 1 })
	p.d.Pause = 0
	p.await(t, serves)
	mustAsk(t, conn, "commit")
	began := time.Now()
	if p.k.stop(); time.Since(began) >= stopTimeout {
		t.Error("an idle client has held up the stop")
	}
}

func (p *tenantTest) checkCancelDuringPause(t *testing.T) {
	conn := p.mustConnect(t, "user=shop dbname=postgres")
	mustAsk(t, conn, "begin")
	p.d.Pause = 1
	p.await(t, func(s model.PoolerStatus) bool { return len(s.Open) > 0 })
	var canceller sync.WaitGroup
	canceller.Go(func() { _ = conn.CancelRequest(t.Context()) }) // it has nothing to cancel
	p.await(t, func(model.PoolerStatus) bool {
		pools, _ := p.k.process.run(t.Context(), p.k.dir, "SHOW POOLS")
		return slices.ContainsFunc(pools, func(r row) bool { return r.number("cl_waiting_cancel_req") > 0 })
	})
	mustAsk(t, conn, "commit")
	p.await(t, func(s model.PoolerStatus) bool { return s.Drained == 1 })
	p.d.Pause = 0
	p.await(t, serves)
	canceller.Wait()
	mustAsk(t, p.admin, "select count(pg_terminate_backend(pid, 60000)) from pg_stat_activity where usename = 'shop'")
	mustAsk(t, conn, "select")
}

func (p *tenantTest) checkPatch(t *testing.T) {
	real, _, _ := Find(t.Context())
	program := filepath.Join(t.TempDir(), "pgbouncer")
	t.Setenv("PATH", filepath.Dir(program)+":"+os.Getenv("PATH"))
	for _, patched := range []bool{false, true} {
		script := []byte("#!/bin/sh\nexec " + real + ` "$@"`)
		if err := cmp.Or(os.WriteFile(program+".new", script, 0o755), os.Rename(program+".new", program)); err != nil {
			t.Fatal(err)
		}
		p.k.compared = time.Time{}
		p.await(t, func(s model.PoolerStatus) bool { return serves(s) && (s.Outdated != "") == patched })
	}
}
