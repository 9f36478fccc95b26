package ndb

import (
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"ferryman/dbhooks"
	"ferryman/dbhooks/ndb/internal/local"
	"ferryman/dbhooks/ndb/internal/option"
	"ferryman/dbhooks/ndb/internal/sqlrow"
	"ferryman/model"
)

// TestRealNeedsOfAStart compares each verdict on a spare with what a real start does.
func TestRealNeedsOfAStart(t *testing.T) {
	c := newEmptyCluster(t)
	volume := filepath.Join(c.dir, "volume")
	c.parameters["data/FileSystemPathDD"] = volume + "/dd"
	c.parameters["data/NoOfFragmentLogFiles"] = "16"

	c.step("NDB creates only the last level of FileSystemPathDD")
	expectError(t, c.checkSpare(), volume+"/dd, does not exist")
	c.place(model.StageActive, 49, 1, 2, sqlID)
	c.startAll(RoleManagement)
	c.expectFailedStart(1, "2805", volume+"/dd, does not exist")
	must(t, os.Mkdir(volume, 0o700))
	must(t, c.checkSpare())
	c.startAll(RoleData)
	c.startAll(RoleSQL)
	c.change(func() { c.topology.Created = true })

	c.checkLockedRow()
	c.checkFullSpaces()

	c.step("a data file with an absolute name needs its directory")
	c.stop(2) // all nodes share this machine's file system
	files := filepath.Join(c.dir, "files")
	c.exec("ALTER TABLESPACE space ADD DATAFILE '" + files + "/a/data2' INITIAL_SIZE 32M ENGINE=NDB")
	if got := c.spaceWarnings(); strings.Contains(got, "tablespace") {
		t.Errorf("the warning outlasts the remedy: %s", got)
	}
	must(t, os.Rename(files, files+"-of-node-1"))
	must(t, os.WriteFile(files, nil, 0o600))
	expectError(t, c.checkSpare(), "data2, "+files+"/a, cannot be created")
	c.succeed(2, model.OpClone, model.Args{Force: true})
	c.expectFailedStart(2, "2355", "data2, "+files+"/a, cannot be created")
	must(t, os.Remove(files))
	must(t, c.checkSpare())
	c.start(2)

	c.step("a cluster that does not answer is not taken to have no files")
	c.kill(49)
	if err := c.checkSpare(); err == nil || isBlocked(err) {
		t.Errorf("got %#v, want a failure without blockers", err)
	}
}

// checkSpare runs the preflight of a data service on a new host.
func (c *realCluster) checkSpare() error {
	dir := c.t.TempDir()
	e, err := newEngine(c.product, dbhooks.Config{Address: "127.0.0.254:11860", Dir: dir, Extra: map[string]string{option.KeyTier: RoleData}})
	must(c.t, err)
	if len(c.topology.Services) > 0 {
		must(c.t, dbhooks.WriteClusterInfo(dir, dbhooks.ClusterInfo{Topology: &c.topology}))
	}
	result, err := e.Do(c.t.Context(), model.OpPreflight, model.Args{Home: c.releases[0], Parameters: maps.Clone(c.parameters)})
	if err != nil {
		return err
	}
	return local.Blocked(result.Blockers...)
}

func (c *realCluster) expectFailedStart(id int, code, want string) {
	c.t.Helper()
	c.launch(id)
	in := c.awaitStatus(id, func(in model.Instance) bool { return in.LastError != "" || in.Healthy })
	if c.t.Log(in.LastError); !strings.Contains(in.LastError, code) || !strings.Contains(in.LastError, want) {
		c.t.Fatalf("node %d: got %q, want error %s and %q", id, in.LastError, code, want)
	}
	<-c.nodes[id].exited
}

func (c *realCluster) checkLockedRow() {
	c.step("a start that waits for a row lock names the transaction and a remedy that works")
	t := c.t
	c.exec("CREATE DATABASE shop", "CREATE TABLE shop.t (id INT PRIMARY KEY, v INT) ENGINE=NDB", "INSERT INTO shop.t VALUES (1, 1)")
	c.stop(2)
	client, err := c.db().Begin()
	must(t, err)
	defer func() { _ = client.Rollback() }()
	_, err = client.Exec("UPDATE shop.t SET v = 2 WHERE id = 1")
	must(t, err)
	c.launch(2)
	warning := c.awaitStatus(2, func(in model.Instance) bool {
		must(t, c.nodes[2].Engine.(dbhooks.Tender).Tend(t.Context()))
		return len(in.Warnings) > 0 || in.Healthy
	}).Warnings
	t.Log(warning)
	remedy := regexp.MustCompile("of API node 57 .*`(SELECT .*)`").FindStringSubmatch(fmt.Sprint(warning))
	if remedy == nil {
		t.Fatalf("got the warnings %q", warning)
	}
	var session int
	must(t, c.db().QueryRow(remedy[1]).Scan(&session))
	c.exec(fmt.Sprint("KILL ", session))
	if c.awaitHealthy(2); len(c.status(2).Warnings) > 0 {
		t.Errorf("the warning outlasts the start: %q", c.status(2).Warnings)
	}
}

func (c *realCluster) spaceWarnings() string {
	c.nodes[sqlID].Engine.(*sqlNode).Monitor.DiskData.Checked = time.Time{}
	c.tendSQLNodes()
	return fmt.Sprint(c.awaitStatus(sqlID, func(in model.Instance) bool { return in.Healthy }).Warnings)
}

func (c *realCluster) checkFullSpaces() {
	c.step("a full tablespace and a full undo log are reported")
	t := c.t
	c.exec("CREATE LOGFILE GROUP logs ADD UNDOFILE 'undo1' INITIAL_SIZE 8M UNDO_BUFFER_SIZE 2M ENGINE=NDB",
		"CREATE TABLESPACE space ADD DATAFILE 'data1' USE LOGFILE GROUP logs INITIAL_SIZE 8M ENGINE=NDB",
		"CREATE TABLE shop.d (id BIGINT UNSIGNED PRIMARY KEY, v VARBINARY(2000)) TABLESPACE space STORAGE DISK ENGINE=NDB")
	if got := c.spaceWarnings(); got != "[]" {
		t.Errorf("while they are empty: %s", got)
	}
	repeatUntil := func(failure, statement, want string) {
		for range 10_000 {
			const temporary, rolledBack = 1297, 1180
			if _, err := c.db().Exec(statement); err != nil && strings.Contains(err.Error(), failure) {
				break
			} else if n := sqlrow.ErrorNumber(err); n != temporary && n != rolledBack {
				must(t, err)
			}
		}
		got := c.spaceWarnings()
		if t.Log(got); !strings.Contains(got, want) {
			t.Errorf("after %q the warnings lack %q", failure, want)
		}
	}
	repeatUntil("1114", "INSERT INTO shop.d VALUES "+strings.Repeat(", (UUID_SHORT(), 'x')", 50)[1:], "tablespace space is full")
	repeatUntil("1501", "UPDATE shop.d SET v = UUID() LIMIT 50", "ADD UNDOFILE")
	c.exec("ALTER LOGFILE GROUP logs ADD UNDOFILE 'undo2' INITIAL_SIZE 32M ENGINE=NDB")
	if got := c.spaceWarnings(); strings.Contains(got, "undo log") {
		t.Errorf("the warning outlasts the remedy: %s", got)
	}
}
