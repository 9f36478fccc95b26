//go:build bench

package bench

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgconn"

	"ferryman/apiserver"
	"ferryman/dbhooks/postgres"
	"ferryman/demo/sandbox"
	"ferryman/internal/host/port"
	"ferryman/model"
	"ferryman/test/internal/harness"
)

// postgresWriter writes to PostgreSQL. The server's configuration decides what a commit guarantees.
func postgresWriter(b *testing.B, addr string) writeFunc {
	host, port, err := net.SplitHostPort(addr)
	if err != nil {
		b.Fatal(err)
	}
	var conn *pgconn.PgConn
	hangUp := func() {
		if conn != nil {
			ctx, cancel := context.WithTimeout(context.Background(), time.Second)
			defer cancel()
			_ = conn.Close(ctx)
		}
		conn = nil
	}
	return func(ctx context.Context, key string) (err error) { // the last connection ends with the server
		ctx, cancel := context.WithTimeout(ctx, time.Second)
		defer cancel()
		if conn == nil {
			conn, err = pgconn.Connect(ctx, fmt.Sprintf("host=%s port=%s user=postgres password=%s dbname=postgres sslmode=disable", host, port, sandbox.PostgresPassword))
			if err != nil {
				return err
			}
		}
		_, err = conn.Exec(ctx, fmt.Sprintf("insert into ferryman_demo values ('%s', '%[1]s')", key)).ReadAll()
		var said *pgconn.PgError
		switch {
		case errors.As(err, &said) && said.Code == "42P01": // there is no such table yet
			_, _ = conn.Exec(ctx, "create table if not exists ferryman_demo (k text primary key, v text)").ReadAll()
		case err != nil && conn.IsClosed():
			hangUp()
		}
		return err
	}
}

// baselineCluster is three PostgreSQL servers that Ferryman does not manage. It uses the same
// servers, writers and count of lost writes as Ferryman's benchmarks.
type baselineCluster struct {
	b       *testing.B
	dir     string
	nodes   []*baselineHost
	writers *writers
	deeds   impacts
}

// baselineHost is one of the three hosts. Its processes run in its own directory.
type baselineHost struct {
	name, dir string
	addr      string         // the address of PostgreSQL
	pids      map[string]int // process IDs, by program
	b         *testing.B
}

func newBaselineCluster(b *testing.B) *baselineCluster {
	b.Helper()
	if _, err := sandbox.NewPostgresEngine(); err != nil {
		b.Skip(err)
	}
	w := &baselineCluster{b: b, dir: b.TempDir()}
	for i := range 3 {
		n := &baselineHost{name: fmt.Sprintf("r%d", i+1), addr: port.Free(), pids: map[string]int{}, b: b}
		n.dir = filepath.Join(w.dir, n.name)
		if err := os.Mkdir(n.dir, 0o700); err != nil {
			b.Fatal(err)
		}
		b.Cleanup(n.powerOff)
		w.nodes = append(w.nodes, n)
	}
	return w
}

// powerOff kills all processes of the host at once.
func (n *baselineHost) powerOff() {
	hosts := &apiserver.Process{Base: filepath.Dir(n.dir), Log: slog.New(slog.DiscardHandler)}
	ctx, cancel := context.WithTimeout(context.Background(), sandbox.Timeout)
	defer cancel()
	if err := hosts.Kill(ctx, n.name); err != nil {
		n.b.Error(err)
	}
}

// run starts a program on the host. powerOff kills it.
func (n *baselineHost) run(program string, args ...string) {
	n.b.Helper()
	log, err := os.OpenFile(filepath.Join(n.dir, filepath.Base(program)+".log"), os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o600)
	if err != nil {
		n.b.Fatal(err)
	}
	defer log.Close()
	cmd := exec.Command(program, args...)
	cmd.Dir, cmd.Stdout, cmd.Stderr = n.dir, log, log
	if err := cmd.Start(); err != nil {
		n.b.Fatal(err)
	}
	n.pids[filepath.Base(program)] = cmd.Process.Pid
	go func() { _ = cmd.Wait() }() // powerOff waits for all of them
}

func (n *baselineHost) data() string { return filepath.Join(n.dir, "data") }

// postmaster returns the PID of the postmaster.
func (n *baselineHost) postmaster() int {
	n.b.Helper()
	raw, err := os.ReadFile(filepath.Join(n.data(), "postmaster.pid"))
	first, _, _ := strings.Cut(string(raw), "\n")
	pid, bad := strconv.Atoi(strings.TrimSpace(first))
	if err := errors.Join(err, bad); err != nil || pid <= 1 {
		n.b.Fatalf("the server of %s has pid %d: %v", n.name, pid, err)
	}
	return pid
}

func (n *baselineHost) killPostmaster() {
	n.b.Helper()
	if err := syscall.Kill(n.postmaster(), syscall.SIGKILL); err != nil {
		n.b.Fatal(err)
	}
}

// ask runs a query on the host's server.
func (n *baselineHost) ask(ctx context.Context, sql string) (string, error) {
	host, port, _ := net.SplitHostPort(n.addr)
	ctx, cancel := context.WithTimeout(ctx, 5*time.Second)
	defer cancel()
	conn, err := pgconn.Connect(ctx, fmt.Sprintf("host=%s port=%s user=postgres password=%s dbname=postgres sslmode=disable", host, port, sandbox.PostgresPassword))
	if err != nil {
		return "", err
	}
	defer conn.Close(ctx)
	results, err := conn.Exec(ctx, sql).ReadAll()
	if err != nil || len(results) == 0 || len(results[len(results)-1].Rows) == 0 {
		return "", err
	}
	return string(results[len(results)-1].Rows[0][0]), nil
}

// until calls f until it returns nil.
func (w *baselineCluster) until(f func() error) {
	w.b.Helper()
	var err error
	for end := time.Now().Add(2 * sandbox.Timeout); time.Now().Before(end); time.Sleep(20 * time.Millisecond) {
		if err = f(); err == nil {
			return
		}
	}
	w.b.Fatalf("%v; the last write: %v", err, w.writers.failures())
}

// failures returns the result of the last write to each address.
func (s *writers) failures() map[string]error {
	if s == nil {
		return nil
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	out := map[string]error{}
	maps.Copy(out, s.last)
	return out
}

// write begins to write to all servers.
func (w *baselineCluster) write() {
	var addrs []string
	for _, n := range w.nodes {
		addrs = append(addrs, n.addr)
	}
	w.writers = startWriters(w.b, "acknowledged", addrs, func(addr string) writeFunc { return postgresWriter(w.b, addr) })
	w.until(func() error {
		if !w.writers.since(time.Time{}) {
			return errors.New("no write is acknowledged")
		}
		return nil
	})
}

// round injects a fault, waits for a later write, repairs the fault, and reads back the
// acknowledged writes. ready must return the primary once all three servers are up.
func (w *baselineCluster) round(ready func() *baselineHost, inject func(primary *baselineHost), repair func(lost *baselineHost)) {
	w.b.Helper()
	primary := ready()
	w.writers.take()
	time.Sleep(200 * time.Millisecond) // collect writes before the event
	inject(primary)
	injected := time.Now()
	w.until(func() error {
		if !w.writers.since(injected) {
			return errors.New("no write is acknowledged again")
		}
		return nil
	})
	if repair != nil {
		repair(primary)
	}
	now := ready()
	time.Sleep(50 * time.Millisecond)
	d, err := harness.MeasureImpact(w.writers.take(), func(keys []string) (map[string]string, error) {
		return postgres.Read(w.b.Context(), now.addr, "", sandbox.PostgresPassword, keys)
	})
	if err != nil {
		w.b.Fatal(err)
	}
	w.deeds = append(w.deeds, d)
	if os.Getenv("FERRYMAN_BENCH_TRACE") != "" {
		w.b.Logf("%s after %s: %s", now.name, primary.name, d)
	}
}

// event is a fault or operation that is measured for every contender.
type event struct {
	name   string
	inject func(primary *baselineHost)
	repair func(lost *baselineHost)
}

// measureEvents measures events, one after the other.
func (w *baselineCluster) measureEvents(ready func() *baselineHost, events ...event) {
	whole := w.b
	for _, e := range events {
		ok := whole.Run(e.name, func(b *testing.B) {
			w.b = b
			defer func() { w.b = whole }()
			for b.Loop() {
				w.round(ready, e.inject, e.repair)
			}
			w.deeds.report(b, "acknowledged")
			w.deeds = nil
		})
		if !ok {
			whole.FailNow()
		}
	}
}

// BenchmarkIdlePostgres is BenchmarkIdle beside PostgreSQL.
func BenchmarkIdlePostgres(b *testing.B) {
	eng, err := sandbox.NewPostgresEngine()
	if err != nil {
		b.Skip(err)
	}
	idleAgents(b, startCluster(b, eng, harness.AutomaticFailover(model.DefaultLeaseTTL.Std())))
}

// BenchmarkDatabasesRestarted measures a rolling restart of all databases in the order of an
// upgrade: the replicas, a switchover, and the old primary.
func BenchmarkDatabasesRestarted(b *testing.B) {
	eachEngine(b, func(b *testing.B, try func() *failoverCluster) {
		fc := try()
		var times harness.Series
		for b.Loop() {
			before := fc.ready()
			fc.round(before, func() time.Time {
				began := time.Now()
				fc.Doc.Database.RestartGeneration++
				fc.publishNext()
				fc.ready()
				times = append(times, time.Since(began))
				return time.Now()
			}, nil)
		}
		times.Report(b, "restart")
		fc.reportImpacts()
	})
}
