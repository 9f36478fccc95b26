//go:build e2e

package e2e

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"ferryman/demo/sandbox"
	"ferryman/model"
	"ferryman/test/internal/harness"
)

func createDriversTable(t *testing.T, url string) {
	t.Helper()
	harness.Slow.Until(t, "the table is created", func() error {
		return run("psql", "-Xq", url, "-c", harness.KeptTable)
	})
}

// driverCluster is a cluster with the application shop.
type driverCluster struct {
	*localCluster
	lan      lan
	ferryman func(args string) string
	// create returns the URL that `ferryman app create` prints. Each call sets a new password.
	create func(flags string) string
}

func newDriverCluster(t *testing.T, pooled bool) driverCluster {
	l := newLAN(t)
	c := newCluster(t, realPostgreSQL(t), keepLostHosts+"database: {health_listen: \":8008\"}\n")
	c.Cluster.Network, c.Cluster.Address = l, l.address(apiServer)+":8000"
	c.serve(t)
	c.Doc.Database.Failover = harness.AutomaticFailover(model.DefaultLeaseTTL.Std())
	c.Doc.Database.Durability, c.Doc.Database.TLS.Managed = model.DurabilityRequired, true
	// A cluster with an api-server cannot publish the rule from the command line.
	c.Doc.Database.Access = []string{"hostssl shop shop samenet scram-sha-256"}
	if pooled {
		c.Doc.Database.Pooler = model.PoolerPolicy{Enabled: true, AcceptVulnerabilities: []string{model.PoolerVulnerability}}
	}
	c.publish(t)
	c.awaitFailoverReady(t)

	cli, dir, config := builtCommand(t), t.TempDir(), filepath.Join(c.hostDir("n2"), "agent.yaml")
	ferryman := func(args string) (printed string) {
		t.Helper()
		harness.Fast.Until(t, "ferryman "+args, func() error { // certificates take a few seconds
			var messages strings.Builder
			line := slices.Concat(l.Enter("n2"), []string{cli}, strings.Fields(args), []string{"--config", config})
			cmd := exec.CommandContext(t.Context(), line[0], line[1:]...)
			cmd.Env, cmd.Stderr = sandbox.Environment(), &messages
			out, err := cmd.Output()
			if printed = strings.TrimSpace(string(out)); err != nil {
				return fmt.Errorf("%w: %s", err, &messages)
			}
			return nil
		})
		return printed
	}
	ca := filepath.Join(dir, "ca.pem")
	if err := os.WriteFile(ca, []byte(ferryman("certs database-ca")), 0o600); err != nil {
		t.Fatal(err)
	}
	return driverCluster{c, l, ferryman, func(flags string) string {
		url := ferryman("app create shop --new-password --out " + filepath.Join(dir, "unused") + " " + flags)
		return regexp.MustCompile(`sslrootcert=[^&]+`).ReplaceAllString(url, "sslrootcert="+ca)
	}}
}

// start starts the named drivers with their URLs, and the reference client.
func (c driverCluster) start(t *testing.T, names ...string) (reference *harness.Application, drivers []*harness.Application) {
	var urls []string
	for _, name := range names {
		urls = append(urls, c.create("--driver "+name))
	}
	plain := c.create("")
	createDriversTable(t, plain)
	for i, name := range names {
		url := harness.WithPasswordOf(urls[i], plain)
		if name != "pgx-direct" {
			drivers = append(drivers, harness.StartDriver(t, name, url))
			continue
		}
		direct := harness.PgxWriter(name, url)
		drivers = append(drivers, harness.StartWriter(t, "pgx with a deadline", func(ctx context.Context) error {
			ctx, cancel := context.WithTimeout(ctx, 5*time.Second)
			defer cancel()
			return direct(ctx)
		}))
	}
	return startPostgresReference(t, c.lan, plain), drivers
}

// withAddress returns a URL with another list of hosts.
func withAddress(url, address string) string {
	return regexp.MustCompile(`@[^/]*`).ReplaceAllString(url, "@"+address)
}

// startPostgresReference starts the reference client, with the role and database of url.
func startPostgresReference(t *testing.T, l lan, url string) *harness.Application {
	url, _, _ = strings.Cut(url, "?")
	return startReference(t, l, func(addr string) func(context.Context) error {
		return harness.PgxWriter("reference", withAddress(url, addr))
	})
}

// restartInPlace lowers max_connections, which the primary must apply first.
func (c driverCluster) restartInPlace(t *testing.T) {
	limit, _ := strconv.Atoi(cmp.Or(c.Doc.Database.Parameters["max_connections"], "100")) // set only here
	lower := strconv.Itoa(limit - 1)
	c.Doc.Database.Parameters = map[string]string{"max_connections": lower}
	c.publish(t)
	c.awaitWith(t, harness.Slow, "the rollout has ended", harness.Holds(func(r model.Report) bool {
		return r.State.Complete[model.PartDatabase].Target.Parameters["max_connections"] == lower
	}))
}

// Every driver follows the primary with the URL from `ferryman app create`, and with the
// configuration from `ferryman haproxy` if that URL names a proxy.
func TestPostgreSQLDrivers(t *testing.T) {
	harness.RequireDrivers(t)
	c := newDriverCluster(t, false)
	harness.StartHAProxy(t, c.ferryman("haproxy")+"\n")
	reference, drivers := c.start(t, "psycopg", "sqlalchemy", "django", "rails", "jdbc", "jdbc-direct", "asyncpg",
		"node-postgres", "pgx", "pgx-direct")
	c.measureDrivers(t, c.lan, reference, drivers)
}

// With the URL from `ferryman app create --pooled`, no client sees an error in planned work, and
// each writes again while any one host is lost.
func TestPooledDrivers(t *testing.T) {
	harness.RequireDrivers(t)
	c := newDriverCluster(t, true)
	harness.StartHAProxy(t, c.ferryman("haproxy --poolers")+"\n")
	c.checkDriverSettings(t)
	clients := harness.StartPooledClients(t, c.create)
	switchOver := func() { c.ferryman("switchover --yes") }
	for _, work := range []struct {
		name string
		run  func()
	}{
		{"switchover", switchOver}, {"another switchover", switchOver}, {"restart in place", func() { c.restartInPlace(t) }},
	} {
		c.awaitFailoverReady(t)
		t.Log(work.name)
		clients.ExpectNoError(t, work.run)
	}
	c.checkSpread(t, clients)
	for _, host := range driverHosts {
		t.Run("loss of "+host, func(t *testing.T) {
			c.awaitFailoverReady(t)
			c.isolate(t, host)
			defer c.lan.heal(t)
			// The limit allows for a failover on a busy machine, but not for TCP's own timeouts.
			harness.AwaitNewWrites(t, harness.Wait{Timeout: time.Minute, Interval: harness.Slow.Interval}, 20, clients.All()...)
		})
	}
	clients.CheckRows(t)
}

// isolate drops all packets of a host, as if it had lost its power.
func (c driverCluster) isolate(t *testing.T, host string) {
	others := slices.DeleteFunc(append([]string{clients, apiServer}, driverHosts...), func(other string) bool { return other == host })
	c.lan.cut(t, between(host, others...))
}

// checkSpread requires the clients of one URL to reach all poolers.
func (c driverCluster) checkSpread(t *testing.T, clients *harness.PooledClients) {
	const script = `import psycopg, sys
print(len({psycopg.connect(sys.argv[1]).execute("select inet_client_addr()").fetchone() for _ in range(40)}))`
	for _, driver := range []string{"psycopg", "django", "rails"} { // the last is for HAProxy
		out, err := exec.Command(os.Getenv("FERRYMAN_PYTHON"), "-c", script, clients.URL(driver)).CombinedOutput()
		if got := strings.TrimSpace(string(out)); err != nil || got != "3" {
			t.Errorf("the URL for %s has reached %s poolers (%v)", driver, got, err)
		}
	}
}

// settingsTable records in each row what its driver has set, and all values in effect. The
// positive values of extra_float_digits are equivalent.
const settingsTable = `create or replace function settings(own bool) returns jsonb return (
		select coalesce(jsonb_object_agg(name, case when name = 'extra_float_digits' then (setting::int > 0)::text else setting end), '{}')
		from pg_settings where not own or source in ('client', 'session'));
	create table kept (n int, client text, pooled bool default false,
		own jsonb default settings(true), effective jsonb default settings(false));
	alter database shop set extra_float_digits = 0`

// checkDriverSettings requires what a driver sets directly to hold through the pooler too.
func (c driverCluster) checkDriverSettings(t *testing.T) {
	names := []string{"psycopg", "sqlalchemy", "django", "rails", "jdbc", "asyncpg", "node-postgres", "pgx"}
	primary, plain := c.lan.address(harness.PrimaryHost(c.awaitFailoverReady(t)))+":7001", ""
	ask := func(sql string) string {
		out, err := exec.Command("psql", "-XqAt", plain, "-c", sql).CombinedOutput()
		if err != nil {
			t.Fatalf("%s: %v: %s", sql, err, out)
		}
		return strings.TrimSpace(string(out))
	}
	for _, way := range []struct{ name, flags, before string }{
		{"direct", "--proxy " + primary, settingsTable}, {"pooled", "--pooled", "alter table kept alter pooled set default true"},
	} {
		urls := map[string]string{}
		for _, name := range names {
			urls[name] = c.create(way.flags + " --driver " + name)
		}
		plain = c.create("")
		ask(way.before)
		// A server connection keeps the settings that its role had at the login.
		ask("select pg_terminate_backend(pid, 60000) from pg_stat_activity where usename = user and pid <> pg_backend_pid()")
		t.Run("settings/"+way.name, func(t *testing.T) {
			var drivers []*harness.Application
			for name, url := range urls {
				drivers = append(drivers, harness.StartDriver(t, name, harness.WithPasswordOf(url, plain)))
			}
			harness.AwaitNewWrites(t, harness.Slow, 3, drivers...)
		})
	}
	t.Log(ask("select distinct client, own from kept where not pooled order by 1"))
	if lost := ask(`select distinct client, key, value, p.effective->key from (select distinct client, own from kept where not pooled) d
		join (select distinct client, effective from kept where pooled) p using (client), jsonb_each(own)
		where p.effective->key <> value`); lost != "" {
		t.Errorf("the pooler loses these settings (driver, name, direct value, pooled value):\n%s", lost)
	}
	ask("drop table kept")
}

// patroniConfiguration has the shortest timings that Patroni allows.
const patroniConfiguration = `scope: drivers
name: %[1]s
restapi: {listen: "%[2]s:8008", connect_address: "%[2]s:8008"}
etcd3: {hosts: [%[3]s]}
log: {level: ERROR}
bootstrap:
  dcs: {ttl: 20, loop_wait: 1, retry_timeout: 3, synchronous_mode: quorum, postgresql: {use_pg_rewind: true}}
  initdb: [data-checksums]
postgresql:
  listen: "%[2]s:7001"
  connect_address: "%[2]s:7001"
  data_dir: %[4]s/data
  pgpass: %[4]s/pgpass
  bin_dir: %[5]s
  authentication: {superuser: &login {username: postgres, password: %[6]s}, replication: *login, rewind: *login}
  parameters: {unix_socket_directories: '', log_min_messages: panic}
  pg_hba: [host all all samenet scram-sha-256, host replication all samenet scram-sha-256]
`

// patroniCluster is Patroni with etcd on the hosts of a lan. Its first primary is n1.
type patroniCluster struct {
	lan
	home      string
	dirs      map[string]string
	processes map[string]*exec.Cmd
}

func newPatroniCluster(t *testing.T) patroniCluster {
	l, home := newLAN(t), os.Getenv(harness.PatroniEnv)
	if home == "" {
		t.Skip("needs Patroni; scripts/lab/test installs it and runs this")
	}
	p := patroniCluster{l, home, map[string]string{}, map[string]*exec.Cmd{}}
	bin := filepath.Dir(realPostgreSQL(t).(sandbox.PostgresEngine).Program)
	var peers, stores []string
	for _, host := range driverHosts {
		peers, stores = append(peers, host+"=http://"+l.address(host)+":2380"), append(stores, l.address(host)+":2379")
	}
	for _, host := range driverHosts {
		p.dirs[host] = t.TempDir()
		at, file := l.address(host), filepath.Join(p.dirs[host], "patroni.yml")
		text := fmt.Appendf(nil, patroniConfiguration, host, at, strings.Join(stores, ", "), p.dirs[host], bin, sandbox.PostgresPassword)
		_, _, err := l.Add(host)
		if err := errors.Join(err, os.WriteFile(file, text, 0o600)); err != nil {
			t.Fatalf("cannot prepare %s: %v", host, err)
		}
		startProgram(t, "nsenter", "--net="+l.path(host), filepath.Join(home, "bin", "etcd"), "--name", host, "--log-level", "fatal",
			"--data-dir", filepath.Join(p.dirs[host], "etcd"), "--initial-cluster", strings.Join(peers, ","),
			"--listen-peer-urls", "http://"+at+":2380", "--initial-advertise-peer-urls", "http://"+at+":2380",
			"--listen-client-urls", "http://"+at+":2379", "--advertise-client-urls", "http://"+at+":2379")
	}
	// Killing the first process of a PID namespace kills PostgreSQL as well.
	for _, host := range driverHosts {
		cmd := exec.CommandContext(t.Context(), "nsenter", "--net="+l.path(host), "unshare", "--pid", "--mount-proc", "--kill-child",
			filepath.Join(home, "bin", "patroni"), filepath.Join(p.dirs[host], "patroni.yml"))
		if err := cmd.Start(); err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { _ = cmd.Wait() }) // killed with the test
		p.processes[host] = cmd
		harness.Slow.Until(t, "n1 is the primary", func() error { return p.passes("n1", "/primary") })
	}
	return p
}

func (p patroniCluster) passes(host, path string) error {
	resp, err := (&http.Client{Timeout: time.Second}).Get("http://" + p.address(host) + ":8008" + path)
	if err == nil && resp.Body.Close() == nil && resp.StatusCode != http.StatusOK {
		err = fmt.Errorf("%s on %s: %s", path, host, resp.Status)
	}
	return err
}

func (p patroniCluster) url(address string) string {
	return "postgresql://postgres:" + sandbox.PostgresPassword + "@" + address + "/postgres"
}

func (p patroniCluster) settle(t *testing.T) {
	harness.Slow.Until(t, "both replicas are in the quorum", func() (err error) {
		for _, host := range driverHosts {
			err = errors.Join(err, p.passes(host, "/read-only-quorum"))
		}
		return err
	})
}

func (p patroniCluster) awaitPrimary(t *testing.T, accept func(host string) bool) (primary string) {
	harness.Slow.Until(t, "the expected primary", func() error {
		for _, primary = range driverHosts {
			if accept(primary) && p.passes(primary, "/primary") == nil {
				return nil
			}
		}
		return errors.New("no such host passes /primary")
	})
	return primary
}

func (p patroniCluster) control(t *testing.T, args ...string) {
	if err := run(filepath.Join(p.home, "bin", "patronictl"), append([]string{"-c", filepath.Join(p.dirs["n1"], "patroni.yml")}, args...)...); err != nil {
		t.Fatal(err)
	}
}

// For comparison, Patroni goes through the same faults behind the same HAProxy configuration.
func TestPatroniBehindHAProxy(t *testing.T) {
	p := newPatroniCluster(t)
	startExampleHAProxy(t, p.lan, "postgresql/haproxy.cfg", "7001")
	proxied := p.url("127.0.0.1:5000") + "?target_session_attrs=read-write&connect_timeout=2"
	createDriversTable(t, proxied)
	primary := ""
	driverFaults{lan: p.lan, settle: p.settle,
		awaitPrimary: func(t *testing.T, accept func(string) bool) { primary = p.awaitPrimary(t, accept) },
		switchToN1:   func(t *testing.T) { p.control(t, "switchover", "--leader", primary, "--candidate", "n1", "--force") },
		killN1: func(t *testing.T) {
			if err := p.processes["n1"].Process.Signal(syscall.SIGKILL); err != nil {
				t.Fatal(err)
			}
		},
	}.measure(t, startPostgresReference(t, p.lan, proxied), []*harness.Application{harness.StartDriver(t, "pgx", proxied)})
}
