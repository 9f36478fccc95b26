package sqlnode

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"sync"
	"time"

	"ferryman/dbhooks/internal/locked"
	"ferryman/dbhooks/ndb/internal/local"
	"ferryman/dbhooks/ndb/internal/mgm"
	"ferryman/dbhooks/ndb/internal/ndbinfo"
	"ferryman/dbhooks/ndb/internal/product"
	"ferryman/dbhooks/ndb/internal/sqlobjects"
	"ferryman/dbhooks/ndb/internal/sqlrow"
	"ferryman/dbhooks/ndb/internal/workdir"
	"ferryman/internal/wait"
	"ferryman/model"
)

// Reorganizer spreads the tables over all node groups.
type Reorganizer struct {
	*Server

	Work locked.Value[*model.Work]

	reviewing sync.Mutex // held by whoever may change AttemptFile
}

// unevenTables lists the tables that have no partition in some node group. ndbinfo
// mislabels its names as latin1.
const unevenTables = `
SELECT i.table_schema, i.table_name, t.table_id, t.fully_replicated, t.max_rows,
	t.partition_balance = 'SPECIFIC' AS fixed
FROM ndbinfo.dictionary_tables t
JOIN information_schema.tables i ON i.engine = 'ndbcluster'
	AND BINARY i.table_schema = BINARY t.database_name AND BINARY i.table_name = BINARY t.table_name
JOIN ndbinfo.table_fragments f ON f.table_id = t.table_id
JOIN ndbinfo.membership m ON m.node_id = f.current_primary
WHERE t.database_name <> 'mysql'
GROUP BY 1, 2, 3, 4, 5, 6
HAVING COUNT(DISTINCT m.group_id) < ?
ORDER BY i.table_schema, i.table_name`

// Table is a result of unevenTables.
type Table struct {
	Name            sqlobjects.Name
	ID              int
	fullyReplicated bool
	// fixed is set if the table's owner has chosen the number of its partitions, directly or with
	// MAX_ROWS. REORGANIZE PARTITION does not change that. Nor is setting MAX_ROWS again in place
	// safe: that fails on a table with a BLOB column, and overrides an explicit number.
	fixed, hasMaxRows bool
}

// AttemptFile records a REORGANIZE, from before it begins until it is known to have done no harm.
const AttemptFile = "ferryman-reorganize.json"

type Attempt struct {
	TableID int    `json:"tableID"`
	Failure string `json:"failure"`

	Table     sqlobjects.Name `json:"table,omitzero"`
	Began     time.Time       `json:"began,omitzero"`
	DataNodes int             `json:"dataNodes,omitempty"` // that were started then
	// Watched reports that this agent has seen the statement succeed, and so knows when it ended.
	Watched bool `json:"watched,omitempty"`
	// Misplaced reports that the statement has succeeded, but a data node has failed.
	Misplaced bool `json:"misplaced,omitempty"`
}

// Redistribute runs REORGANIZE PARTITION on each table that a node group has no part of. Any error
// but a dbhooks.BlockedError stops the redistribution until an operator resumes it.
func (s *Reorganizer) Redistribute(ctx context.Context) (result model.Result, err error) {
	db, err := s.DB()
	if err != nil {
		return result, local.Blocked(err.Error())
	}
	s.reviewing.Lock()
	defer s.reviewing.Unlock()
	defer s.Work.Store(nil)
	var done []sqlobjects.Name
	defer func() {
		if len(done) > 0 {
			result.Notes = slices.Insert(result.Notes, 0, fmt.Sprintf("reorganized the partitions of %d table(s), "+
				"beginning with %s", len(done), done[0]))
		}
	}()
	for {
		notes, err := s.repairLastAttempt(ctx, db)
		if result.Notes = append(result.Notes, notes...); err != nil {
			return result, err
		}
		uneven, err := s.ListTables(ctx, db)
		tables := slices.DeleteFunc(slices.Clone(uneven), func(t Table) bool { return t.fixed })
		switch {
		case err != nil:
			return result, local.Blocked(err.Error())
		case len(tables) == 0:
			_ = sqlobjects.DropHoldTable(ctx, db) // the next redistribution can use it again
			result.Notes = slices.Concat(result.Notes, maxRowsWarnings(uneven), partitionNotes(uneven))
			return result, nil
		case len(done) > 0 && done[len(done)-1] == tables[0].Name:
			return result, fmt.Errorf("REORGANIZE PARTITION has not spread table %s over all node groups", tables[0].Name)
		}
		if err := s.CheckLastAttempt(tables); err != nil {
			return result, err
		}
		if err := checkSpace(ctx, db, tables[0]); err != nil {
			return result, err
		}
		if err := s.Reorganize(ctx, db, tables[0], len(tables)-1); err != nil {
			return result, err
		}
		done = append(done, tables[0].Name)
	}
}

// CheckLastAttempt refuses to repeat a REORGANIZE that NDB has rolled back, which would leave wrong
// replica counts; see MiscountedReplicas. The Raft leader may not know of the failure.
func (s *Reorganizer) CheckLastAttempt(uneven []Table) error {
	var last Attempt
	if err := s.ReadRecord(AttemptFile, &last); err != nil {
		return local.Blocked(err.Error())
	}
	if slices.ContainsFunc(uneven, func(t Table) bool { return t.ID == last.TableID }) {
		return errors.New(last.Failure)
	}
	return nil
}

// steadyGroups returns the number of node groups, provided that all data nodes have started and
// all SQL nodes are connected. A node that starts during a schema change can make it fail.
func (s *Reorganizer) steadyGroups(ctx context.Context) (int, error) {
	v, err := s.PlacedSnapshot()
	if err != nil {
		return 0, err
	}
	var running []int
	for _, p := range slices.Concat(v.Topology.OfRole(product.RoleData), v.Topology.OfRole(product.RoleSQL)) {
		if p.Runs() {
			running = append(running, p.ID)
		}
	}
	status, err := s.Cluster.Status(ctx, v.ManagementAddrs(), running...)
	if err != nil {
		return 0, err
	}
	for _, p := range v.Topology.OfRole(product.RoleData) {
		if n, _ := status.Node(p.ID); p.Runs() && (n.State != mgm.Started || n.Group == mgm.NoGroup) {
			return 0, fmt.Errorf("data node %d is not STARTED in a node group", p.ID)
		}
	}
	for _, p := range v.Topology.OfRole(product.RoleSQL) {
		if n, _ := status.Node(p.ID); p.Runs() && n.State != mgm.Connected {
			return 0, fmt.Errorf("SQL node %d is not connected", p.ID)
		}
	}
	return len(v.Topology.Groups()), nil
}

// ListTables returns the tables that some node group has no part of, once they may be reorganized.
func (s *Reorganizer) ListTables(ctx context.Context, db *sql.DB) ([]Table, error) {
	groups, err := s.steadyGroups(ctx)
	if err == nil {
		err = s.CheckSchemaChanges(ctx) // mysqld goes on with the statement of an interrupted attempt
	}
	if err != nil {
		return nil, err
	}
	return findUnevenTables(ctx, db, groups)
}

func findUnevenTables(ctx context.Context, db *sql.DB, groups int) (tables []Table, err error) {
	rows, err := sqlrow.Query(ctx, db, unevenTables, groups)
	if err != nil {
		return nil, fmt.Errorf("cannot list the tables to reorganize: %w", err)
	}
	for _, r := range rows {
		name := sqlobjects.Name{Schema: r["table_schema"], Table: r["table_name"]}
		tables = append(tables, Table{name, r.Number("table_id"), r.Number("fully_replicated") == 1,
			r.Number("fixed") == 1, r["max_rows"] != "0"})
	}
	return tables, nil
}

// Reorganize moves a table's rows to the new node groups, and then frees their old space.
func (s *Reorganizer) Reorganize(ctx context.Context, db *sql.DB, t Table, remaining int) error {
	what := fmt.Sprintf("is reorganizing table %s, with %d more to follow", t.Name, remaining)
	return s.alter(ctx, db, t.Name, what, func(conn *sql.Conn) error { return s.moveRows(ctx, db, conn, t) })
}

// alter has change alter a table, and reports that as the work what.
func (s *Reorganizer) alter(ctx context.Context, db *sql.DB, table sqlobjects.Name, what string, change func(*sql.Conn) error) error {
	conn, err := db.Conn(ctx)
	if err != nil {
		return local.Blocked(err.Error())
	}
	defer conn.Close()
	// Keep the lock wait short, because other queries queue behind it. Keep the statement out of
	// the binary log, because replica clusters have their own node groups.
	if _, err = conn.ExecContext(ctx, "SET SESSION lock_wait_timeout = 2, sql_log_bin = 0"); err != nil {
		return local.Blocked(err.Error())
	}
	var watcher sync.WaitGroup
	watching, stop := context.WithCancel(ctx)
	defer watcher.Wait()
	defer stop()
	s.Work.Store(&model.Work{What: what})
	watcher.Go(func() { s.watchNewGroups(watching, db, what) })
	err = s.WithTriggersHeld(ctx, db, table, func() error { return change(conn) })
	if err == nil && !workdir.Exists(s.Path(AttemptFile)) { // if this fails, later inserts reuse the space
		_, _ = conn.ExecContext(ctx, "OPTIMIZE TABLE "+table.String())
	}
	return err
}

// moveRows runs REORGANIZE PARTITION, and records the attempt unless it has done no harm.
func (s *Reorganizer) moveRows(ctx context.Context, db *sql.DB, conn *sql.Conn, t Table) error {
	record := Attempt{TableID: t.ID, Table: t.Name, Began: time.Now(), Failure: "the reorganization of table " + t.Name.String() + " was interrupted"}
	var err error
	if record.DataNodes, err = dataNodesUpFor(ctx, db, 0); err != nil {
		return local.Blocked(err.Error())
	}
	if err := errors.Join(workdir.RemoveIfExists(s.Path(RiskAcceptedFile)), s.WriteRecord(AttemptFile, record)); err != nil {
		return local.Blocked(err.Error())
	}
	if _, err = conn.ExecContext(ctx, "ALTER TABLE "+t.Name.String()+" ALGORITHM=INPLACE, REORGANIZE PARTITION"); err == nil {
		record.Watched = true
		_, _ = s.WriteRecord(AttemptFile, record), s.closeAttempt(ctx, db, record) // repairLastAttempt tries again
		return nil
	}
	number, failure := sqlrow.ErrorNumber(err), fmt.Errorf("cannot reorganize table %s: %w", t.Name, err)
	if number == 0 && ctx.Err() != nil { // the statement may still succeed; the next attempt finds out
		return local.Blocked(failure.Error())
	} else if number == 0 { // mysqld may have died, and its replacement would lack the record
		return failure
	}
	if warnings, err := sqlrow.Query(ctx, conn, "SHOW WARNINGS"); err == nil && wasTurnedAway(number, warnings) {
		if number == erLockWaitTimeout {
			failure = fmt.Errorf("%w; look for an open transaction on this SQL node%s", failure,
				sqlobjects.SessionUsing(ctx, conn, t.Name))
		}
		return local.Blocked(errors.Join(failure, workdir.RemoveIfExists(s.Path(AttemptFile))).Error())
	}
	record.Failure = failure.Error()
	return errors.Join(failure, s.WriteRecord(AttemptFile, record))
}

const erLockWaitTimeout, erLockDeadlock, erTemporary, erAlterNotSupported = 1205, 1213, 1297, 1846

var ndbErrorCode = regexp.MustCompile(`Got (?:temporary )?error (\d+) `)

// wasTurnedAway reports whether an ALTER TABLE failed before NDB created any partition. MySQL's
// error number does not show that: a timeout on a row lock halfway through is 1205 too.
func wasTurnedAway(number int, warnings []ndbinfo.Row) bool {
	// NDB is busy with another schema change, a node restart, a backup, or too many schema changes.
	busy := []string{"701", "711", "762", "780"}
	early := slices.Contains([]int{erLockWaitTimeout, erLockDeadlock, ErOptionPreventsStatement, erAlterNotSupported}, number)
	for _, w := range warnings {
		if code := ndbErrorCode.FindStringSubmatch(w["message"]); strings.Contains(w["message"], "global schema lock") {
			return true
		} else if code != nil && !slices.Contains(busy, code[1]) {
			return false
		} else if code != nil {
			early = true
		}
	}
	return early
}

// watchNewGroups reports as progress how much the data nodes' use of memory has changed. It rises
// while rows are copied, and falls while the originals are deleted.
func (s *Reorganizer) watchNewGroups(ctx context.Context, db *sql.DB, what string) {
	var last, moved model.Bytes
	for ; ctx.Err() == nil; wait.Sleep(ctx, 2*time.Second) {
		var used model.Bytes
		err := db.QueryRowContext(ctx,
			"SELECT SUM(used) FROM ndbinfo.memoryusage WHERE memory_type = 'Data memory'").Scan(&used)
		if err != nil {
			continue
		}
		if last != 0 {
			moved += max(used-last, last-used)
		}
		last = used
		s.Work.Store(&model.Work{What: what, Done: moved})
	}
}
