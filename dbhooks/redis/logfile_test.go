package redis_test

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"ferryman/dbhooks/redis"
	"ferryman/model"
)

func TestDebianLogFile(t *testing.T) {
	t.Parallel()
	for group, want := range map[string]string{
		"/system.slice/redis-server.service":                      "/var/log/redis/redis-server.log",
		"/system.slice/valkey-server.service":                     "/var/log/valkey/valkey-server.log",
		"/system.slice/system-redis.slice/redis-server@a.service": "/var/log/redis/redis-server-a.log",
		"/system.slice/ferryman.service":                          "",
		"/system.slice/my-redis-server.service":                   "",
	} {
		if got := redis.DebianLogFile([]string{"/", group}); got != want {
			t.Errorf("%s: got %q, want %q", group, got, want)
		}
	}
}

func TestCorruptFilesAreFoundWithoutTheJournal(t *testing.T) {
	t.Parallel()
	_, replica := newPair(t)
	replica.stop()
	replica.rename("dump.rdb", "unused")
	replica.overwrite("appendonlydir/*.rdb", "neither a snapshot nor an AOF")
	redis.SetUnitLogFile(replica.Engine, filepath.Join(t.TempDir(), "redis-server.log"))
	replica.failStart()

	agent := redis.New(replica.cfg) // in another unit, without the server's output
	if got := agent.LastError(""); got == "" {
		t.Error("got no last error, want the one in the log file")
	}
	if in, err := agent.Status(t.Context()); err != nil || !in.Diverged || in.LastError == "" {
		t.Errorf("got %+v, %v; want corrupt files and the error", in, err)
	}
	if _, err := agent.Command(t.Context(), ""); err != nil {
		t.Fatal(err)
	}
	if in, err := agent.Status(t.Context()); err != nil || in.Diverged {
		t.Errorf("after a start that does not use the file: got %+v, %v; want the old log ignored", in, err)
	}
}

func TestDefaultLogFile(t *testing.T) {
	t.Parallel()
	m := newManaged(t)
	path := filepath.Join(t.TempDir(), "redis-server.log")
	restart := func(unitLog string, parameters map[string]string) string {
		t.Helper()
		m.stop()
		m.do(model.OpConfigure, model.Args{Parameters: parameters})
		redis.SetUnitLogFile(m.Engine, unitLog)
		m.start()
		return m.admin.ConfigGet(t.Context(), "logfile").Val()["logfile"]
	}
	for _, own := range []string{"", "own.log"} {
		if got := restart(path, map[string]string{"logfile": own}); got != own {
			t.Errorf("got logfile %q, want the user's %q", got, own)
		}
	}
	if got := restart(filepath.Join(path, "missing", "log"), nil); got != "" {
		t.Errorf("got logfile %q, want none, because it cannot be opened", got)
	}
	if got := restart(path, nil); got != path {
		t.Fatalf("got logfile %q, want %q", got, path)
	}
	if err := os.Rename(path, path+".1"); err != nil {
		t.Fatal(err)
	}
	m.stop()
	if text, err := os.ReadFile(path); !strings.Contains(string(text), "ready to exit") {
		t.Errorf("after a rotation: got %q, %v; want the shutdown in a new file", text, err)
	}
}
