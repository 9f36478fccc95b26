package redis_test

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"ferryman/dbhooks/redis"
	"ferryman/model"
)

// warns checks that the instance's only warning contains want, or that it has none.
func (m *managed) warns(want string) {
	m.t.Helper()
	in, err := m.Status(m.t.Context())
	if err != nil || len(in.Warnings) != min(len(want), 1) || !strings.Contains(fmt.Sprint(in.Warnings), want) {
		m.t.Errorf("warnings: got %q, %v; want %q", in.Warnings, err, want)
	}
}

func (m *managed) tend() {
	m.t.Helper()
	if err := m.Tend(timeout(m.t)); err != nil {
		m.t.Fatal(err)
	}
}

func TestWritableReplicaIsMadeReadOnly(t *testing.T) {
	t.Parallel()
	primary, replica := newPair(t)
	readOnly := func(m *managed) {
		t.Helper()
		if err := m.admin.Set(t.Context(), "a", "b", 0).Err(); !strings.HasPrefix(fmt.Sprint(err), "READONLY") {
			t.Errorf("a write to a replica: got %v, want READONLY", err)
		}
	}
	replica.command("CONFIG SET replica-read-only no")
	replica.warns("replica-read-only is off")
	if got := replica.do(model.OpPreflight, model.Args{Epoch: 2}).Blockers; len(got) != 1 {
		t.Errorf("switchover blockers: got %q, want one", got)
	}
	replica.tend()
	readOnly(replica)
	replica.warns("ferryman reinit")
	replica.do(model.OpClone, model.Args{From: primary.cfg.Address, Force: true})
	replica.warns("")

	primary.command("CONFIG SET replica-read-only no")
	at := primary.do(model.OpFence, model.Args{Epoch: 1})
	replica.do(model.OpVerify, model.Args{History: at.History, Position: at.Position})
	replica.do(model.OpPromote, model.Args{Epoch: 2})
	primary.do(model.OpFollow, model.Args{Epoch: 2, From: replica.cfg.Address})
	readOnly(primary)
}

func TestOverriddenParameterIsReported(t *testing.T) {
	t.Parallel()
	primary, _ := newPair(t)
	primary.do(model.OpConfigure, model.Args{Parameters: map[string]string{
		"maxmemory": "1gb", "maxclients": "500", "save": "3600 1", "appendonly": "yes"}})
	for _, tt := range []struct{ settings, want string }{
		{"hz 20", ""},
		{"maxmemory 2gb", `maxmemory "2147483648", expected "1gb"`},
		{"hz 10", "maxmemory"},
		{"maxmemory 1024mb maxclients 400", "maxclients"},
		{"maxclients 500", ""},
	} {
		primary.command("CONFIG SET " + tt.settings)
		redis.CompareAgain(primary.Engine)
		primary.tend()
		primary.warns(tt.want)
	}
	primary.command("CONFIG RESETSTAT")
	primary.tend()
	if got := primary.command("INFO commandstats"); strings.Contains(got, "config|get") {
		t.Errorf("compared the parameters again before that was due:\n%s", got)
	}
}

func TestSettingsThatARestartWouldChangeAreReported(t *testing.T) {
	t.Parallel()
	primary, replica := newPair(t)
	advises := func(m *managed, want string) {
		t.Helper()
		e := redis.New(m.cfg) // as after a restart of the agent
		defer e.Close()
		_, _ = e.Status(t.Context())
		if err := e.Tend(timeout(t)); err != nil {
			t.Fatal(err)
		}
		in, _ := e.Status(t.Context())
		_, got, _ := strings.Cut(fmt.Sprint(in.Advice), "the settings ")
		if got, _, _ = strings.Cut(got, ";"); got != want || strings.Contains(fmt.Sprint(in.Advice), "hunter2") {
			t.Errorf("advice: got %q; want the settings %q", in.Advice, want)
		}
	}
	primary.do(model.OpConfigure, model.Args{Parameters: map[string]string{"maxmemory": "1gb", "notify-keyspace-events": "KEA"}})
	at := primary.do(model.OpFence, model.Args{Epoch: 1})
	replica.do(model.OpVerify, model.Args{History: at.History, Position: at.Position})
	replica.do(model.OpPromote, model.Args{Epoch: 2})
	advises(primary, "")
	advises(replica, "")

	primary.command("CONFIG SET maxmemory 2gb hz 20 slave-priority 7 cluster-announce-hostname hunter2")
	advises(primary, "cluster-announce-hostname, hz, replica-priority")
	primary.do(model.OpConfigure, model.Args{Parameters: map[string]string{"maxmemory": "1gb", "notify-keyspace-events": "KEA", "hz": "20"}})
	primary.command("CONFIG SET replica-priority 100")
	advises(primary, "cluster-announce-hostname")

	replica.command("CONFIG SET maxmemory-policy allkeys-lru repl-backlog-size 77mb")
	replica.command("CONFIG REWRITE")
	advises(replica, "maxmemory-policy, repl-backlog-size")
	replica.stop()
	replica.start()
	advises(replica, "")
}

func TestMovedDataDirectoryIsReported(t *testing.T) {
	t.Parallel()
	primary, _ := newPair(t)
	dir, moved := primary.cfg.Dir, filepath.Join(t.TempDir(), "moved")
	if err := errors.Join(os.Rename(dir, moved), os.CopyFS(dir, os.DirFS(moved))); err != nil {
		t.Fatal(err)
	}
	redis.CompareAgain(primary.Engine)
	primary.tend()
	primary.warns("would restart without its data")
}

func TestReplicaWithoutDataRefusesReads(t *testing.T) {
	t.Parallel()
	primary, replica := newManaged(t), newManaged(t)
	primary.do(model.OpInitialise, model.Args{})
	primary.do(model.OpPromote, model.Args{Epoch: 1})
	primary.command("SET key value")

	replica.await(func(in model.Instance) bool { return in.Running })
	replica.tend()
	if err := replica.admin.Get(t.Context(), "key").Err(); err == nil || !strings.HasPrefix(err.Error(), "MASTERDOWN") {
		t.Errorf("a read before the clone: got %v, want MASTERDOWN", err)
	}
	next := redis.New(replica.cfg)
	defer next.Close()
	if in, err := next.Status(t.Context()); err != nil || in.Unobservable != "" {
		t.Errorf("a new agent reports %+v, %v; want an observable server", in, err)
	}

	replica.do(model.OpClone, model.Args{From: primary.cfg.Address})
	primary.stop()
	replica.await(func(in model.Instance) bool { return !in.Streaming })
	if got := replica.command("GET key"); got != "value" {
		t.Errorf("a read after the loss of the primary: got %q, want the value", got)
	}
}
