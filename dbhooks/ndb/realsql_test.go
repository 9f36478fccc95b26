package ndb

import (
	"database/sql"
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"ferryman/dbhooks"
	"ferryman/dbhooks/ndb/internal/datanode"
	"ferryman/dbhooks/ndb/internal/local"
	"ferryman/dbhooks/ndb/internal/option"
	"ferryman/dbhooks/ndb/internal/sqlnode"
	"ferryman/dbhooks/ndb/internal/sqlobjects"
	"ferryman/dbhooks/ndb/internal/sqlrow"
	"ferryman/dbhooks/ndb/internal/workdir"
	"ferryman/model"
)

// localObjects has every kind of object that NDB does not distribute. The statements share a
// session.
var localObjects = []string{
	"CREATE DATABASE shop", "USE shop",
	"CREATE TABLE orders (id INT PRIMARY KEY, trail VARCHAR(40) NOT NULL DEFAULT '') ENGINE=NDB",
	"CREATE TABLE audit (id INT PRIMARY KEY, who VARCHAR(40)) ENGINE=NDB",
	"CREATE TABLE scratch (id INT PRIMARY KEY) ENGINE=InnoDB",
	"CREATE TRIGGER on_scratch BEFORE INSERT ON scratch FOR EACH ROW SET @a = 1",
	"CREATE ROLE writer", "GRANT SELECT, INSERT ON shop.* TO writer",
	"CREATE USER auditor ACCOUNT LOCK", "GRANT ALL ON shop.* TO auditor",
	"CREATE USER `it's` IDENTIFIED BY 'local password' DEFAULT ROLE writer",
	"CREATE DEFINER = auditor TRIGGER audit AFTER INSERT ON orders FOR EACH ROW " +
		"BEGIN /* why; € */ INSERT INTO audit VALUES (NEW.id, CURRENT_USER()); END",
	"SET sql_mode = 'ANSI,NO_BACKSLASH_ESCAPES'",
	`CREATE TRIGGER a BEFORE INSERT ON "orders" FOR EACH ROW SET NEW.trail = NEW.trail || '\n€'`,
	"SET sql_mode = DEFAULT, NAMES latin1",
	"CREATE TRIGGER z BEFORE INSERT ON orders FOR EACH ROW PRECEDES a SET NEW.trail = '\xe4'",
	"CREATE VIEW z_inner AS SELECT id, '\xe4' AS mark FROM orders",
	"SET NAMES utf8mb4",
	"CREATE VIEW a_outer AS SELECT * FROM z_inner",
	"CREATE FUNCTION `twice``ü`(n INT) RETURNS INT DETERMINISTIC RETURN 2 * n",
	"CREATE PROCEDURE nothing() BEGIN END",
	"CREATE EVENT nightly ON SCHEDULE EVERY 1 DAY DO SET @a = ' ON COMPLETION PRESERVE ENABLE '",
	"CREATE USER stored_user IDENTIFIED BY 'stored password'",
	"GRANT EXECUTE ON PROCEDURE nothing TO stored_user", "GRANT NDB_STORED_USER ON *.* TO stored_user",
}

// session runs statements on one connection, and returns the value that the last one selects.
func (c *realCluster) session(db *sql.DB, statements ...string) (value string) {
	c.t.Helper()
	conn, err := db.Conn(c.t.Context())
	must(c.t, err)
	defer conn.Close()
	for _, statement := range statements {
		if strings.HasPrefix(statement, "SELECT") {
			err = conn.QueryRowContext(c.t.Context(), statement).Scan(&value)
		} else {
			_, err = conn.ExecContext(c.t.Context(), statement)
		}
		if err != nil {
			c.t.Fatalf("%s: %v", statement, err)
		}
	}
	return value
}

func (c *realCluster) login(id int, user, password string) *sql.DB {
	db, err := openDB(c.nodes[id].Engine.(*sqlNode).Socket(), user, password)
	must(c.t, err)
	c.t.Cleanup(func() { db.Close() })
	return db
}

// publish has SQL nodes publish and compare their objects, as they do once a minute.
func (c *realCluster) publish(ids ...int) {
	c.t.Helper()
	for _, id := range ids {
		n := c.nodes[id].Engine.(*sqlNode)
		n.publisher.ReadAt = time.Time{}
		must(c.t, n.Tend(c.t.Context()))
		must(c.t, n.publisher.LastError())
	}
}

// launchNewSQLNode starts an SQL node on a new host, and waits until it could write.
func (c *realCluster) launchNewSQLNode(id int) {
	c.t.Helper()
	c.place(model.StageActive, id)
	c.succeed(49, model.OpConfigure, model.Args{})
	c.launch(id)
	in := c.awaitStatus(id, func(in model.Instance) bool { return in.Healthy || strings.Contains(in.Reason, "is new") })
	if in.Healthy || in.Writable {
		c.t.Errorf("SQL node %d serves before it has the others' objects", id)
	}
	if conn, err := net.Dial("tcp", c.nodes[id].cfg.Address); err == nil {
		conn.Close()
		c.t.Errorf("SQL node %d listens before it has the others' accounts", id)
	}
}

// awaitCopy lets a new SQL node copy its objects, and restarts it if it asks for that.
func (c *realCluster) awaitCopy(id int) {
	c.t.Helper()
	last := map[int]string{}
	in := c.awaitStatus(id, func(in model.Instance) bool {
		c.tendSQLNodes()
		for _, p := range c.topology.OfRole(RoleSQL) {
			if err := c.nodes[p.ID].Engine.(*sqlNode).publisher.LastError(); err != nil && err.Error() != last[p.ID] {
				last[p.ID] = err.Error()
				c.t.Logf("SQL node %d: %v", p.ID, err)
			}
		}
		return in.Healthy || in.Membership != nil && c.nodes[id].Engine.(*sqlNode).copier.AwaitsRestart() &&
			in.Membership.Needs == model.NeedsRestart
	})
	if !in.Healthy {
		c.t.Log(in.Reason)
		c.restart(id)
	}
}

// expectLocalObjects checks by their effects that an SQL node has the objects of localObjects.
func (c *realCluster) expectLocalObjects(id, row int, event string) {
	c.t.Helper()
	got := c.session(c.login(id, "it's", "local password"), fmt.Sprintf("INSERT INTO shop.orders (id) VALUES (%d)", row),
		fmt.Sprint("SELECT CONCAT_WS(' ', trail, who, mark) FROM shop.orders JOIN shop.audit USING (id) "+
			"JOIN shop.a_outer USING (id) WHERE id = ", row))
	if want := `ä\n€ auditor@% ä`; got != want {
		c.t.Errorf("a row written through SQL node %d is %q, want %q", id, got, want)
	}
	c.session(c.login(id, "stored_user", "stored password"), "CALL shop.nothing()")
	got = c.session(c.dbOf(id), "SELECT CONCAT_WS(' ', shop.`twice``ü`(2), status, event_definition) "+
		"FROM information_schema.events")
	if want := "4 " + event + " SET @a = ' ON COMPLETION PRESERVE ENABLE '"; got != want {
		c.t.Errorf("SQL node %d has the function and event %q, want %q", id, got, want)
	}
}

func (c *realCluster) expectWarning(id int, want string) {
	c.t.Helper()
	in := c.status(id)
	if got := strings.Join(in.Warnings, "\n"); !in.Writable || !strings.Contains(got, want) || want == "" && got != "" {
		c.t.Errorf("SQL node %d: writable %v, warnings %q; want %q", id, in.Writable, got, want)
	}
}

func TestRealSQLNodeState(t *testing.T) {
	const second = sqlID + 1
	c := newRealCluster(t, 49, 1, 2, sqlID)
	c.expectWarning(sqlID, "")
	if _, err := sqlobjects.List(t.Context(), c.db()); err != sqlobjects.ErrNoTable {
		t.Errorf("a cluster without local objects has their table: %v", err)
	}

	c.step("a server restarts with a connection pool that does not begin with its recorded ID")
	file := filepath.Join(c.dir, "my.cnf")
	must(t, os.WriteFile(file, fmt.Appendf(nil, "[mysqld]\nndb_cluster_connection_pool = 2\n"+
		"ndb_cluster_connection_pool_nodeids = %d,%d\n", sqlID+2, sqlID), 0o600))
	c.nodes[sqlID].cfg.Extra[option.KeyConfigFile] = file
	c.restart(sqlID)
	c.write(10)

	c.step("a new SQL node waits for a node whose agent does not publish")
	c.session(c.login(sqlID, "root", testPassword), localObjects...)
	c.expectLocalObjects(sqlID, 1, "ENABLED")
	c.launchNewSQLNode(second)
	c.awaitStatus(second, func(in model.Instance) bool {
		must(t, c.nodes[second].Engine.(dbhooks.Tender).Tend(t.Context()))
		return in.Healthy || strings.Contains(in.Reason, "no other SQL node has published")
	})
	c.expectWarning(sqlID, "")

	c.step("the new SQL node serves once it has all objects, and runs no event")
	c.awaitCopy(second)
	c.expectLocalObjects(second, 2, "DISABLED")
	c.publish(second, sqlID, second)
	c.expectWarning(sqlID, "")
	c.expectWarning(second, "")

	c.step("drift is reported, and takes no node out of service")
	c.session(c.dbOf(second), "CREATE VIEW shop.of_scratch AS SELECT 1")
	c.publish(second, sqlID)
	c.expectWarning(sqlID, "differs from SQL node 58: view `shop`.`of_scratch` is missing here")
	c.expectWarning(second, "differs from SQL node 57: view `shop`.`of_scratch` is missing there")

	c.step("a replacement gets the current objects, and names what needs the operator")
	c.kill(sqlID)
	c.session(c.dbOf(second), "CREATE TABLE shop.scratch (id INT PRIMARY KEY) ENGINE=InnoDB",
		"ALTER VIEW shop.of_scratch AS SELECT id FROM shop.scratch")
	c.launchNewSQLNode(sqlID)
	c.awaitCopy(sqlID)
	c.expectLocalObjects(sqlID, 3, "DISABLED")
	c.expectWarning(sqlID, "are now disabled: `shop`.`nightly`")
	c.expectWarning(sqlID, "cannot create view `shop`.`of_scratch`")
	must(t, os.Remove(filepath.Join(c.nodes[sqlID].cfg.Dir, sqlnode.CopyNotesFile)))
	c.session(c.dbOf(second), "DROP VIEW shop.of_scratch")
	c.publish(second, sqlID)
	c.expectWarning(sqlID, "")

	c.step("the last SQL node is replaced, and its events run again")
	c.kill(second)
	c.change(func() { c.topology.Services = c.topology.Services[:len(c.topology.Services)-1] })
	c.session(c.db(), "ALTER EVENT shop.nightly ENABLE")
	c.publish(sqlID)
	c.kill(sqlID)
	c.launchNewSQLNode(sqlID)
	c.awaitCopy(sqlID)
	c.expectLocalObjects(sqlID, 4, "ENABLED")
	c.expectWarning(sqlID, "that SQL node 57 had at")

	c.step("a connection pool is rolled out")
	c.rollOutPool(3, 1, 2, sqlID)
	c.expectPool("57,153,169")

	c.step("the pool keeps working until its SQL node has restarted with a smaller pool")
	c.parameters[poolKey] = "2"
	c.succeed(49, model.OpConfigure, model.Args{})
	c.restart(1)
	c.expectPool("57,153,169")
	c.rollOutPool(2, sqlID)
	c.expectPool("57,169")
}

// rollOutPool changes the size of the pools, and checks that only the given nodes ask to restart.
func (c *realCluster) rollOutPool(size int, restarts ...int) {
	c.t.Helper()
	c.parameters[poolKey] = fmt.Sprint(size)
	for _, id := range []int{49, 1, 2, sqlID} {
		if blockers := c.succeed(id, model.OpPreflight, model.Args{}).Blockers; len(blockers) > 0 {
			c.t.Fatalf("node %d: %q", id, blockers)
		}
		needed := c.succeed(id, model.OpConfigure, model.Args{}).RestartNeeded
		if needed != slices.Contains(restarts, id) {
			c.t.Fatalf("node %d asks for a restart: %t", id, needed)
		}
		if needed {
			c.restart(id)
		}
		c.succeed(id, model.OpVerify, model.Args{})
		c.expectNeeds("", id)
	}
}

// expectPool checks the node IDs with which the SQL node is connected to data node 1.
func (c *realCluster) expectPool(want string) {
	c.t.Helper()
	c.await(func() error {
		if got := c.session(c.db(), "SELECT GROUP_CONCAT(remote_node_id ORDER BY remote_node_id) FROM ndbinfo.transporters "+
			"WHERE node_id = 1 AND remote_node_id BETWEEN 57 AND 184 AND CAST(status AS BINARY) = 'CONNECTED'"); got != want {
			return fmt.Errorf("the pool has the node IDs %s, want %s", got, want)
		}
		return nil
	})
	c.write(10)
}

func TestRealFullTable(t *testing.T) {
	c := newRealCluster(t, 49, 1, 2, sqlID)
	c.exec("CREATE DATABASE shop", "CREATE TABLE shop.big (id BIGINT UNSIGNED PRIMARY KEY, pad VARBINARY(8000)) "+
		"ENGINE=NDB COMMENT='NDB_TABLE=NOLOGGING=1'") // the small redo log would slow the inserts down
	c.checkAccessSettings()
	readOnly := func() string {
		c.tendSQLNodes()
		in := c.status(sqlID)
		if !in.Healthy || !in.Writable {
			t.Errorf("the SQL node is out of service: %s", in.Reason)
		}
		return in.ReadOnly
	}
	const erRecordFileFull = 1114
	for rows := 0; ; rows += 10 {
		if rows == 2000 && readOnly() != "" {
			t.Errorf("DataMemory is half empty, but: %s", readOnly())
		}
		_, err := c.db().Exec("INSERT INTO shop.big VALUES " + strings.Repeat(", (UUID_SHORT(), REPEAT('x', 8000))", 10)[1:])
		if number := sqlrow.ErrorNumber(err); number == erRecordFileFull {
			break
		} else if number != 1297 { // a temporary error
			must(t, err)
		}
	}
	if got := readOnly(); !strings.Contains(got, "table is full") {
		t.Errorf("inserts fail, but the status says %q", got)
	}
	data := c.nodes[1].Engine.(*dataNode)
	data.Seen.Update(func(m *datanode.Measurements) { m.Asked = time.Time{} })
	must(t, data.Tend(t.Context()))
	if d := c.status(1).Detail.Node; !d.MemoryIsShort() {
		t.Errorf("inserts fail without a warning, at %s of %s", d.MemoryUsed.Human(), d.MemoryTotal.Human())
	} else {
		t.Logf("inserts fail at %s of %s", d.MemoryUsed.Human(), d.MemoryTotal.Human())
	}
	c.exec("DROP TABLE shop.big")
	c.awaitStatus(sqlID, func(model.Instance) bool { return readOnly() == "" })
	c.checkStalledCommits()
}

// checkStalledCommits suspends a data node for less time than NDB needs to declare it dead.
func (c *realCluster) checkStalledCommits() {
	c.step("an idle cluster has not stalled")
	idle := time.Now()
	c.awaitStatus(sqlID, func(in model.Instance) bool {
		if in.CommitsStalled {
			c.t.Fatal("commits have stalled")
		}
		return time.Since(idle) > 2*sqlnode.EpochDelayLimit
	})

	c.step("an unresponsive data node stalls the epochs")
	n := c.nodes[sqlID].Engine.(*sqlNode)
	stalled := func() bool { // Status would not get this far if its probe needs the silent node
		return n.Monitor.Epochs.Stalled(time.Now(), 0, func() string { return sqlnode.ReadEpochs(c.t.Context(), c.db()) })
	}
	worker := c.status(2).PID
	must(c.t, syscall.Kill(worker, syscall.SIGSTOP))
	c.await(func() error {
		if !stalled() {
			return errors.New("no stall has been noticed")
		}
		return nil
	})
	must(c.t, syscall.Kill(worker, syscall.SIGCONT))
	c.awaitStatus(sqlID, func(in model.Instance) bool { return in.Writable && !in.CommitsStalled })

	c.step("an SQL node keeps its clients while the data nodes stall")
	workers := []int{c.status(1).PID, worker}
	signal := func(s syscall.Signal) {
		for _, pid := range workers {
			must(c.t, syscall.Kill(pid, s))
		}
	}
	signal(syscall.SIGSTOP)
	in := c.status(sqlID)
	signal(syscall.SIGCONT)
	if !in.Writable || !in.CommitsStalled || in.Healthy {
		c.t.Errorf("during the stall: %+v", in)
	}
	c.awaitStatus(sqlID, func(in model.Instance) bool { return in.Healthy })
}

// checkAccessSettings tries the settings that refuse applications but not the agent.
func (c *realCluster) checkAccessSettings() {
	c.t.Helper()
	for _, tt := range []struct {
		name, value, want string
		serves            bool
	}{
		{"offline_mode", "ON", "offline_mode is ON", false},
		{"read_only", "ON", "read_only is ON", true},
		{"max_connections", "1", "Too many connections", true},
	} {
		c.session(c.db(), "SET GLOBAL "+tt.name+" = "+tt.value)
		in := c.status(sqlID)
		if in.Healthy != tt.serves || in.Writable != tt.serves || !strings.Contains(fmt.Sprint(in.Reason, in.ReadOnly, in.Warnings), tt.want) {
			c.t.Errorf("with %s = %s: %+v", tt.name, tt.value, in)
		}
		c.session(c.db(), "SET GLOBAL "+tt.name+" = DEFAULT")
		c.expectWarning(sqlID, "")
	}
}

// checkAccountMigration makes the SQL node look like one of MySQL 8.0. The grant tables are edited
// directly, because a newer server would refuse such accounts.
func (c *realCluster) checkAccountMigration() {
	c.t.Helper()
	n := c.nodes[sqlID].Engine.(*sqlNode)
	var actual local.Launch
	must(c.t, n.ReadRecord(workdir.LaunchFile, &actual))
	old, next := actual, "8.4.0"
	if old.Version = "8.0.40"; n.Product.RonDB {
		old.Version, next = "22.10.9", "24.10.0"
	}
	must(c.t, n.WriteRecord(workdir.LaunchFile, old))
	expect := func(parameters params, want ...string) {
		c.t.Helper()
		blockers := c.succeed(sqlID, model.OpPreflight, model.Args{Version: next, Parameters: parameters}).Blockers
		blockers = slices.DeleteFunc(blockers, func(text string) bool { return !strings.Contains(text, "'legacy'@'%'") })
		if !slices.EqualFunc(blockers, want, strings.Contains) {
			c.t.Errorf("with %v: got %q, want %q", parameters, blockers, want)
		}
	}
	c.session(c.db(), "CREATE USER legacy IDENTIFIED BY 'password'",
		"INSERT INTO mysql.global_grants VALUES ('legacy', '%', 'SET_USER_ID', 'N')")
	expect(params{})
	c.session(c.db(), "INSERT INTO mysql.global_grants VALUES ('legacy', '%', 'NDB_STORED_USER', 'N')",
		"UPDATE mysql.user SET plugin = 'mysql_native_password' WHERE user = 'legacy'")
	expect(params{}, "REVOKE SET_USER_ID", "loose_mysql_native_password")
	expect(params{"sql/loose_mysql_native_password": "ON"}, "REVOKE SET_USER_ID")
	c.session(c.db(), "DROP USER legacy")
	must(c.t, n.WriteRecord(workdir.LaunchFile, actual))
}
