package harness

import (
	"bytes"
	"cmp"
	"os/exec"
	"regexp"
	"slices"
	"strconv"
	"syscall"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
)

// PooledClients are eight drivers, Miniflux and pgbench, each with the URL that
// `ferryman app create --pooled` prints for it. Their stage needs "postgresql drivers miniflux".
type PooledClients struct {
	urls              map[string]string
	drivers, miniflux []*Application
}

var appPassword = regexp.MustCompile(`[A-Z2-7]{26}`)

// WithPasswordOf returns a URL of `ferryman app create` with the password of a later one.
func WithPasswordOf(url, later string) string {
	return appPassword.ReplaceAllString(url, appPassword.FindString(later))
}

// StartPooledClients starts clients that write until the test ends. create returns what
// `ferryman app create NAME --new-password` prints with more flags. Some of those URLs need the
// HAProxy of `ferryman haproxy --poolers`.
func StartPooledClients(t *testing.T, create func(flags string) string) *PooledClients {
	t.Helper()
	RequireDrivers(t)
	names := []string{"psycopg", "sqlalchemy", "django", "rails", "jdbc", "asyncpg", "node-postgres", "pgx"}
	urls := map[string]string{}
	for _, name := range append(names, "lib/pq", "libpq") {
		urls[name] = create("--pooled --driver " + name)
	}
	c := &PooledClients{urls: urls}
	Slow.Until(t, "the pooler admits the role", func() error { return exec.Command("psql", "-Xqc", KeptTable, c.URL("libpq")).Run() })
	if out, err := exec.Command("pgbench", "-iq", c.URL("libpq")).CombinedOutput(); err != nil {
		t.Fatalf("pgbench: %v: %s", err, out)
	}
	for _, name := range names {
		c.drivers = append(c.drivers, StartDriver(t, name, c.URL(name)))
	}
	c.miniflux = startMiniflux(t, c.URL("lib/pq"))
	return c
}

// URL returns a driver's URL.
func (c *PooledClients) URL(driver string) string {
	return WithPasswordOf(c.urls[driver], c.urls["libpq"])
}

// All returns the clients other than pgbench.
func (c *PooledClients) All() []*Application { return slices.Concat(c.drivers, c.miniflux) }

// ExpectNoError is like During, and fails the test if a client sees an error.
func (c *PooledClients) ExpectNoError(t *testing.T, work func()) {
	t.Helper()
	if errors := c.During(t, work); errors > 0 {
		t.Errorf("the drivers, Miniflux and pgbench saw %d errors", errors)
	}
}

// During runs work, waits for later writes of each client, and looks for all acknowledged rows. It
// logs what each client has seen, and returns the number of errors.
func (c *PooledClients) During(t *testing.T, work func()) (errors int) {
	t.Helper()
	all := c.All()
	stop := c.startPgbench(t)
	AwaitNewWrites(t, Fast, 10, all...)
	for _, a := range all {
		a.Reset()
	}
	began := time.Now()
	work()
	AwaitNewWrites(t, Fast, 10, all...)
	for _, a := range all {
		writes, stall, messages := a.Since(began)
		_, failed := a.Totals()
		errors += failed
		t.Logf("%-14s %4d writes, longest stall %5.2f s, %d errors %.400s", a.Name, writes, stall.Seconds(), failed, messages)
	}
	errors += stop()
	c.CheckRows(t)
	return errors
}

// CheckRows looks for all rows that were acknowledged to the clients other than pgbench.
func (c *PooledClients) CheckRows(t *testing.T) {
	t.Helper()
	CheckRows(t, c.URL("pgx"), "kept", c.drivers...)
	CheckRows(t, c.URL("pgx"), minifluxRows, c.miniflux...)
}

var (
	pgbenchAborted   = regexp.MustCompile(`client \d+ (?:script \d+ )?aborted in command (\d+)`)
	pgbenchProcessed = regexp.MustCompile(`actually processed: (\d+)`)
)

// startPgbench runs the built-in transaction with prepared statements. stop checks pgbench's rows,
// and returns the number of its clients that have given up, which each does at its first error.
func (c *PooledClients) startPgbench(t *testing.T) (stop func() (errors int)) {
	t.Helper()
	history := func() (rows int, balanced bool) {
		conn, err := pgx.Connect(t.Context(), c.URL("pgx"))
		if err == nil {
			defer conn.Close(t.Context())
			err = conn.QueryRow(t.Context(), `select count(*), coalesce(sum(delta), 0) = (select sum(bbalance) from pgbench_branches)
				from pgbench_history`).Scan(&rows, &balanced)
		}
		if err != nil {
			t.Fatal(err)
		}
		return rows, balanced
	}
	before, _ := history()
	var out bytes.Buffer
	cmd := exec.CommandContext(t.Context(), "pgbench", "-n", "-Mprepared", "-c4", "-R20", "-T3600", c.URL("libpq"))
	cmd.Stdout, cmd.Stderr = &out, &out
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	return func() (errors int) {
		t.Helper()
		_ = cmd.Process.Signal(syscall.SIGALRM) // ends the run as -T does; it may have exited
		err := cmd.Wait()
		aborted, processed := pgbenchAborted.FindAllSubmatch(out.Bytes(), -1), 0
		if m := pgbenchProcessed.FindSubmatch(out.Bytes()); m != nil {
			processed, _ = strconv.Atoi(string(m[1]))
		}
		if after, balanced := history(); processed == 0 || after-before != processed || !balanced {
			t.Errorf("pgbench has added %d rows; its sums agree: %t\n%s", after-before, balanced, &out)
		}
		for _, m := range aborted {
			if string(m[1]) != "4" { // BEGIN, after four variables
				t.Errorf("a transaction of pgbench was interrupted: %s", m[0])
			}
		}
		if err != nil {
			t.Logf("pgbench: %v: %s", err, &out)
			errors = cmp.Or(len(aborted), 1)
		}
		t.Logf("%-14s %4d writes, %d errors", "pgbench", processed, errors)
		return errors
	}
}
