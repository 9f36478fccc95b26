package ndb

import (
	"context"
	"database/sql"
	"fmt"
	"sync"
	"time"

	"ferryman/dbhooks/ndb/internal/mgm"
	"ferryman/dbhooks/ndb/internal/sqlobjects"
	"ferryman/dbhooks/ndb/internal/sqlrow"
	"ferryman/internal/wait"
	"ferryman/model"
)

// unevenTables lists the tables that have no partition in some node group. A table with an explicit
// number of partitions stays as its owner defined it. ndbinfo mislabels its names as latin1.
const unevenTables = `
SELECT i.table_schema, i.table_name
FROM ndbinfo.dictionary_tables t
JOIN information_schema.tables i ON i.engine = 'ndbcluster'
	AND BINARY i.table_schema = BINARY t.database_name AND BINARY i.table_name = BINARY t.table_name
JOIN ndbinfo.table_fragments f ON f.table_id = t.table_id
JOIN ndbinfo.membership m ON m.node_id = f.current_primary
WHERE t.database_name <> 'mysql' AND t.partition_balance <> 'SPECIFIC'
GROUP BY i.table_schema, i.table_name
HAVING COUNT(DISTINCT m.group_id) < ?
ORDER BY i.table_schema, i.table_name`

// redistribute runs REORGANIZE PARTITION on each table that a node group has no part of. It keeps
// no state, so another SQL node can continue after an interruption.
func (s *sqlNode) redistribute(ctx context.Context) (result model.Result, err error) {
	db, err := s.db()
	if err != nil {
		return result, err
	}
	defer s.setWork(nil)
	var done []string
	defer func() {
		if len(done) > 0 {
			result.Notes = []string{fmt.Sprintf("reorganized the partitions of %d table(s), beginning with %s",
				len(done), done[0])}
		}
	}()
	for {
		groups, err := s.steadyGroups(ctx)
		if err != nil {
			return result, err
		}
		tables, err := listTables(ctx, db, groups)
		if err != nil || len(tables) == 0 {
			return result, err
		}
		if len(done) > 0 && done[len(done)-1] == tables[0] {
			return result, fmt.Errorf("REORGANIZE PARTITION has not spread table %s over all node groups; "+
				"if it has MAX_ROWS, raise that with ALTER TABLE", tables[0])
		}
		if err := s.reorganize(ctx, db, tables[0], len(tables)-1); err != nil {
			return result, err
		}
		done = append(done, tables[0])
	}
}

// steadyGroups returns the number of node groups, provided that all data nodes have started and
// all SQL nodes are connected. A node that starts during a schema change can make it fail.
func (s *sqlNode) steadyGroups(ctx context.Context) (int, error) {
	v, err := s.placedSnapshot()
	if err != nil {
		return 0, err
	}
	status, err := s.clusterStatus(ctx, v.managementAddrs(), v.self.ID)
	if err != nil {
		return 0, blocked(err.Error())
	}
	for _, p := range v.topology.OfRole(RoleData) {
		if n, _ := status.Node(p.ID); p.Runs() && (n.State != mgm.Started || n.Group == mgm.NoGroup) {
			return 0, blocked(fmt.Sprintf("data node %d is not STARTED in a node group", p.ID))
		}
	}
	for _, p := range v.topology.OfRole(RoleSQL) {
		if n, _ := status.Node(p.ID); p.Runs() && n.State != mgm.Connected {
			return 0, blocked(fmt.Sprintf("SQL node %d is not connected", p.ID))
		}
	}
	return len(v.topology.Groups()), nil
}

// listTables returns the quoted names of the tables that are on fewer than the given groups.
func listTables(ctx context.Context, db *sql.DB, groups int) (names []string, err error) {
	rows, err := sqlrow.Query(ctx, db, unevenTables, groups)
	if err != nil {
		return nil, fmt.Errorf("cannot list the tables to reorganize: %w", err)
	}
	for _, r := range rows {
		names = append(names, sqlobjects.QuoteName(r["table_schema"])+"."+sqlobjects.QuoteName(r["table_name"]))
	}
	return names, nil
}

// reorganize moves a table's rows to the new node groups, and then frees their old space.
func (s *sqlNode) reorganize(ctx context.Context, db *sql.DB, table string, remaining int) error {
	conn, err := db.Conn(ctx)
	if err != nil {
		return err
	}
	defer conn.Close()
	// Queries queue behind a statement that waits for a metadata lock. Other clusters that
	// replicate from this one have node groups of their own.
	if _, err := conn.ExecContext(ctx, "SET SESSION lock_wait_timeout = 2, sql_log_bin = 0"); err != nil {
		return err
	}
	var watcher sync.WaitGroup
	watching, stop := context.WithCancel(ctx)
	defer watcher.Wait()
	defer stop()
	what := fmt.Sprintf("is reorganizing table %s, with %d more to follow", table, remaining)
	s.setWork(&model.Work{What: what})
	watcher.Go(func() { s.watchNewGroups(watching, db, what) })

	_, err = conn.ExecContext(ctx, "ALTER TABLE "+table+" ALGORITHM=INPLACE, REORGANIZE PARTITION")
	const erLockWaitTimeout = 1205
	if sqlrow.ErrorNumber(err) == erLockWaitTimeout {
		return blocked("a transaction or another schema change is using table " + table)
	}
	if err != nil {
		return fmt.Errorf("cannot reorganize table %s: %w", table, err)
	}
	if _, err = conn.ExecContext(ctx, "OPTIMIZE TABLE "+table); sqlrow.ErrorNumber(err) != 0 {
		return nil // the space is reused by later inserts instead
	}
	return err
}

// watchNewGroups reports as progress how much the data nodes' use of memory has changed. It rises
// while rows are copied, and falls while the originals are deleted.
func (s *sqlNode) watchNewGroups(ctx context.Context, db *sql.DB, what string) {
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
		s.setWork(&model.Work{What: what, Done: moved})
	}
}

func (s *sqlNode) setWork(work *model.Work) {
	s.stateMu.Lock()
	defer s.stateMu.Unlock()
	s.work = work
}
