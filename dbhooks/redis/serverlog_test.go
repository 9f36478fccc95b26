package redis_test

import (
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"ferryman/dbhooks"
	"ferryman/model"
)

// failStart attempts a start that must fail, and returns the status as the runner would see it.
func (m *managed) failStart(args ...string) model.Instance {
	m.t.Helper()
	if c, err := m.Command(m.t.Context(), ""); err == nil {
		output, err := exec.CommandContext(timeout(m.t), c.Exec[0], append(c.Exec[1:], args...)...).CombinedOutput()
		if err == nil {
			m.t.Fatalf("the server exited cleanly: %s", output)
		}
		m.LastError(string(output))
	}
	in, err := m.Status(m.t.Context())
	if err != nil {
		m.t.Fatal(err)
	}
	return in
}

func (m *managed) overwrite(pattern, content string) {
	m.t.Helper()
	paths, _ := filepath.Glob(filepath.Join(m.cfg.Dir, pattern))
	for _, path := range paths {
		if err := os.WriteFile(path, []byte(content), 0o600); err != nil {
			m.t.Fatal(err)
		}
	}
}

func (m *managed) rename(from, to string) {
	m.t.Helper()
	if err := os.Rename(filepath.Join(m.cfg.Dir, from), filepath.Join(m.cfg.Dir, to)); err != nil {
		m.t.Fatal(err)
	}
}

func TestFailedStartIsDiagnosed(t *testing.T) {
	t.Parallel()
	for _, logfile := range []string{"", "redis.log"} {
		t.Run("logfile="+logfile, func(t *testing.T) {
			t.Parallel()
			_, replica := newPair(t)
			replica.stop()
			replica.do(model.OpConfigure, model.Args{Parameters: map[string]string{"logfile": logfile}})
			for _, tt := range []struct {
				file, content, args, want string
				damaged                   bool
			}{
				{"dump.rdb", "not a snapshot", "--appendonly no", "Wrong signature", true},
				{"dump.rdb", "REDIS0099", "--appendonly no", "format version", false},
				{"dump.rdb", "REDIS0009", "--appendonly no", "Unexpected EOF", true},
				{"none", "", "--unixsocket /proc/nowhere/s", "ocket", false},
				{"appendonlydir/*.rdb", "not an AOF", "--appendonly yes", "Bad file format", true},
				{"none", "", "--maxmemory-policy some", "invalid configuration", false},
				{"none", "", "--tls-unknown 1", "install a build with TLS", false},
				{"appendonlydir/*.manifest", "junk\n", "--appendonly yes", "manifest", true},
			} {
				replica.overwrite(tt.file, tt.content)
				// With both kinds of file, the engine would refuse the start before the server can.
				other := "dump.rdb"
				if tt.file == other {
					other = "appendonlydir"
				}
				replica.rename(other, "unused")
				in := replica.failStart(strings.Fields(tt.args)...)
				replica.rename("unused", other)
				if in.Diverged != tt.damaged || !strings.Contains(in.LastError, tt.want) {
					t.Errorf("%+v: got diverged %t, error %q", tt, in.Diverged, in.LastError)
				}
			}
		})
	}
}

func TestOnlyAReplicaWithCorruptFilesIsReplaced(t *testing.T) {
	t.Parallel()
	const garbage = "neither a snapshot nor an AOF"
	corrupt := func(m *managed) model.Instance {
		m.stop()
		m.overwrite("dump.rdb", garbage)
		m.overwrite("appendonlydir/*.rdb", garbage)
		return m.failStart()
	}
	primary, replica := newPair(t)
	if in := corrupt(primary); in.Diverged || in.LastError == "" {
		t.Errorf("the primary: got %+v, want only a diagnosis", in)
	}
	clone := model.Args{From: replica.cfg.Address, Force: true}
	if _, err := primary.Do(timeout(t), model.OpClone, clone); !errors.Is(err, model.ErrConflict) {
		t.Errorf("a clone from a replica: got %v, want %v", err, model.ErrConflict)
	}

	replica.do(model.OpPromote, model.Args{Epoch: 2})
	if err := dbhooks.WriteClusterInfo(primary.cfg.Dir, dbhooks.ClusterInfo{Epoch: 2}); err != nil {
		t.Fatal(err)
	}
	primary.await(func(in model.Instance) bool { return in.Diverged })
	preserved := primary.do(model.OpClone, clone).SetAside
	if got, err := os.ReadFile(filepath.Join(preserved, "dump.rdb")); string(got) != garbage {
		t.Errorf("preserved snapshot: got %q, %v", got, err)
	}
	primary.await(func(in model.Instance) bool { return !in.Diverged })
	primary.start()
	primary.do(model.OpClone, model.Args{From: replica.cfg.Address})
	if got := primary.command("GET key"); got != "value" {
		t.Errorf("got %q after the clone, want the value", got)
	}
}
