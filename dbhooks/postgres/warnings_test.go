package postgres_test

import (
	"context"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"ferryman/dbhooks/postgres"
	"ferryman/model"
)

func TestSettingsThatOverrideTheDesiredStateAreReported(t *testing.T) {
	t.Parallel()
	o := newObserved(t, map[string]string{"work_mem": "8MB"})
	n := o.primary
	sync := model.Args{Sync: &model.Sync{Replicas: 1, Of: []string{o.replica.cfg.Address}}}
	n.must(model.OpSync, sync)
	for _, scope := range []string{"DATABASE postgres", "ROLE agent", "ROLE agent IN DATABASE app", "ROLE ALL"} {
		o.admin("alter " + scope + " set synchronous_commit = 'OFF'")
		n.replaceEngine()
		n.must(model.OpSync, sync)
		if in := n.untilWithUpkeep(scope, warnsOf("for "+scope+",")); in.SyncReplicas != 1 {
			t.Errorf("%s: got %d synchronous replicas, want 1", scope, in.SyncReplicas)
		}
		o.admin("alter " + scope + " reset all")
	}
	o.admin("alter system set work_mem = '9MB'")
	n.untilWithUpkeep("ALTER SYSTEM is reported", warnsOf("desired state for work_mem"))
	o.admin("alter system reset work_mem")
	n.untilWithUpkeep("nothing is overridden", noWarnings)
}

func TestExhaustedConnectionsAreReported(t *testing.T) {
	t.Parallel()
	// The agent's own session takes the only slot that is not reserved.
	o := newObserved(t, map[string]string{"max_connections": "20", "superuser_reserved_connections": "19"})
	o.primary.untilWithUpkeep("the limit is reported", warnsOf("new clients cannot connect"))
}

func TestBlockedLoginsAreReported(t *testing.T) {
	t.Parallel()
	o := newObserved(t, nil)
	n := o.primary
	holder := n.openSession("template1")
	n.until("it has a session", observable)
	for _, lock := range []string{"reindex table pg_class", "lock pg_database"} {
		holder("begin; " + lock)
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		// The abandoned backend keeps waiting.
		if conn, err := client(ctx, n.cfg, "template1"); err == nil {
			t.Fatal("a client connected despite", lock, conn.Close(ctx))
		}
		cancel()
		n.untilWithUpkeep(lock+" is reported", func(in model.Instance) bool {
			return strings.Contains(in.Saturated, "pg_locks")
		})
		holder("rollback")
		n.untilWithUpkeep("the warning ends", noWarnings)
	}
}

func TestEditedAccessRulesAreReported(t *testing.T) {
	t.Parallel()
	n := newInstance(t, server(t), nil).bootstrap()
	const rule = "host all all 127.0.0.0/8 scram-sha-256"
	n.must(model.OpConfigure, model.Args{Parameters: map[string]string{model.ParameterAccess: rule}})
	path := n.ask("select current_setting('hba_file')")
	edit := func(old, new string, reported int) {
		text, err := os.ReadFile(path)
		succeed(t, err)
		succeed(t, os.WriteFile(path, []byte(strings.Replace(string(text), old, new, 1)), 0o600))
		n.ask("select pg_reload_conf()")
		n.untilWithUpkeep("the status follows "+new, func(in model.Instance) bool { return len(in.Overridden) == reported })
	}
	const added = "host shop shop all reject\n"
	edit(rule, added+rule, 1)
	edit(added, "# "+added, 0)
}

func TestServerWideSynchronousCommitIsReported(t *testing.T) {
	t.Parallel()
	o := newObserved(t, nil)
	sync := model.Args{Sync: &model.Sync{Replicas: 1, Of: []string{o.replica.cfg.Address}}}
	o.primary.must(model.OpSync, sync)
	o.admin("alter system set synchronous_commit = local")
	o.admin("select pg_reload_conf()")
	const remedy = "ALTER SYSTEM RESET synchronous_commit"
	o.primary.untilWithUpkeep("the setting is reported", warnsOf(remedy))
	if _, err := o.primary.try(model.OpSync, sync); err == nil || !strings.Contains(err.Error(), remedy) {
		t.Errorf("sync: got %v, want %q", err, remedy)
	}
}

func TestStalledStreamIsReportedAndRestarted(t *testing.T) {
	t.Parallel()
	o := newObserved(t, map[string]string{
		"wal_receiver_timeout": "0", "logging_collector": "on", "log_destination": "csvlog",
	})
	sender, err := strconv.Atoi(o.admin("select pid from pg_stat_replication where state <> 'startup'"))
	if err == nil {
		err = syscall.Kill(sender, syscall.SIGSTOP)
	}
	if err != nil {
		t.Fatal(err)
	}
	o.admin("create table t ()")
	o.replica.untilWithUpkeep("the stall is found", func(in model.Instance) bool {
		return !in.Healthy && !in.Streaming && strings.Contains(in.LastError, "is active for PID")
	})
	if err := syscall.Kill(sender, syscall.SIGCONT); err != nil {
		t.Fatal(err)
	}
	o.replica.until("it streams again", observable)
}

func TestAdoptionRequiresDataDir(t *testing.T) {
	t.Parallel()
	n := newInstance(t, server(t), nil)
	n.start()
	n.must(model.OpInitialise, model.Args{})
	n.cfg.Extra = map[string]string{postgres.PGData: filepath.Join(n.cfg.Dir, "data")}
	n.cfg.Dir = filepath.Join(t.TempDir(), "missing")
	n.replaceEngine()
	in := n.until("it is inspected", func(in model.Instance) bool { return in.Adoption != nil })
	if !strings.Contains(strings.Join(in.Adoption.Wrong, "\n"), "database.data_dir") {
		t.Errorf("got %q, want database.data_dir named", in.Adoption.Wrong)
	}
}

func TestCorruptControlFileIsReportedAsDamage(t *testing.T) {
	t.Parallel()
	_, n := pair(t, server(t), nil)
	n.must(model.OpFence, model.Args{Epoch: 1})
	<-n.ended
	if err := os.Truncate(filepath.Join(n.cfg.Dir, "data", "global", "pg_control"), 10); err != nil {
		t.Fatal(err)
	}
	if in, err := n.Status(t.Context()); err != nil || in.Running || !in.Initialised || !in.Diverged {
		t.Errorf("got %+v, %v; want a stopped server whose data must be replaced", in, err)
	}
}

func TestUnwritableTablespaceIsReported(t *testing.T) {
	t.Parallel()
	n := newInstance(t, server(t), nil).bootstrap()
	dir := n.addTablespace()
	succeed(t, os.Chmod(dir, 0o500)) // as the agent's unit sees it
	n.untilWithUpkeep("it warns", warnsOf(dir+"; add that directory to database.tablespace_dirs"))
	succeed(t, os.Chmod(dir, 0o700))
	n.untilWithUpkeep("the warning ends", noWarnings)
}
