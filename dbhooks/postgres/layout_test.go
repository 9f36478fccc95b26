package postgres_test

import (
	"context"
	"os"
	"path/filepath"
	"testing"
	"time"

	"ferryman/model"
)

// The host's configuration is outside the data directory, as on Debian. It takes effect, is not
// modified, and locates the data.
func TestConfigurationOutsideTheDataDirectory(t *testing.T) {
	t.Parallel()
	program, host := server(t), t.TempDir()
	write := func(name, text string) string {
		t.Helper()
		path := filepath.Join(host, name)
		if err := os.MkdirAll(filepath.Dir(path), 0o700); err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
		return path
	}
	data := filepath.Join(host, "lib", "main")
	if err := os.MkdirAll(filepath.Dir(data), 0o700); err != nil {
		t.Fatal(err)
	}
	rules := write("etc/pg_hba.conf", "host all all 127.0.0.0/8 scram-sha-256\n")
	write("etc/conf.d/own.conf", "work_mem = 6MB\nmaintenance_work_mem = 60MB\n")
	text := "data_directory = '" + data + "'\nhba_file = '" + rules + "'\nport = 1\nwork_mem = 5MB\nunix_socket_directories = ''\ninclude_dir = 'conf.d'\n"
	own := write("etc/postgresql.conf", text)

	n := newInstance(t, program, map[string]string{"config_file": own})
	n.must(model.OpConfigure, model.Args{Parameters: map[string]string{"maintenance_work_mem": "70MB"}})
	n.start()
	n.must(model.OpInitialise, model.Args{})
	for name, want := range map[string]string{"work_mem": "6MB", "maintenance_work_mem": "70MB", "data_directory": data, "hba_file": rules} {
		if got := n.ask("show " + name); got != want {
			t.Errorf("%s: got %q, want %q", name, got, want)
		}
	}
	n.ask("alter system set maintenance_work_mem = '50MB'")
	with := model.Args{Parameters: map[string]string{"maintenance_work_mem": "80MB", "max_connections": "90"}}
	if r := n.must(model.OpConfigure, with); !r.RestartNeeded {
		t.Errorf("another max_connections: got %+v, want a restart", r)
	}
	if got := n.ask("show maintenance_work_mem"); got != "80MB" {
		t.Errorf("maintenance_work_mem, over ALTER SYSTEM: got %q, want 80MB", got)
	}
	if now, err := os.ReadFile(own); err != nil || string(now) != text {
		t.Errorf("the host's own configuration: got %q, %v; want it untouched", now, err)
	}
}

// A replica's limits must be at least its primary's, so a decrease is applied to the primary first.
func TestPreflightOrdersParameterChanges(t *testing.T) {
	t.Parallel()
	n := newInstance(t, server(t), nil)
	n.start()
	n.must(model.OpInitialise, model.Args{})
	tests := []struct {
		parameters   map[string]string
		primaryFirst bool
		blockers     int
	}{
		{map[string]string{"max_connections": "200"}, false, 0},
		{map[string]string{"max_connections": "50"}, true, 0},
		{map[string]string{"max_connections": "50", "max_worker_processes": "20"}, true, 1},
		{map[string]string{"work_mem": "8MB"}, false, 0},
		{nil, false, 0},
		{map[string]string{"work_mem": "8 apples"}, false, 1},
		{map[string]string{"no_such_thing": "1"}, false, 1},
		{map[string]string{"port": "1"}, false, 1},
		{map[string]string{"wal_level": "minimal"}, false, 1},
		{map[string]string{"a' = b": "1"}, false, 1},
	}
	for _, tt := range tests {
		r := n.must(model.OpPreflight, model.Args{Parameters: tt.parameters})
		if r.PrimaryFirst != tt.primaryFirst || len(r.Blockers) != tt.blockers {
			t.Errorf("%v: got %+v, want the primary first: %t, and %d blockers", tt.parameters, r, tt.primaryFirst, tt.blockers)
		} else if tt.blockers > 0 {
			t.Logf("%v: %s", tt.parameters, r.Blockers)
		}
	}
}

// With synchronous replication, no commit is acknowledged until a replica has it, and the instance
// reports how many replicas it needs.
func TestSynchronousReplication(t *testing.T) {
	t.Parallel()
	primary, replica := pair(t, server(t), nil)
	primary.ask("create table kv (k text)")
	primary.must(model.OpConfigure, model.Args{Parameters: map[string]string{"synchronous_standby_names": `ANY 1 ("` + replica.cfg.Address + `")`}})
	if in := primary.until("it is the primary", func(in model.Instance) bool { return in.Writable }); in.SyncReplicas != 1 {
		t.Errorf("sync replicas: got %d, want 1", in.SyncReplicas)
	}
	primary.ask("insert into kv values ('held')")
	replica.must(model.OpFence, model.Args{Epoch: 1})
	<-replica.ended
	if got := primary.ask("set statement_timeout = '300ms'; select count(*) from kv"); got != "1" {
		t.Errorf("rows: got %s, want 1", got)
	}
	c, err := client(t.Context(), primary.cfg, "postgres")
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close(t.Context())
	ctx, cancel := context.WithTimeout(t.Context(), 300*time.Millisecond)
	defer cancel()
	if _, err := c.Exec(ctx, "insert into kv values ('alone')").ReadAll(); err == nil {
		t.Error("a write that no replica has was acknowledged")
	}
}
