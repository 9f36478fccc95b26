package redis_test

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"ferryman/dbhooks"
	"ferryman/dbhooks/redis"
	"ferryman/model"
)

func TestInvalidConfigurationBlocksStops(t *testing.T) {
	t.Parallel()
	m := newManaged(t)
	m.do(model.OpInitialise, model.Args{})
	m.do(model.OpPromote, model.Args{Epoch: 1})
	m.await(func(in model.Instance) bool { return in.Healthy && len(in.Blockers) == 0 })
	if err := m.Tend(timeout(t)); err != nil {
		t.Fatal(err)
	}
	dir := t.TempDir()
	own, users, included := m.cfg.Extra[redis.ConfigFile], filepath.Join(dir, "users.acl"), filepath.Join(dir, "more.conf")
	const validUsers = "user default on >old ~* &* +@all\nuser admin on >admin ~* &* +@all\n"
	valid := map[string]string{own: "include " + included + "\n", included: "aclfile " + users + "\n", users: validUsers}
	write := func(path, content string) {
		t.Helper()
		if err := os.WriteFile(path, []byte(content), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	for _, tt := range []struct {
		name, path string
		content    string // empty removes the file
		want       string
	}{
		{"missing ACL file", users, "", "users.acl"},
		{"syntax error in the ACL file", users, validUsers + "user app nonsense\n", "users.acl:3"},
		{"agent locked out", users, "user default on >other ~* &* +@all\n", "cannot log in"},
		{"missing include", included, "", "more.conf"},
		{"unknown directive", included, "no-such-directive 1\n", "more.conf:1"},
		{"missing module", included, "loadmodule /nonexistent/m.so\n", "module"},
		{"invalid user", included, "user app on #hunter2\n", "more.conf:1"},
		{"missing file", own, "", "database.config_file"},
	} {
		for path, content := range valid {
			write(path, content)
		}
		if in, err := m.Status(t.Context()); err != nil || len(in.Blockers) > 0 {
			t.Errorf("before %s: got %q, %v; want no blocker", tt.name, in.Blockers, err)
		}
		if write(tt.path, tt.content); tt.content == "" {
			if err := os.Remove(tt.path); err != nil {
				t.Fatal(err)
			}
		}
		in, _ := m.Status(t.Context())
		preflight := m.do(model.OpPreflight, model.Args{RestartGeneration: 1})
		for _, got := range [][]string{in.Blockers, in.Warnings, preflight.Blockers} {
			if text := fmt.Sprint(got); !strings.Contains(text, tt.want) || strings.Contains(text, "hunter2") {
				t.Errorf("%s: got %q, want %q and no secret", tt.name, got, tt.want)
			}
		}
		if !in.Healthy || slices.ContainsFunc(in.Blockers, func(why string) bool { return slices.Contains(in.Warnings, why) }) {
			t.Errorf("%s: got %+v, want a server that stays healthy and can be switched over", tt.name, in)
		}
	}

	if err := dbhooks.WriteClusterInfo(m.cfg.Dir, dbhooks.ClusterInfo{Leaving: true}); err != nil {
		t.Fatal(err)
	}
	if in, err := m.Status(t.Context()); err != nil || len(in.Blockers) > 0 {
		t.Errorf("on a leaving node: got %q, %v; want no blocker", in.Blockers, err)
	}
}
