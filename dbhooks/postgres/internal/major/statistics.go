package major

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"runtime"
	"slices"
	"sync"
	"time"

	"ferryman/dbhooks/postgres/internal/private"
	"ferryman/dbhooks/postgres/internal/report"
	"ferryman/dbhooks/postgres/internal/session"
)

const databasesQuery = `select json_agg(datname order by datname) from pg_database where datallowconn and datconnlimit <> -2`

// tablesQuery lists relations, largest first. It needs one of the following conditions.
const tablesQuery = `select coalesce(json_agg(oid::regclass order by pg_relation_size(oid) desc), '[]') from pg_class
	where relpersistence <> 't' and `

const (
	// A partitioned table includes its partitions. Autovacuum never analyzes such a table.
	allTables = `relkind in ('r', 'm', 'p') and not relispartition`
	// The users' tables and partitions that have rows.
	filledTables = `relkind in ('r', 'm') and oid >= 16384 and pg_relation_size(oid) > 0`
)

const undefinedTable = "42P01"

// coarseBudget limits the downtime that is spent on statistics, and coarseSessions the sessions.
const coarseBudget, coarseSessions = 5 * time.Second, 8

// analyzeCoarsely gathers statistics from the smallest possible samples, as far as coarseBudget
// allows.
func analyzeCoarsely(ctx context.Context, s *private.Server, major int) error {
	if major >= carriesStatisticsTo {
		return nil
	}
	bounded, cancel := context.WithTimeout(ctx, coarseBudget)
	defer cancel()
	var databases []string
	err := s.Query(bounded, session.FallbackDatabase, databasesQuery, &databases)
	for i := 0; i < len(databases) && err == nil; i++ {
		err = analyzeInParallel(bounded, s, databases[i])
	}
	if err != nil && ctx.Err() == nil { // clients are waiting, and the full statistics follow
		report.Note(ctx, "did not gather coarse statistics for all tables before admitting clients: %v", err)
	}
	return ctx.Err()
}

// analyzeInParallel gathers the coarse statistics of one database.
func analyzeInParallel(ctx context.Context, s *private.Server, database string) error {
	var tables []string
	if err := s.Query(ctx, database, tablesQuery+filledTables, &tables); err != nil {
		return err
	}
	_, err := analyzeTables(ctx, tables, min(runtime.NumCPU(), coarseSessions), func() (*session.Client, error) {
		return s.Connect(ctx, database)
	}, "set default_statistics_target = 1; set synchronous_commit = off")
	return err
}

// analyze gathers the statistics of all tables while the server is in service.
func (m *Manager) analyze(ctx context.Context) error {
	var databases []string
	if err := m.query(ctx, session.FallbackDatabase, databasesQuery, &databases); err != nil {
		return err
	}
	var failed []string
	for _, name := range databases {
		var tables, refused []string
		err := m.query(ctx, name, tablesQuery+allTables, &tables)
		if err == nil {
			// A synchronous replica may be missing, and statistics can be gathered again.
			refused, err = analyzeTables(ctx, tables, min(runtime.NumCPU(), servingSessions), func() (*session.Client, error) {
				return m.dialer.DialDatabase(ctx, m.dialer.LocalAddress(), name)
			}, "set synchronous_commit = local")
		}
		if err != nil && !session.HasCode(err, session.NoSuchDatabase) {
			return fmt.Errorf("database %s: %w", name, err)
		}
		failed = append(failed, refused...)
	}
	for _, note := range report.List("could not analyze some tables, which need a manual ANALYZE once the cause is "+
		"fixed (%s)", failed) {
		report.Note(ctx, "%s", note)
	}
	return nil
}

// servingSessions limits the connections that ANALYZE takes away from clients.
const servingSessions = 16

// analyzeTables analyzes tables in several sessions, each of which begins with the given settings.
// It returns the tables that the server refuses to analyze, as when an index expression fails.
func analyzeTables(
	ctx context.Context, tables []string, sessions int, connect func() (*session.Client, error), settings string,
) ([]string, error) {
	queue := make(chan string, len(tables))
	for _, table := range tables {
		queue <- table
	}
	close(queue)
	sessions = min(sessions, len(tables))
	refused, failed := make([][]string, sessions), make([]error, sessions)
	var workers sync.WaitGroup
	for i := range sessions {
		workers.Go(func() {
			c, err := connect()
			if err != nil && i > 0 { // the server may have no more connections, and one will do
				return
			} else if err == nil {
				defer c.Close()
				err = c.Query(ctx, settings, nil)
			}
			if err == nil {
				refused[i], err = analyzeQueue(ctx, c, queue)
			}
			failed[i] = err
		})
	}
	workers.Wait()
	return slices.Sorted(slices.Values(slices.Concat(refused...))), cmp.Or(failed...)
}

func analyzeQueue(ctx context.Context, c *session.Client, tables <-chan string) (refused []string, err error) {
	for table := range tables {
		err := c.Query(ctx, "analyze "+table, nil)
		switch cause := session.ServerError(err); {
		case err == nil, session.HasCode(err, undefinedTable):
		case cause != nil && cause.Severity == "ERROR" && !c.Conn.IsClosed():
			refused = append(refused, fmt.Sprintf("%s in database %s: %s", table, c.Database, cause.Message))
		default:
			return nil, errors.Join(err, ctx.Err())
		}
	}
	return refused, nil
}
