package ndb

import (
	"context"
	"database/sql"
	"fmt"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"ferryman/dbhooks"
	"ferryman/dbhooks/ndb/internal/sqlnode"
	"ferryman/dbhooks/ndb/internal/sqlobjects"
	"ferryman/model"
)

func TestRealRestoreRecreatesObjects(t *testing.T) {
	const other = sqlID + 1
	c := newRealCluster(t, 49, 1, 2, sqlID, other)
	ctx, d := t.Context(), c.nodes[1].Engine.(*dataNode)
	if _, err := d.Programs.Tool(c.releases[0], "ndb_restore"); err != nil {
		t.Skip(err)
	}
	on := func(id int, statements ...string) {
		t.Helper()
		for _, statement := range statements {
			if _, err := c.dbOf(id).Exec(statement); err != nil {
				t.Fatalf("%s: %v", statement, err)
			}
		}
	}
	expect := func(id int, query, want string) {
		t.Helper()
		var got string
		if err := c.dbOf(id).QueryRow(query).Scan(&got); err != nil || got != want {
			t.Errorf("SQL node %d: %s: got %q, %v; want %q", id, query, got, err, want)
		}
	}
	on(sqlID, "CREATE DATABASE shop", "CREATE TABLE shop.orders (id INT PRIMARY KEY) ENGINE=NDB",
		"CREATE TABLE shop.audit (id INT PRIMARY KEY) ENGINE=NDB", "INSERT INTO shop.orders VALUES (1)")
	for _, id := range []int{sqlID, other} {
		on(id, "CREATE VIEW shop.total AS SELECT COUNT(*) n FROM shop.orders", "CREATE PROCEDURE shop.nothing() DO 1",
			"CREATE TRIGGER shop.audited AFTER INSERT ON shop.orders FOR EACH ROW INSERT INTO shop.audit VALUES (NEW.id)",
			"CREATE TABLE shop.local (n INT) ENGINE=InnoDB", "CREATE VIEW shop.lost AS SELECT n FROM shop.local",
			"CREATE USER reader IDENTIFIED BY 'r'", "GRANT SELECT ON shop.total TO reader",
			"CREATE USER kept IDENTIFIED BY 'old'", "GRANT ALL ON shop.* TO kept")
	}
	on(other, "CREATE EVENT shop.nightly ON SCHEDULE EVERY 1 DAY DO DO 1")
	on(sqlID, "CREATE USER app IDENTIFIED BY 'a'", "GRANT INSERT ON shop.* TO app", "GRANT SELECT ON shop.total TO app",
		"GRANT BACKUP_ADMIN, NDB_STORED_USER, XA_RECOVER_ADMIN ON *.* TO app")
	for _, id := range []int{sqlID, other} { // a GRANT of NDB_STORED_USER would crash the other node
		on(id, "CREATE USER caller IDENTIFIED BY 'c'", "GRANT EXECUTE ON PROCEDURE shop.nothing TO caller",
			"INSERT INTO mysql.global_grants VALUES ('caller', '%', 'NDB_STORED_USER', 'N')")
	}
	on(sqlID, "FLUSH PRIVILEGES")
	c.publish(sqlID, other)
	job := c.backUp()

	c.step("everything is lost, except for an account that has changed")
	on(sqlID, "DROP DATABASE shop", "DROP USER app")
	on(other, "DROP DATABASE shop") // it has kept the database, for its local objects
	for _, id := range []int{sqlID, other} {
		on(id, "DELETE FROM mysql.global_grants WHERE user = 'caller'", "DROP USER reader, caller",
			"ALTER USER kept IDENTIFIED BY 'new'", "REVOKE ALL ON shop.* FROM kept")
	}
	c.publish(sqlID, other)
	job.Restore = 1
	_, err := d.InstallSnapshot(ctx, job)
	must(t, err)
	c.change(func() { c.restored = time.Now() })

	c.step("an SQL node serves once it has its objects, without waiting for the other")
	tend := func(ids ...int) {
		for _, id := range ids {
			n := c.nodes[id].Engine.(*sqlNode)
			if must(t, n.Tend(ctx)); n.publisher.LastError() != nil {
				t.Log(n.publisher.LastError())
			}
		}
	}
	if in := c.awaitStatus(sqlID, func(in model.Instance) bool { return in.Healthy }); in.Writable {
		t.Error("the node serves without its triggers")
	}
	c.awaitStatus(sqlID, func(in model.Instance) bool { tend(sqlID); return in.Writable })
	if expect(sqlID, "SELECT n FROM shop.total", "1"); t.Failed() {
		return
	}
	expect(other, "SELECT COUNT(*) FROM mysql.user WHERE user = 'app'", "0")

	c.step("a backup waits for the other, so that it has the objects of both")
	waiting, cancel := context.WithCancel(ctx)
	defer cancel()
	_, err = d.CreateSnapshot(waiting, dbhooks.BackupJob{Dial: readyDataNode, Progress: func(w model.Work) {
		if cancel(); !strings.Contains(w.What, "to recreate") {
			t.Errorf("the backup %s", w.What)
		}
	}}, nil)
	expectError(t, err, "canceled")

	c.step("the stored account is distributed once both have theirs")
	const leftovers = "SELECT COUNT(*) FROM information_schema.schemata WHERE schema_name = '" + sqlobjects.RestoredDatabase + "'"
	c.await(func() error {
		tend(other, sqlID)
		var n int
		if must(t, c.db().QueryRow(leftovers).Scan(&n)); n > 0 {
			return fmt.Errorf("%s still exists", sqlobjects.RestoredDatabase)
		}
		return nil
	})
	tend(other, sqlID)
	for i, id := range []int{sqlID, other} {
		for login, statement := range map[string]string{
			"app:a": fmt.Sprintf("INSERT INTO shop.orders VALUES (%d)", 2+i), "reader:r": "SELECT * FROM shop.total",
			"kept:new": "DO 1", "caller:c": "CALL shop.nothing()",
		} {
			db, err := sql.Open("mysql", login+"@tcp("+c.nodes[id].cfg.Address+")/")
			must(t, err)
			if _, err := db.Exec(statement); err != nil {
				t.Errorf("SQL node %d as %s: %v", id, login, err)
			}
			must(t, db.Close())
		}
		expect(id, leftovers, "0")
		expect(id, "SELECT COUNT(*) FROM mysql.db WHERE user = 'kept'", "0")
		expect(id, "SELECT GROUP_CONCAT(user, ' ', priv ORDER BY priv) FROM mysql.global_grants WHERE host = '%'",
			"app BACKUP_ADMIN,app NDB_STORED_USER,app XA_RECOVER_ADMIN")
		expect(id, "SELECT COALESCE(MAX(status), 'none') FROM information_schema.events", []string{"none", "DISABLED"}[i])
		in := c.status(id)
		t.Log(strings.Join(in.Warnings, "\n"))
		for _, want := range []string{
			"accounts `app`@`%`, `caller`@`%`, `reader`@`%` with", "cannot create view `shop`.`lost`", "`caller`@`%` is local now",
		} {
			if !in.Writable || !slices.ContainsFunc(in.Warnings, func(w string) bool { return strings.Contains(w, want) }) {
				t.Errorf("SQL node %d: writable %t, and no warning with %q", id, in.Writable, want)
			}
		}
		list, err := os.ReadFile(c.nodes[id].cfg.Dir + "/" + sqlnode.RecreatedFile)
		if err != nil || !strings.Contains(string(list), "trigger `shop`.`audited`") || strings.Contains(string(list), "kept") {
			t.Errorf("SQL node %d lists %q, %v", id, list, err)
		}
	}
	expect(sqlID, "SELECT COUNT(*) FROM shop.audit", "2")
	on(sqlID, "DROP USER app")
	tend(other, sqlID)
	expect(other, "SELECT COUNT(*) FROM mysql.user WHERE user = 'app'", "0")
}
