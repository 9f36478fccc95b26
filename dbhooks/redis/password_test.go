package redis_test

import (
	"bytes"
	"cmp"
	"context"
	"crypto/sha256"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	goredis "github.com/redis/go-redis/v9"

	"ferryman/dbhooks"
	"ferryman/dbhooks/conformance"
	"ferryman/dbhooks/redis"
	"ferryman/model"
)

// The test follows "Rotate the password" in docs/redis/getting-started.md while a client writes. No
// write may fail. Afterwards only the new password is accepted, also by replicas and after a
// restart.
func TestPasswordRotationUnderLoad(t *testing.T) {
	t.Parallel()
	program := server(t)
	const old, next = "the old one", `"new" \ # one`
	var password atomic.Value // used by clients and agents
	password.Store(old)
	s := suite(program)
	s.New = func(cfg dbhooks.Config) dbhooks.Engine {
		cfg.Program, cfg.Password = program, password.Load().(string)
		return redis.New(cfg)
	}
	conformance.WithCluster(t, s, 3, func(configs []dbhooks.Config) {
		open := func(cfg dbhooks.Config, password string) *goredis.Client {
			return goredis.NewClient(&goredis.Options{Addr: cfg.Address, Password: password, Protocol: 2, DisableIdentity: true, MaxRetries: -1})
		}
		each := func(password string, command ...any) {
			t.Helper()
			for _, cfg := range configs {
				c := open(cfg, password)
				if err := c.Do(t.Context(), command...).Err(); err != nil {
					t.Fatalf("%v on %s: %v", command[:2], cfg.Address, err)
				}
				c.Close()
			}
		}
		ctx, stop := context.WithCancel(t.Context())
		var wrote atomic.Int64
		var failed error
		done := make(chan struct{})
		go func() {
			defer close(done)
			for ctx.Err() == nil && failed == nil {
				c := open(configs[0], password.Load().(string)) // reconnect, to authenticate each time
				if failed = c.Incr(context.WithoutCancel(ctx), "writes").Err(); failed == nil {
					wrote.Add(1)
				}
				c.Close()
			}
		}()

		each(old, "ACL", "SETUSER", "default", ">"+next)
		each(old, "CONFIG", "SET", "masterauth", next)
		password.Store(next)                             // for agents and clients
		for now := wrote.Load(); wrote.Load() < now+2; { // until the client has it
			select {
			case <-done:
				t.Fatalf("with the new password: %v", failed)
			case <-time.After(time.Millisecond):
			}
		}
		each(next, "CONFIG", "SET", "requirepass", next)

		stop()
		<-done
		if failed != nil || wrote.Load() == 0 {
			t.Errorf("after %d writes: %v", wrote.Load(), failed)
		}
		at, err := s.New(configs[0]).Status(t.Context())
		if err != nil {
			t.Fatal(err)
		}
		// Force the replication links to reconnect with the new password.
		each(next, "CLIENT", "KILL", "TYPE", "replica")
		for i, cfg := range configs {
			if err := open(cfg, old).Ping(t.Context()).Err(); err == nil || !strings.HasPrefix(err.Error(), "WRONGPASS") {
				t.Errorf("%s accepts the old password: %v", cfg.Address, err)
			}
			if i == 0 {
				continue
			}
			e := s.New(cfg)
			err := dbhooks.Poll(timeout(t), func(ctx context.Context) (bool, string, error) {
				in, err := e.Status(ctx)
				return in.Streaming && in.Position >= at.Position, in.Reason, err
			})
			if err != nil {
				t.Errorf("%s follows again: %v", cfg.Address, err)
			}
			got, err := open(cfg, next).Get(t.Context(), "writes").Int64()
			if err != nil || got != wrote.Load() {
				t.Errorf("%s has %d of %d writes, %v", cfg.Address, got, wrote.Load(), err)
			}
		}
	})
}

// The test rotates the password of an agent's user that is defined in a file on the host. The agent
// can log in to a server that restarts during or after the rotation.
func TestPasswordRotationInUserConfigFiles(t *testing.T) {
	t.Parallel()
	program := server(t)
	page, err := os.ReadFile("../../docs/redis/getting-started.md")
	if err != nil {
		t.Fatal(err)
	}
	_, section, _ := strings.Cut(string(page), "## Rotate the password")
	section, _, _ = strings.Cut(section, "\n## ")
	const old, next, rights = "the old one", `"new" \ # one`, " ~* &* +@all"
	for name, test := range map[string]struct {
		user string
		file bool // an aclfile, and not a line of redis.conf
	}{
		"default in redis.conf": {"", false},
		"default in an aclfile": {"", true},
		"a user in redis.conf":  {"agent", false},
		"a user in an aclfile":  {"agent", true},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			user := cmp.Or(test.user, "default")
			lines := []string{"user " + user + ` on ">the old one"` + rights}
			if test.user != "" {
				lines = append(lines, "user default off")
			}
			text, path := strings.Join(lines, "\n")+"\n", ""
			if test.file {
				path = filepath.Join(t.TempDir(), "users.acl")
				// An ACL file has no quoting. Redis itself writes a hash, which contains no spaces.
				text = strings.Replace(text, `">the old one"`, fmt.Sprintf("#%x", sha256.Sum256([]byte(old))), 1)
				if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
					t.Fatal(err)
				}
				text = "aclfile " + path + "\n"
			}
			e, cfg := withOwnFile(t, dbhooks.Config{Program: program, Username: test.user, Password: old}, text)
			start := func(password string) (stop func()) {
				t.Helper()
				cfg.Password = password
				e = redis.New(cfg)
				if _, err := e.Do(t.Context(), model.OpConfigure, model.Args{}); err != nil {
					t.Fatalf("configure it before its start: %v", err)
				}
				command, err := e.Command(t.Context(), "")
				if err != nil {
					t.Fatal(err)
				}
				return run(t, e, cfg.Dir, command.Exec...)
			}
			do := func(password, line string) {
				t.Helper()
				if !strings.Contains(section, line) {
					t.Errorf("the page does not say %q", line)
				}
				var args []any
				for word := range strings.FieldsSeq(line) {
					word = strings.Trim(word, "'")
					word = strings.Replace(strings.Replace(word, "NEW", next, 1), "OLD", old, 1)
					if word == "name" || word == "default" {
						word = user
					}
					args = append(args, word)
				}
				c := goredis.NewClient(&goredis.Options{Addr: cfg.Address, Username: test.user, Password: password, Protocol: 2, DisableIdentity: true, MaxRetries: -1})
				defer c.Close()
				if err := c.Do(t.Context(), args...).Err(); err != nil {
					t.Fatalf("%s: %v", line, err)
				}
			}
			keep := func(password, from, to string) {
				t.Helper()
				if test.file {
					do(password, "ACL SAVE")
					return
				}
				path := cfg.Extra[redis.ConfigFile]
				now, err := os.ReadFile(path)
				if err != nil {
					t.Fatal(err)
				}
				if err := os.WriteFile(path, bytes.Replace(now, []byte(from), []byte(to), 1), 0o600); err != nil {
					t.Fatal(err)
				}
			}

			const was, is = `">the old one"`, `">\"new\" \\ # one"`
			stop := start(old)
			do(old, "ACL SETUSER default '>NEW'")
			keep(old, was, was+" "+is)
			do(old, "CONFIG SET masterauth NEW")
			stop()
			stop = start(old) // an unplanned restart
			if test.user == "" {
				do(next, "CONFIG SET requirepass NEW")
			} else {
				do(next, "ACL SETUSER name '<OLD'")
			}
			keep(next, was+" ", "")
			stop()
			start(next)
			if _, err := redis.New(cfg).Do(t.Context(), model.OpInitialise, model.Args{}); err != nil {
				t.Errorf("its agent, with the new password: %v", err)
			}
			cfg.Password = old
			if _, err := redis.New(cfg).Do(t.Context(), model.OpInitialise, model.Args{}); err == nil || !strings.Contains(err.Error(), "WRONGPASS") {
				t.Errorf("the old password: got %v, want it refused", err)
			}
		})
	}
}

func timeout(t *testing.T) context.Context {
	ctx, cancel := context.WithTimeout(t.Context(), 30*time.Second)
	t.Cleanup(cancel)
	return ctx
}
