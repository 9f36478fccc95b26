package ndb

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"ferryman/dbhooks/ndb/internal/configini"
	"ferryman/dbhooks/ndb/internal/mgm"
	"ferryman/dbhooks/ndb/internal/sqlrow"
	"ferryman/model"
)

// exitGrace is how long a data node that has left the cluster may take to exit by itself.
const exitGrace = 30 * time.Second

// StopWithCluster stops all data nodes at once. Stopped one by one, the last member of a node group
// would refuse, and a signal would lose the commits since the last global checkpoint.
func (d *dataNode) StopWithCluster(ctx context.Context) error {
	v, err := d.snapshot()
	if err != nil || !v.running() {
		return err
	}
	client, node, err := d.contact(ctx, v, d.id(v))
	switch {
	case errors.Is(err, errMoved):
		return d.terminate(ctx)
	case err != nil:
		return blocked("the state of the data nodes is unknown: " + err.Error())
	case node.State == mgm.Starting, node.State == mgm.NotStarted:
		return d.terminate(ctx) // it serves nothing, and refuses a graceful stop
	case node.State == mgm.NoContact: // it is exiting with the others, or has never joined them
		exiting, cancel := context.WithTimeout(ctx, exitGrace)
		defer cancel()
		if d.awaitExit(exiting) != nil { // it may still be serving
			return blocked("the data node is running, but the management node has no contact with it, so a signal " +
				"could lose its latest commits; repair the connection, or stop its unit by hand to accept that")
		}
	case node.State != mgm.ShuttingDown:
		if err := client.StopAll(ctx); err != nil {
			return blocked("cannot stop the data nodes: " + err.Error())
		}
	}
	return d.awaitExit(ctx)
}

// CheckShutdown implements dbhooks.ShutdownChecker.
func (d *dataNode) CheckShutdown(context.Context) ([]string, error) {
	v, err := d.snapshot()
	if err != nil {
		return nil, err
	}
	launched := configini.Params(model.ParametersOf(v.launch.Parameters, RoleData))
	if diskless, _ := launched.Get("Diskless"); configini.SameValue(diskless, "true") {
		return []string{"the data nodes are Diskless, so a stop would lose all data; turn that off first"}, nil
	}
	return nil, nil
}

// memoryOnlyTables selects the tables that NDB writes neither to its redo log nor to checkpoints.
const memoryOnlyTables = `SELECT o.fq_name AS name FROM ndbinfo.table_info t
	JOIN ndbinfo.dict_obj_info o ON o.id = t.table_id AND o.type = 2
	WHERE t.logged_table = 0 AND o.fq_name NOT LIKE 'mysql/%' AND o.fq_name NOT LIKE 'sys/%' ORDER BY 1 LIMIT 10`

// CheckShutdown implements dbhooks.ShutdownChecker.
func (s *sqlNode) CheckShutdown(ctx context.Context) (losses []string, err error) {
	db, err := s.db()
	if err != nil {
		return nil, err
	}
	tables, err := sqlrow.Query(ctx, db, memoryOnlyTables)
	if err != nil {
		return nil, fmt.Errorf("cannot look for NOLOGGING tables: %w", err)
	}
	var names []string
	for _, table := range tables {
		names = append(names, strings.Replace(table["name"], "/def/", ".", 1))
	}
	if len(names) > 0 {
		losses = append(losses, "a stop would lose the rows of the NOLOGGING tables "+strings.Join(names, ", ")+
			"; drop them, or rebuild them with ALTER TABLE ... COMMENT='NDB_TABLE=NOLOGGING=0'")
	}
	return losses, nil
}
