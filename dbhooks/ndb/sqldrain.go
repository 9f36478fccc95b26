package ndb

import (
	"context"
	"database/sql"
	"os"
	"strings"
	"time"

	"ferryman/dbhooks/ndb/internal/sqlrow"
	"ferryman/internal/wait"
	"ferryman/model"
)

const (
	// drainedFile makes the health checks fail. The guard, which serves them, is another process.
	drainedFile = "ferryman-drained"
	// balancerDelay is how long load balancers get to notice. By default HAProxy needs three failed
	// checks, two seconds apart.
	balancerDelay = 7 * time.Second
	// drainTimeout is how long clients then get to finish.
	drainTimeout = 5 * time.Second
	// drainLife is how long a drain outlasts its agent, without which nothing could end it.
	drainLife = 30 * time.Second
)

func (s *sqlNode) isDrained() bool { return isRenewed(s.path(drainedFile)) }

// isRenewed reports whether a file exists and has not expired.
func isRenewed(path string) bool {
	file, err := os.Stat(path)
	return err == nil && time.Since(file.ModTime()).Abs() < drainLife
}

// renewDrain keeps a drain from expiring. It does not revive one.
func (s *sqlNode) renewDrain() error {
	if !s.isDrained() {
		return nil
	}
	return os.Chtimes(s.path(drainedFile), time.Time{}, time.Now())
}

// drain takes the server out of load balancing, and waits briefly for its clients to leave.
func (s *sqlNode) drain(ctx context.Context) (result model.Result, err error) {
	// A schema change blocks the stop, so check first, or the server would stay drained meanwhile.
	if err := s.checkSchemaChanges(ctx); err != nil {
		return result, err
	}
	v, err := s.snapshot()
	if err != nil {
		return result, err
	}
	db, err := s.db()
	if err != nil {
		return result, err
	}
	if err := os.WriteFile(s.path(drainedFile), nil, 0o600); err != nil { // also renews an expired one
		return result, err
	}
	// Wait for the load balancers even if no client is connected, because connections may be short.
	// With only one SQL node, however, waiting would just lengthen the outage.
	if len(v.topology.OfRole(RoleSQL)) > 1 {
		wait.Sleep(ctx, balancerDelay)
	}
	limited, cancel := context.WithTimeout(ctx, drainTimeout)
	defer cancel()
	if feedsReplica(limited, db) {
		result.Notes = []string{"a replica reads this SQL node's binary log, which will lack the changes " +
			"made while mysqld is down; switch the replica to another SQL node"}
	}
	for {
		if client, _ := sqlrow.FindSession(limited, db, func(s sqlrow.Session) bool {
			return strings.Contains(s.Host, ":") && !s.ListsSessions() && !strings.HasPrefix(s.Command, "Binlog")
		}); client == nil {
			return result, ctx.Err() // the shutdown disconnects whoever remains
		}
		wait.Sleep(limited, 100*time.Millisecond)
	}
}

// feedsReplica reports whether the server is known to send the changes of NDB tables to a replica.
func feedsReplica(ctx context.Context, db *sql.DB) (feeds bool) {
	replica, _ := sqlrow.FindSession(ctx, db, func(s sqlrow.Session) bool { return strings.HasPrefix(s.Command, "Binlog Dump") })
	return replica != nil && db.QueryRowContext(ctx, "SELECT @@ndb_log_bin").Scan(&feeds) == nil && feeds
}
