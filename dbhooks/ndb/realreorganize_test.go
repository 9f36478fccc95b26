package ndb

import (
	"fmt"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"ferryman/dbhooks/ndb/internal/binaries"
	"ferryman/dbhooks/ndb/internal/ndbinfo"
	"ferryman/dbhooks/ndb/internal/sqlnode"
	"ferryman/dbhooks/ndb/internal/sqlrow"
	"ferryman/dbhooks/ndb/internal/workdir"
	"ferryman/model"
)

// createDiskTables creates two Disk Data tables whose reorganization overflows the undo log. They
// come last in a redistribution.
func (c *realCluster) createDiskTables() {
	statements := []string{
		"CREATE DATABASE ondisk",
		"CREATE LOGFILE GROUP logs ADD UNDOFILE 'undo1' INITIAL_SIZE 16M UNDO_BUFFER_SIZE 2M ENGINE=NDB",
		"CREATE TABLESPACE space ADD DATAFILE 'data1' USE LOGFILE GROUP logs INITIAL_SIZE 128M ENGINE=NDB",
	}
	for _, name := range []string{"a", "b"} {
		statements = append(statements, "CREATE TABLE ondisk."+name+
			" (id INT PRIMARY KEY, v VARBINARY(7000)) TABLESPACE space STORAGE DISK ENGINE=NDB")
		for i := range 30 {
			statements = append(statements, fmt.Sprintf("INSERT INTO ondisk.%s SELECT %d + v, v FROM %s", name, 1000*i, writerTable))
		}
	}
	for _, statement := range statements {
		c.await(func() error {
			_, err := c.db().Exec(statement)
			if err != nil { // short values write too little redo for a checkpoint to free the undo log
				_, _ = binaries.Run(c.t.Context(), filepath.Join(c.releases[0], "bin", "ndb_mgm"), "--no-defaults",
					"-c", c.nodes[49].cfg.Address, "-e", "ALL DUMP 7099")
			}
			return err
		})
	}
}

// failToReorganize makes the reorganization of both tables fail, and then applies the remedies.
func (c *realCluster) failToReorganize() {
	t, db, node := c.t, c.db(), c.nodes[sqlID].Engine.(*sqlNode)
	const byHand = "ALTER TABLE ondisk.b ALGORITHM=INPLACE, REORGANIZE PARTITION"
	miscounted := func() bool {
		node.Monitor.CountedAt = time.Time{}
		c.tendSQLNodes()
		return slices.ContainsFunc(c.status(sqlID).Warnings, func(w string) bool { return strings.Contains(w, "table ondisk.b") })
	}

	forbidsStops := func() bool {
		c.tendSQLNodes()
		in := c.status(sqlID)
		return slices.ContainsFunc(in.Blockers, func(why string) bool {
			return strings.Contains(why, "`ondisk`.`a`") && slices.Contains(in.Warnings, why)
		})
	}

	c.step("a reorganization that could not begin is retried")
	tables, err := node.reorganizer.ListTables(t.Context(), db)
	must(t, err)
	tables = slices.DeleteFunc(tables, func(t sqlnode.Table) bool { return t.Name.Schema != "ondisk" })
	reader, err := db.Begin()
	must(t, err)
	_, err = sqlrow.Query(t.Context(), reader, "SELECT id FROM ondisk.a LIMIT 1")
	must(t, err)
	if err := node.reorganizer.Reorganize(t.Context(), db, tables[0], 0); !isBlocked(err) || workdir.Exists(node.Path(sqlnode.AttemptFile)) {
		t.Fatalf("while a transaction uses the table: %v", err)
	}
	must(t, reader.Commit())

	c.step("a failed reorganization is not retried, even after its cause is fixed")
	if err := node.reorganizer.Reorganize(t.Context(), db, tables[0], 0); err == nil || isBlocked(err) {
		t.Fatalf("without the check of the space: %#v", err)
	}
	_, err = db.Exec(byHand)
	expectError(t, err, "1501")
	_, err = db.Exec("ALTER LOGFILE GROUP logs ADD UNDOFILE 'undo2' INITIAL_SIZE 128M ENGINE=NDB")
	must(t, err)
	if _, err = c.do(sqlID, model.OpRedistribute, model.Args{}); isBlocked(err) || miscounted() {
		t.Fatalf("after the failure: %v", err)
	}
	expectError(t, err, "Out of undo space")

	c.step("a second attempt by hand miscounts the replicas, and no data node stops until the table is rebuilt")
	_, err = db.Exec(byHand)
	must(t, err)
	if !miscounted() {
		t.Errorf("no warning: %q", c.status(sqlID).Warnings)
	}
	c.expectStopBlocked(2, "ALGORITHM=COPY")
	_, err = db.Exec("ALTER TABLE ondisk.b ENGINE=NDB, ALGORITHM=COPY")
	must(t, err)
	if miscounted() {
		t.Error("the warning outlasts the remedy")
	}

	c.step("the data nodes can restart once both tables are rebuilt")
	if !forbidsStops() {
		t.Errorf("no blocker before the first table is rebuilt: %q", c.status(sqlID).Blockers)
	}
	_, err = db.Exec("ALTER TABLE ondisk.a ENGINE=NDB, ALGORITHM=COPY")
	must(t, err)
	if forbidsStops() {
		t.Error("the blocker outlasts the remedy")
	}
	c.restart(1)
	c.restart(3)
	if why := ndbinfo.MiscountedReplicas(c.table(1, "table_fragments")); why != "" {
		t.Fatal(why)
	}
}

// NDB can report success for a reorganization during which a data node has failed.
func TestRealNodeFailsDuringReorganization(t *testing.T) {
	c := newEmptyCluster(t)
	c.parameters["data/NoOfFragmentLogFiles"], c.parameters["data/RedoBuffer"] = "16", "16M" // for a copy of the table
	c.bootstrap(49, 1, 2, sqlID)
	c.write(200)
	c.exec("CREATE TABLE ferryman_demo.big (id INT PRIMARY KEY, v INT) ENGINE=NDB")
	for i := range 500 {
		c.exec(fmt.Sprintf("INSERT INTO ferryman_demo.big SELECT %d + v, v FROM %s", 1000*i, writerTable))
	}
	c.place(model.StageAnnounced, 3, 4)
	c.succeed(49, model.OpConfigure, model.Args{})
	for _, id := range []int{1, 2, sqlID} {
		c.restart(id)
	}
	c.setStage(model.StageJoining, 3, 4)
	c.start(3, 4)
	c.succeed(49, model.OpAddGroup, model.Args{Group: "1"})
	c.setStage(model.StageRedistributing, 3, 4)
	c.succeed(49, model.OpConfigure, model.Args{})

	db := c.db()
	count := func(query string) (n int) {
		must(t, db.QueryRow(query).Scan(&n))
		return n
	}
	var result model.Result
	ended := make(chan error, 1)
	go func() {
		var err error
		result, err = c.do(sqlID, model.OpRedistribute, model.Args{})
		ended <- err
	}()
	const moved = "SELECT COALESCE(SUM(fixed_elem_count), 0) FROM ndbinfo.memory_per_fragment WHERE node_id = 3"
	for ticks := time.Tick(20 * time.Millisecond); len(ended) == 0 && count(moved) == 0; {
		<-ticks
	}
	c.kill(2)
	err := <-ended
	// NDB rolls the statement back if the failure aborts a transaction of the surviving node.
	rolledBack := err != nil && !isBlocked(err) && strings.Contains(err.Error(), "error 286")
	if t.Log(err, result.Notes); !rolledBack && !strings.Contains(strings.Join(result.Notes, " "), "`big` was rebuilt") {
		t.Error("the table was not rebuilt")
	}
	if n := count("SELECT COUNT(b.v) FROM ferryman_demo.big a JOIN ferryman_demo.big b ON b.id = a.id + 0"); n != 100_000 {
		t.Errorf("%d of 100000 rows are found by their key", n)
	}
}
