package ndb

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"slices"
	"strings"
	"testing"

	"ferryman/dbhooks"
	"ferryman/dbhooks/ndb/internal/backup"
	"ferryman/dbhooks/ndb/internal/mgm"
	"ferryman/dbhooks/ndb/internal/mgm/fake"
	"ferryman/dbhooks/ndb/internal/ndbinfo"
	"ferryman/dbhooks/ndb/internal/product"
	"ferryman/dbhooks/ndb/internal/sqlobjects"
	"ferryman/dbhooks/ndb/internal/workdir"
	"ferryman/model"
)

// fakeTools are scripts that keep the user's tables in a file, and log their work in another.
// ndb_restore fails to load rows while the file "full" exists.
var fakeTools = map[string]string{
	"ndb_show_tables": "cat system tables",
	"ndb_drop_table":  "echo drop >>log; : >tables",
	"ndb_restore": `case "$*" in
*--rewrite-database*) echo objects >>log; [ ! -e unreadable ] || { cat objects >>tables; exit 1; } ;;
*--restore-meta*) echo schema >>log; cp loaded tables ;;
*--restore-data*) echo rows >>log; [ ! -e full ] || { echo "827: Out of memory" >&2; exit 1; } ;;
*--rebuild-indexes*) echo indexes >>log ;;
esac`,
}

func tableLine(kind, database, name string) string {
	return fmt.Sprintf("7\t'%s'\t'Online'\t'Yes'\t'%s'\t'def'\t'%s'\n", kind, database, name)
}

func TestRestoreDropsOnlyItsOwnTables(t *testing.T) {
	t.Parallel()
	orders := tableLine("UserTable", "shop", "orders")
	interrupted := func(c *fakeCluster, phase backup.LoadPhase, mode mgm.State) {
		must(c.t, c.WriteRecord(backup.LoadFile, backup.LoadRecord{Restore: 5, Phase: phase, API: 255}))
		c.create("tables", orders)
		for id := 1; id <= 4; id++ {
			c.setState(id, mode)
		}
	}
	for name, tt := range map[string]struct {
		prepare     func(*fakeCluster)
		log, err    string
		final       bool // the error ends the restore
		stillSingle bool
	}{
		"an empty cluster": {prepare: func(*fakeCluster) {}, log: "schema rows rows indexes objects"},
		"definitions that cannot be loaded": {
			prepare: func(c *fakeCluster) {
				c.create("unreadable", "")
				c.create("objects", tableLine("UserTable", sqlobjects.RestoredDatabase, sqlobjects.TableName))
				c.create("release/bin/ndb_drop_table", fmt.Sprintf("#!/bin/sh\necho \"drop $*\" | grep -o 'drop\\|shop' >>'%s'\n", c.Path("log")))
			},
			log: "schema rows rows indexes objects drop",
		},
		"a cluster with a table": {
			prepare: func(c *fakeCluster) { c.create("tables", orders) }, err: "shop.orders", final: true,
		},
		"an operator's single user mode": {
			prepare: func(c *fakeCluster) { c.setState(2, mgm.SingleUser) },
			err:     "EXIT SINGLE USER MODE", final: true, stillSingle: true,
		},
		"SQL nodes that have never run": {
			prepare: func(c *fakeCluster) { c.create("system", tableLine("SystemTable", "sys", "SYSTAB_0")) },
			err:     "mysql.ndb_apply_status",
		},
		"an unreadable table list": {prepare: func(c *fakeCluster) { c.create("system", "?\n") }, err: "no system table"},
		"too little memory": {
			prepare: func(c *fakeCluster) { c.create("backup/"+backup.SummaryName, `{"memory":1000000}`) },
			err:     "raise DataMemory", final: true,
		},
		"a load that fails": {
			prepare: func(c *fakeCluster) { c.create("full", "") }, log: "schema rows drop", err: "827", final: true,
		},
		"a table that was created at the last moment": {
			prepare: func(c *fakeCluster) { interrupted(c, backup.LoadEntering, mgm.SingleUser) }, err: "shop.orders", final: true,
		},
		"an interrupted load": {
			prepare: func(c *fakeCluster) { interrupted(c, backup.LoadRunning, mgm.SingleUser) },
			log:     "drop schema rows rows indexes objects",
		},
		"an interrupted load that clients could use": {
			prepare: func(c *fakeCluster) { interrupted(c, backup.LoadRunning, mgm.Started) },
			err:     "single user mode ended", final: true,
		},
		"single user mode on only some nodes": {
			prepare: func(c *fakeCluster) { interrupted(c, backup.LoadRunning, mgm.SingleUser); c.setState(3, mgm.Started) },
			err:     "single user mode ended", final: true,
		},
		"the only free API slot is inactive": {
			prepare: func(c *fakeCluster) { c.server.Update(func(s *fake.State) { s.Inactive[255] = true }) },
			err:     "free [api] slot",
		},
		"a data node that is starting": {prepare: func(c *fakeCluster) { c.setState(3, mgm.Starting) }, err: "is starting"},
		"no contact with the data nodes after the load": {
			prepare: func(c *fakeCluster) { interrupted(c, backup.LoadLeaving, mgm.NoContact) }, err: "no data node is running",
		},
		"the record of another cluster's restore": {
			prepare: func(c *fakeCluster) {
				must(c.t, c.WriteRecord(backup.LoadFile, backup.LoadRecord{Restore: 5, Phase: backup.LoadFinished}))
				job := dbhooks.BackupJob{Restore: 5, Dir: c.Path("backup"), Home: c.Path("release")}
				must(c.t, c.engine.(*dataNode).BeforeDownload(c.t.Context(), job))
			},
			log: "schema rows rows indexes objects",
		},
		"an interruption after the load": {prepare: func(c *fakeCluster) { interrupted(c, backup.LoadLeaving, mgm.SingleUser) }},
	} {
		c := newFakeCluster(t, product.NDB, 1)
		c.server.Update(func(s *fake.State) {
			s.Nodes = append(s.Nodes, mgm.Node{ID: 255, Type: mgm.API, State: mgm.NoContact})
		})
		system := tableLine("SystemTable", "sys", "SYSTAB_0") + tableLine("UserTable", "mysql", "NDB$BLOB_4_3")
		for _, name := range ndbinfo.SystemTables {
			system += tableLine("UserTable", "mysql", name)
		}
		for name, content := range map[string]string{
			"system": system, "tables": "", "loaded": orders, "backup/node-1/BACKUP-9/a": "", "backup/node-2/BACKUP-9/a": "",
		} {
			c.create(name, content)
		}
		for name, script := range fakeTools {
			c.create("release/bin/"+name, fmt.Sprintf("#!/bin/sh\ncd '%s'\n%s\n", c.Cfg.Dir, script))
		}
		tt.prepare(c)
		job := dbhooks.BackupJob{Restore: 5, Dir: c.Path("backup"), Home: c.Path("release")}
		for attempt := 1; attempt <= 2; attempt++ { // the second must change nothing
			_, err := c.engine.(*dataNode).InstallSnapshot(t.Context(), job)
			log, _ := os.ReadFile(c.Path("log"))
			if got := strings.Join(strings.Fields(string(log)), " "); got != tt.log || (err == nil) != (tt.err == "") ||
				!strings.Contains(fmt.Sprint(err), tt.err) || errors.Is(err, model.ErrInvalid) != tt.final {
				t.Errorf("%s, attempt %d: ran %q with error %v; want %q and %q", name, attempt, got, err, tt.log, tt.err)
			}
		}
		if warnings := c.status().Warnings; strings.Contains(fmt.Sprint(warnings), "only the tables") != workdir.Exists(c.Path("unreadable")) {
			t.Errorf("%s: got the warnings %q", name, warnings)
		}
		c.server.Update(func(s *fake.State) {
			if slices.ContainsFunc(s.Nodes, func(n mgm.Node) bool { return n.State == mgm.SingleUser }) != tt.stillSingle {
				t.Errorf("%s: the nodes are left as %+v", name, s.Nodes)
			}
		})
	}
}

// readyDataNode returns the stream of a data node that is ready for a backup, but sends no files.
func readyDataNode(context.Context, string) (io.ReadWriteCloser, error) {
	return struct {
		io.ReadCloser
		io.Writer
	}{io.NopCloser(strings.NewReader("\x00")), io.Discard}, nil
}

func TestNoBackupBeginsDuringASchemaChange(t *testing.T) {
	t.Parallel()
	c := newFakeCluster(t, product.NDB, 1)
	c.tables["operations"] = "node_id\ttableid\top\n1\t2\t3\n"
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	_, err := c.engine.(*dataNode).CreateSnapshot(ctx, dbhooks.BackupJob{Dial: readyDataNode, Progress: func(model.Work) { cancel() }}, nil)
	if !errors.Is(err, context.Canceled) || strings.Contains(err.Error(), "failed") || c.sent("start backup") > 0 {
		t.Errorf("got %v after %d requests for a backup", err, c.sent("start backup"))
	}
}

func FuzzDictionaryListsEveryTable(f *testing.F) {
	f.Add("odd, -d.b", "--it's")
	f.Add("a'\t'def", "two\nlines")
	f.Fuzz(func(t *testing.T, database, name string) {
		if database == "mysql" || strings.Contains(name+database, "NDB$BLOB_") {
			return
		}
		if len(ndbinfo.ParseDictionary(tableLine("UserTable", database, name)).UserTables()) == 0 {
			t.Errorf("table %q.%q is overlooked", database, name)
		}
	})
}

func TestVerificationOfRonDBRespectsItsMemory(t *testing.T) {
	t.Parallel()
	limits := backup.PlanScratch(product.RonDB, params{"MaxNoOfTables": "9000", "MaxNoOfTriggers": "0"}).Parameters
	if limits["maxnooftables"] != "9000" || limits["maxnooftriggers"] != backup.AutomaticLimits["maxnooftriggers"] {
		t.Errorf("got %v, want the cluster's own limits, or else RonDB's", limits)
	}
	if got, want := limits["schemamemory"], fmt.Sprint(432<<20); got != want {
		t.Errorf("got SchemaMemory %q for 9000 tables, want %s; with less than 128M, RonDB does not start", got, want)
	}
	c := newFakeCluster(t, product.RonDB, 1)
	c.create("backup/node-1/BACKUP-9/a", "")
	d := c.engine.(*dataNode)
	d.memory.HostMemory = func(int) (total, available model.Bytes) { return 64 << 30, 1500 << 20 }
	job := dbhooks.BackupJob{Dir: c.Path("backup"), Home: c.release("24.10.15", "ndb_restore")}
	expectError(t, d.CheckSnapshot(t.Context(), job), "TotalMemoryConfig")
}
