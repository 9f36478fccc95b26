package sqlnode

import (
	"context"
	"database/sql"
	"fmt"
	"time"

	"ferryman/dbhooks/ndb/internal/binaries"
	"ferryman/dbhooks/ndb/internal/local"
	"ferryman/dbhooks/ndb/internal/product"
	"ferryman/dbhooks/ndb/internal/sqlrow"
	"ferryman/dbhooks/ndb/internal/workdir"
)

// If a data node fails during REORGANIZE PARTITION, NDB reports success without having moved that
// node's share of the rows. A scan still finds them, but a lookup by key does not. Nothing can stop
// the statement in time, so the table is copied afterwards. RonDB rolls the statement back instead.

// dataNodesUpFor returns how many data nodes are started, and have been running for at least d.
func dataNodesUpFor(ctx context.Context, db *sql.DB, d time.Duration) (n int, err error) {
	err = db.QueryRowContext(ctx, "SELECT COUNT(*) FROM ndbinfo.nodes WHERE CAST(status AS BINARY) = 'STARTED' AND uptime >= ?",
		int64(d.Seconds())).Scan(&n)
	return n, err
}

// closeAttempt removes the record of a statement that has succeeded, unless a data node has failed
// since it began.
func (s *Reorganizer) closeAttempt(ctx context.Context, db *sql.DB, a Attempt) error {
	if a.DataNodes > 0 && !s.Product.RonDB {
		survivors, err := dataNodesUpFor(ctx, db, time.Since(a.Began))
		if err != nil {
			return fmt.Errorf("cannot tell whether a data node has failed during the reorganization: %w", err)
		}
		if survivors < a.DataNodes {
			a.Misplaced, a.Failure = true, fmt.Sprintf("a data node has failed since the reorganization of table %s began, "+
				"so lookups by key can miss its rows until it is rebuilt", a.Table)
			return s.WriteRecord(AttemptFile, a)
		}
	}
	return workdir.RemoveIfExists(s.Path(AttemptFile))
}

// repairLastAttempt rebuilds the table of the last attempt if it may have misplaced rows.
func (s *Reorganizer) repairLastAttempt(ctx context.Context, db *sql.DB) (notes []string, _ error) {
	var last Attempt
	if s.ReadRecord(AttemptFile, &last) != nil || last.TableID == 0 {
		return nil, nil // CheckLastAttempt reports a damaged record
	}
	if err := s.reviewAttempt(ctx, db, last); err != nil {
		return nil, local.Blocked(err.Error())
	}
	if last = (Attempt{}); s.ReadRecord(AttemptFile, &last) != nil || !last.Misplaced {
		return nil, nil
	}
	if err := s.checkRebuild(ctx, db, last); err != nil {
		return nil, err
	}
	err := s.alter(ctx, db, last.Table, "is rebuilding table "+last.Table.String(), func(conn *sql.Conn) error {
		_, err := conn.ExecContext(ctx, "ALTER TABLE "+last.Table.String()+" ENGINE=NDB, ALGORITHM=COPY")
		if err == nil {
			return workdir.RemoveIfExists(s.Path(AttemptFile))
		}
		// A failed copy leaves the table as it was.
		failure, number := fmt.Errorf("%s, and that has failed: %w", last.Failure, err), sqlrow.ErrorNumber(err)
		if warnings, _ := sqlrow.Query(ctx, conn, "SHOW WARNINGS"); number == 0 || number == erTemporary || wasTurnedAway(number, warnings) {
			return local.Blocked(failure.Error())
		}
		return fmt.Errorf("%w; fix the cause, such as writes to the table through another SQL node, or duplicate keys", failure)
	})
	if err != nil {
		return nil, err
	}
	return []string{fmt.Sprintf("table %s was rebuilt, because a data node had failed during its reorganization; "+
		"lookups by key may have missed rows since %s", last.Table, last.Began.UTC().Format(time.DateTime+" MST"))}, nil
}

// checkRebuild returns why the table of a must not be copied without an operator.
func (s *Reorganizer) checkRebuild(ctx context.Context, db *sql.DB, a Attempt) error {
	var version string
	if err := db.QueryRowContext(ctx, "SELECT @@version").Scan(&version); err != nil {
		return local.Blocked(err.Error())
	}
	// Without Watched, the node may have failed after the statement. Before 8.0.27, a copy silently
	// loses the writes of other SQL nodes.
	if !a.Watched || product.CompareVersions(binaries.ServerVersion.FindString(version), "8.0.27") < 0 {
		return fmt.Errorf("%s; stop the writes to it, and run ALTER TABLE %s ENGINE=NDB, ALGORITHM=COPY", a.Failure, a.Table)
	}
	nodes, err := sqlrow.Query(ctx, db, fmt.Sprintf(spaceOfNodes, a.TableID))
	if err != nil {
		return local.Blocked(fmt.Sprintf("cannot determine the space that table %s needs: %v", a.Table, err))
	}
	if why := lackOfSpaceForCopy(nodes); why != "" {
		return local.Blocked(a.Failure + "; for that, " + why)
	}
	return nil
}
