package postgres_test

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"ferryman/dbhooks"
	"ferryman/model"
)

func TestOnlyFilesThatEverySessionNeedsFailTheServer(t *testing.T) {
	t.Parallel()
	n := newInstance(t, server(t), nil).bootstrap()
	own := n.ask("select oid from pg_database where datname = 'postgres'")
	for _, tt := range []struct {
		path  string
		fails bool
	}{{".", true}, {"global/pg_filenode.map", true}, {"base", true}, {"base/" + own, false}} {
		n.until("it is healthy", observable)
		path := filepath.Join(n.cfg.Dir, "data", tt.path)
		before, err := os.Stat(path)
		succeed(t, err)
		succeed(t, os.Chmod(path, 0))
		if !tt.fails {
			n.replaceEngine()
		}
		in, err := n.Status(t.Context())
		succeed(t, os.Chmod(path, before.Mode()))
		if err != nil || in.DiskFailed != tt.fails || tt.fails && dbhooks.ClosedToWrites(in, nil) == nil {
			t.Errorf("%s is unreadable: got %+v, %v; want DiskFailed to be %t", tt.path, in, err, tt.fails)
		}
	}
	n.until("it is healthy", observable)
}

func TestSessionThatHoldsUpOthersIsNamed(t *testing.T) {
	t.Parallel()
	n := newInstance(t, server(t), nil).bootstrap()
	holder := n.openSession("postgres")
	holder("create table locked ()")
	holder("begin; select from locked")
	// The writer waits for the migration, which waits for the holder.
	for i, sql := range []string{"alter table locked add c int", "insert into locked default values"} {
		c, err := client(t.Context(), n.cfg, "postgres")
		succeed(t, err)
		defer c.Conn().Close()
		c.Exec(t.Context(), sql)
		n.until("it waits", func(model.Instance) bool {
			return holder("select count(*) from pg_locks where not granted") == fmt.Sprint(i+1)
		})
	}
	in := n.untilWithUpkeep("the holder is named", warnsOf("behind process "+holder("select pg_backend_pid()")+" "))
	if !strings.Contains(in.Warnings[0], "(2 now)") || !strings.Contains(in.Warnings[0], "idle in transaction") {
		t.Errorf("got %q", in.Warnings)
	}
	holder("rollback")
	n.untilWithUpkeep("the warning ends", noWarnings)
}

func TestLibraryThatKeepsClientsOutIsReported(t *testing.T) {
	t.Parallel()
	n := newInstance(t, server(t), nil).bootstrap()
	admin := n.openSession("postgres")
	n.until("it has a session", observable)
	admin("alter system set session_preload_libraries = missing")
	admin("select pg_reload_conf()")
	n.untilWithUpkeep("the library is named", func(in model.Instance) bool {
		return in.Healthy && strings.Contains(in.Saturated, `"missing"`)
	})
	admin("alter system reset session_preload_libraries")
	admin("select pg_reload_conf()")
	n.untilWithUpkeep("the warning ends", noWarnings)
}

func TestWraparoundIsReportedBeforeAndWhenItStopsWrites(t *testing.T) {
	t.Parallel()
	n := newInstance(t, server(t), nil).bootstrap()
	admin := n.openSession("postgres")
	admin("alter system set autovacuum = off")
	admin("select pg_reload_conf()")
	makeOld := func(column string, age int64) {
		next := map[string]string{"datfrozenxid": "txid_current()", "datminmxid": "1"}[column]
		admin(fmt.Sprintf("update pg_database set %s = ((%s + %d) %% 4294967296)::text::xid where datname = 'template0'",
			column, next, 1<<32-age))
	}
	makeOld("datminmxid", 1_600_000_000)
	n.untilWithUpkeep("multixact IDs run low", warnsOf("544 million multixact IDs are left"))
	makeOld("datfrozenxid", 1_600_000_000)
	if in := n.untilWithUpkeep("transaction IDs run low", warnsOf("544 million transaction IDs are left")); in.ReadOnly != "" {
		t.Errorf("got %q before the limit", in.ReadOnly)
	}
	makeOld("datfrozenxid", 2_145_000_000)
	n.untilWithUpkeep("writes have stopped", func(in model.Instance) bool {
		return in.Healthy && in.Refuses == "" && strings.Contains(in.ReadOnly, "VACUUM in database template0")
	})
}
