//go:build lab

package lab

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/go-sql-driver/mysql"

	"ferryman/test/internal/harness"
)

// MySQL error numbers.
const (
	erLockWaitTimeout = 1205 // NDB also reports a transaction with a failed node in this way
	erTemporary       = 1297
)

// openSQL connects to an SQL node as the guide's application.
func openSQL(host string) *sql.DB {
	config := mysql.NewConfig()
	config.Net, config.Addr, config.DBName = "tcp", addressOf(host)+":3306", "shop"
	config.User, config.Passwd, config.Logger = "app", "another password", &mysql.NopLogger{}
	config.Timeout, config.InterpolateParams, config.TLSConfig = 2*time.Second, true, "preferred"
	connector, _ := mysql.NewConnector(config) // it fails only for invalid options
	return sql.OpenDB(connector)
}

func mysqlErrorNumber(err error) int {
	if e, ok := errors.AsType[*mysql.MySQLError](err); ok {
		return int(e.Number)
	}
	return 0
}

// isTemporary reports whether NDB asks the client to retry.
func isTemporary(err error) bool {
	return slices.Contains([]int{erLockWaitTimeout, erTemporary}, mysqlErrorNumber(err))
}

// throughLoadBalancer is the guide's way to connect: to any SQL node that passes its health check.
func throughLoadBalancer(hosts ...string) harness.Way {
	return harness.NewWay("a load balancer", func(ctx context.Context, attempt int) error {
		var failed error
		for i := range hosts {
			host := hosts[(attempt+i)%len(hosts)]
			if err := checkSQLHealth(host); err != nil {
				failed = errors.Join(failed, err)
				continue
			}
			db := openSQL(host)
			return errors.Join(db.PingContext(ctx), db.Close())
		}
		return failed
	})
}

// sqlLoad inserts a few rows per second, through each SQL node in turn.
type sqlLoad struct {
	hosts []string
	dbs   []*sql.DB
	// balanced makes the load skip an SQL node whose health check fails, as a load balancer does.
	balanced atomic.Bool

	mu        sync.Mutex
	committed []commit
	temporary int
	failures  map[string]int // other errors, by text
}

type commit struct {
	row int64
	at  time.Time
}

func startSQLLoad(t *testing.T, hosts ...string) *sqlLoad {
	t.Helper()
	l := &sqlLoad{hosts: hosts, failures: map[string]int{}}
	for _, h := range hosts {
		db := openSQL(h)
		t.Cleanup(func() { db.Close() })
		l.dbs = append(l.dbs, db)
	}
	l.armCanary(t)
	ctx, stop := context.WithCancel(context.Background())
	var writers sync.WaitGroup
	for i, db := range l.dbs {
		writers.Go(func() { l.write(ctx, hosts[i], db, int64(i+1)<<32) })
	}
	t.Cleanup(func() { stop(); writers.Wait() })
	l.awaitCommit(t)
	return l
}

// armCanary writes a row that NDB keeps only in memory. It survives the restart of any data node,
// but not the loss of a whole node group, which stops the cluster.
func (l *sqlLoad) armCanary(t *testing.T) {
	t.Helper()
	for _, statement := range []string{
		"CREATE TABLE IF NOT EXISTS canary (id INT PRIMARY KEY) ENGINE=NDB COMMENT='NDB_TABLE=NOLOGGING=1'",
		"REPLACE INTO canary VALUES (1)",
	} {
		harness.Slow.Until(t, statement, func() error {
			_, err := l.dbs[0].ExecContext(t.Context(), statement)
			return err
		})
	}
}

func (l *sqlLoad) write(ctx context.Context, host string, db *sql.DB, row int64) {
	for ticks := time.Tick(250 * time.Millisecond); ctx.Err() == nil; <-ticks {
		if l.balanced.Load() && checkSQLHealth(host) != nil {
			continue
		}
		row++
		request, cancel := context.WithTimeout(ctx, time.Minute)
		_, err := db.ExecContext(request, "INSERT INTO orders VALUES (?)", row)
		cancel()
		l.mu.Lock()
		switch {
		case err == nil:
			l.committed = append(l.committed, commit{row, time.Now()})
		case isTemporary(err):
			l.temporary++
		default:
			l.failures[err.Error()]++
		}
		l.mu.Unlock()
	}
}

// snapshot returns the commits so far, and the errors that were not temporary.
func (l *sqlLoad) snapshot() (committed []commit, failures map[string]int) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return slices.Clone(l.committed), maps.Clone(l.failures)
}

// forget stops expecting the given commits to be readable.
func (l *sqlLoad) forget(lost []commit) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.committed = slices.DeleteFunc(l.committed, func(c commit) bool { return slices.Contains(lost, c) })
}

// expectNoFailures fails the test if a client has seen an error that is not temporary.
func (l *sqlLoad) expectNoFailures(t *testing.T) {
	t.Helper()
	if _, failures := l.snapshot(); len(failures) > 0 {
		t.Errorf("clients saw errors that are not temporary: %v", failures)
	}
}

func (l *sqlLoad) awaitCommit(t *testing.T) {
	t.Helper()
	before, _ := l.snapshot()
	harness.Slow.Until(t, "a write commits", func() error {
		if now, failures := l.snapshot(); len(now) == len(before) {
			return fmt.Errorf("errors so far: %v", failures)
		}
		return nil
	})
}

func readRows(ctx context.Context, db *sql.DB, table string) (map[int64]bool, error) {
	rows, err := db.QueryContext(ctx, "SELECT id FROM "+table)
	if err != nil {
		return nil, err
	}
	defer rows.Close()
	found := map[int64]bool{}
	for rows.Next() {
		var id int64
		if err := rows.Scan(&id); err != nil {
			return nil, err
		}
		found[id] = true
	}
	return found, rows.Err()
}

// missing returns the committed rows that an SQL node cannot find, and whether the cluster has
// stopped since the canary was armed.
func (l *sqlLoad) missing(t *testing.T, host string) (lost []commit, stopped bool) {
	t.Helper()
	db := openSQL(host)
	defer db.Close()
	committed, _ := l.snapshot()
	harness.Slow.Until(t, "reading through "+host, func() error {
		canary, canaryErr := readRows(t.Context(), db, "canary")
		found, err := readRows(t.Context(), db, "orders")
		lost = slices.DeleteFunc(slices.Clone(committed), func(c commit) bool { return found[c.row] })
		stopped = len(canary) == 0
		return errors.Join(canaryErr, err)
	})
	return lost, stopped
}

// verify checks through each of the hosts that no node group has been down and that every committed
// row can be read. By default it uses the hosts that the load writes to.
func (l *sqlLoad) verify(t *testing.T, hosts ...string) {
	t.Helper()
	if len(hosts) == 0 {
		hosts = l.hosts
	}
	l.awaitCommit(t)
	for _, h := range hosts {
		lost, stopped := l.missing(t, h)
		if stopped {
			t.Errorf("the canary row is missing on %s, so the cluster has been down", h)
		}
		if len(lost) > 0 {
			t.Errorf("%d committed rows are missing on %s, the first from %s", len(lost), h, lost[0].at)
		}
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	var gap time.Duration
	for i := 1; i < len(l.committed); i++ {
		gap = max(gap, l.committed[i].at.Sub(l.committed[i-1].at))
	}
	t.Logf("%d rows read back; longest time without a commit %s; %d temporary errors; other errors: %v",
		len(l.committed), gap.Round(10*time.Millisecond), l.temporary, l.failures)
}
