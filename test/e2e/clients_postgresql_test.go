//go:build e2e

package e2e

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgconn"

	"ferryman/demo/sandbox"
	"ferryman/internal/host/port"
	"ferryman/model"
	"ferryman/test/internal/harness"
)

// ownAddresses gives each host its own loopback address, so that all can use the same ports.
type ownAddresses struct{}

func (ownAddresses) of(name string) string {
	pid := os.Getpid()
	return fmt.Sprintf("127.%d.%d.%d", 128+name[len(name)-1]%64, pid>>8&255, pid&255)
}

func (o ownAddresses) Add(name string) (agent, database string, err error) {
	return o.of(name) + ":7440", o.of(name) + ":5432", nil
}

func (o ownAddresses) Enter(name string) []string {
	return []string{"env", "FERRYMAN_DATABASE_HEALTH_LISTEN=" + o.of(name) + ":8008"}
}

// example copies a file from configs/postgresql, substitutes the test's hosts and the given pairs
// of strings, and returns the path of the copy.
func (o ownAddresses) example(t *testing.T, name string, replace ...string) string {
	t.Helper()
	raw, err := os.ReadFile(filepath.Join("..", "..", "configs", "postgresql", name))
	if err != nil {
		t.Fatal(err)
	}
	text := regexp.MustCompile(`n[123]\.example\.com`).ReplaceAllStringFunc(string(raw), func(host string) string { return o.of(host[:2]) })
	for i := 0; i < len(replace); i += 2 {
		if !strings.Contains(text, replace[i]) {
			t.Fatalf("%s has no %q", name, replace[i])
		}
		text = strings.ReplaceAll(text, replace[i], replace[i+1])
	}
	path := filepath.Join(t.TempDir(), name)
	if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	return path
}

// startProgram runs a program until the test ends.
func startProgram(t *testing.T, program string, args ...string) {
	t.Helper()
	cmd := exec.Command(program, args...)
	cmd.Stdout, cmd.Stderr = os.Stderr, os.Stderr
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		_ = cmd.Process.Kill()
		_ = cmd.Wait()
	})
}

// psql runs a query through a service that the given pg_service.conf defines.
func psql(ctx context.Context, services, service, query string) (string, error) {
	cmd := exec.CommandContext(ctx, "psql", "-XAtq", "service="+service, "-c", query)
	cmd.Env = append(os.Environ(), "PGSERVICEFILE="+services, "PGUSER=postgres", "PGPASSWORD="+sandbox.PostgresPassword)
	out, err := cmd.CombinedOutput()
	if err != nil {
		return "", fmt.Errorf("%w: %s", err, strings.TrimSpace(string(out)))
	}
	return strings.TrimSpace(string(out)), nil
}

// Clients that use the shipped example configurations reach the primary, also after a switchover.
// Every node serves the Patroni-compatible REST API.
func TestPostgreSQLClientsFindThePrimary(t *testing.T) {
	if os.Getuid() == 0 {
		t.Skip("PostgreSQL does not run as root: go test -exec scripts/lab/as-nobody; scripts/lab/test runs this")
	}
	for _, program := range []string{"haproxy", "pgbouncer", "psql"} {
		if _, err := exec.LookPath(program); err != nil {
			t.Skipf("%v; scripts/lab/test installs it and runs this", err)
		}
	}
	eng, err := sandbox.NewPostgresEngine()
	if err != nil {
		t.Skip(err)
	}
	hosts := ownAddresses{}
	c := newCluster(t, eng, "")
	c.failover = harness.AutomaticFailover(model.DefaultLeaseTTL.Std())
	c.Cluster.Address, c.Cluster.Network = port.Free(), hosts
	for _, name := range []string{"n1", "n2", "n3"} {
		if err := c.Cluster.Processes().Create(t.Context(), name); err != nil {
			t.Fatal(err)
		}
	}
	c.bootstrap(t)
	c.visitor.Add(harness.Postgres(sandbox.PostgresPassword).LoadBalancer(healthPort))
	own := hosts.of("n0") // for HAProxy and PgBouncer
	services := hosts.example(t, "pg_service.conf")
	proxy := hosts.example(t, "haproxy.cfg", "127.0.0.1:", own+":")
	users := filepath.Join(t.TempDir(), "userlist.txt")
	if err := os.WriteFile(users, fmt.Appendf(nil, "%q %q\n", "postgres", sandbox.PostgresPassword), 0o600); err != nil {
		t.Fatal(err)
	}
	pooler := hosts.example(t, "pgbouncer.ini", "127.0.0.1", own, "\nserver_tls", "\n;server_tls",
		"/etc/pgbouncer/userlist.txt", users, "[pgbouncer]", "[pgbouncer]\nunix_socket_dir =")
	if _, err := psql(t.Context(), withDefaultDatabase(t, services), "orders", "create database orders"); err != nil {
		t.Fatal(err)
	}
	if _, err := psql(t.Context(), services, "orders", "create table kept (n int)"); err != nil {
		t.Fatal(err)
	}
	startProgram(t, "haproxy", "-db", "-f", proxy)
	startProgram(t, "pgbouncer", pooler)

	ctx, cancel := context.WithCancel(context.WithoutCancel(t.Context()))
	var writing sync.WaitGroup
	t.Cleanup(func() { cancel(); writing.Wait() })
	var all []*harness.Application
	add := func(a *harness.Application, put func(context.Context) error) {
		all = append(all, a)
		writing.Go(func() { a.Write(ctx, put) })
	}
	login := " user=postgres dbname=orders password=" + sandbox.PostgresPassword + " sslmode=disable"
	add(harness.PostgresApplication("HAProxy", "host="+own+" port=5000"+login))
	add(harness.PostgresApplication("PgBouncer", "host="+own+" port=6432"+login))
	add(harness.PostgresApplication("pgx", fmt.Sprintf("host=%s,%s,%s port=5432 target_session_attrs=read-write connect_timeout=2%s", hosts.of("n1"), hosts.of("n2"), hosts.of("n3"), login)))
	add(&harness.Application{Name: "libpq", Errors: map[string]int{}}, func(context.Context) error {
		// Each write starts psql and opens up to three connections, which is slow on a busy host.
		ctx, cancel := context.WithTimeout(ctx, 10*time.Second)
		defer cancel()
		_, err := psql(ctx, services, "orders", "insert into kept values (1)")
		return err
	})
	harness.AwaitWrites(t, "the first write", time.Now(), all)
	for _, reads := range []struct{ name, conninfo string }{{"HAProxy", "host=" + own + " port=5001" + login}, {"PgBouncer", "host=" + own + " port=6432" + strings.Replace(login, "orders", "orders_read", 1)}} {
		harness.Fast.Until(t, "reads through "+reads.name+" come from a replica", func() error { return checkIsReplica(t.Context(), reads.conninfo) })
	}
	if out, err := psql(t.Context(), services, "orders-read", "select pg_is_in_recovery()"); out != "t" || err != nil {
		t.Errorf("the service orders-read: got %q, %v; want a replica", out, err)
	}

	for range 2 {
		before := c.settle(t)
		c.checkPatroniAPI(t, hosts, before)
		for _, a := range all {
			a.Reset()
		}
		began := time.Now()
		if err := c.Cluster.Request(t.Context(), model.Request{Kind: model.RequestSwitchover, Node: harness.Replicas(before)[0], By: "a test"}); err != nil {
			t.Fatal(err)
		}
		c.await(t, "another primary", func(r model.Report) error {
			if r.State.Primary.Epoch == before.State.Primary.Epoch || r.State.Primary.History == "" {
				return errors.New("the primary has not changed")
			}
			return nil
		})
		harness.AwaitWrites(t, "a switchover", began, all)
	}
	c.checkPatroniAPI(t, hosts, c.settle(t))
}

// withDefaultDatabase returns a copy of a service file that connects to the database postgres.
func withDefaultDatabase(t *testing.T, services string) string {
	t.Helper()
	raw, err := os.ReadFile(services)
	if err != nil {
		t.Fatal(err)
	}
	path := services + ".first"
	if err := os.WriteFile(path, []byte(strings.ReplaceAll(string(raw), "dbname=orders", "dbname=postgres")), 0o600); err != nil {
		t.Fatal(err)
	}
	return path
}

func checkIsReplica(ctx context.Context, conninfo string) error {
	ctx, cancel := context.WithTimeout(ctx, 2*time.Second)
	defer cancel()
	conn, err := pgconn.Connect(ctx, conninfo)
	if err != nil {
		return err
	}
	defer conn.Close(ctx)
	results, err := conn.Exec(ctx, "select pg_is_in_recovery()").ReadAll()
	if err == nil && string(results[0].Rows[0][0]) != "t" {
		err = errors.New("connected to the primary")
	}
	return err
}

// checkPatroniAPI compares each node's Patroni-compatible API with the cluster's report.
func (c *localCluster) checkPatroniAPI(t *testing.T, hosts ownAddresses, r model.Report) {
	t.Helper()
	ask := func(host, path string, into any) (int, error) {
		resp, err := http.Get("http://" + net.JoinHostPort(hosts.of(host), "8008") + path)
		if err != nil {
			return 0, err
		}
		defer resp.Body.Close()
		raw, err := io.ReadAll(resp.Body)
		if err == nil && into != nil {
			err = json.Unmarshal(raw, into)
		}
		return resp.StatusCode, err
	}
	primary := harness.PrimaryHost(r)
	for _, host := range harness.Names(r) {
		role, path := "replica", "/replica?replication_state=streaming&lag=16MB"
		if host == primary {
			role, path = "primary", "/primary"
		}
		harness.Fast.Until(t, host+" serves the Patroni API", func() error {
			var own struct {
				Role, State string
				Timeline    int
				Patroni     struct{ Scope, Name string }
			}
			var cluster struct {
				Members []struct {
					Name, Role, State string
					Timeline          int
					Lag               any
				}
			}
			var history [][]any
			code, err := ask(host, path, &own)
			if err != nil || code != 200 || own.Role != role || own.State != "running" || own.Patroni.Name != host || own.Patroni.Scope != model.ClusterName(r.State.Cluster) {
				return fmt.Errorf("%s: got %d %+v, %w", path, code, own, err)
			}
			if code, err := ask(host, "/cluster", &cluster); err != nil || code != 200 || len(cluster.Members) != 3 {
				return fmt.Errorf("/cluster: got %d %+v, %w", code, cluster, err)
			}
			for _, m := range cluster.Members {
				is, state := "quorum_standby", "streaming" // commits wait for either replica
				if m.Name == primary {
					is, state = "leader", "running"
				}
				if m.Role != is || m.State != state || m.Timeline != own.Timeline || (m.Lag == nil) != (m.Name == primary) {
					return fmt.Errorf("/cluster reports for %s: %+v; want %s, %s, timeline %d", m.Name, m, is, state, own.Timeline)
				}
			}
			if code, err := ask(host, "/history", &history); err != nil || code != 200 || len(history) != own.Timeline-1 {
				return fmt.Errorf("/history: got %d %v, %w; want the timelines before %d", code, history, err, own.Timeline)
			}
			if code, err := ask(host, "/liveness", nil); err != nil || code != 200 {
				return fmt.Errorf("/liveness: got %d, %w", code, err)
			}
			return nil
		})
	}
}
