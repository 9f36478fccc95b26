package redis_test

import (
	"context"
	"errors"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	goredis "github.com/redis/go-redis/v9"
	"github.com/redis/go-redis/v9/maintnotifications"

	"ferryman/dbhooks"
	"ferryman/dbhooks/conformance"
	"ferryman/dbhooks/redis"
	"ferryman/model"
)

// server returns the Redis binary to test, from REDIS_SERVER or PATH.
func server(t *testing.T) string {
	t.Helper()
	if os.Getenv("FERRYMAN_REAL_SERVERS") == "" && os.Getenv("REDIS_SERVER") == "" {
		t.Skip("starts real servers; set FERRYMAN_REAL_SERVERS=1 or use scripts/lab/test")
	}
	for _, name := range []string{os.Getenv("REDIS_SERVER"), "redis-server", "valkey-server"} {
		if path, err := exec.LookPath(name); name != "" && err == nil {
			return path
		}
	}
	t.Skip("no redis-server or valkey-server in PATH or REDIS_SERVER; scripts/lab/test installs one and runs this")
	return ""
}

func client(cfg dbhooks.Config) *goredis.Client {
	return goredis.NewClient(&goredis.Options{
		Addr: cfg.Address, Protocol: 2, DisableIdentity: true, ContextTimeoutEnabled: true, MaxRetries: -1,
		MaintNotificationsConfig: &maintnotifications.Config{Mode: maintnotifications.ModeDisabled},
	})
}

func put(ctx context.Context, cfg dbhooks.Config, key, value string) error {
	return putInto(ctx, cfg, 0, key, value)
}

func putInto(ctx context.Context, cfg dbhooks.Config, database int, key, value string) error {
	c := client(cfg)
	defer c.Close()
	conn := c.Conn() // WAIT covers only its own connection's writes
	defer conn.Close()
	if err := conn.Select(ctx, database).Err(); err != nil {
		return err
	}
	if err := conn.Set(ctx, key, value, 0).Err(); err != nil {
		return err
	}
	return redis.WaitForReplica(ctx, conn)
}

func get(ctx context.Context, cfg dbhooks.Config, key string) (string, bool, error) {
	c := client(cfg)
	defer c.Close()
	value, err := c.Get(ctx, key).Result()
	if errors.Is(err, goredis.Nil) {
		return "", false, nil
	}
	return value, err == nil, err
}

func suite(program string) conformance.Suite {
	return conformance.Suite{
		New: func(cfg dbhooks.Config) dbhooks.Engine {
			cfg.Program = program
			if os.Getenv(plantedVariable) != "" {
				return blind{redis.New(cfg), cfg}
			}
			return redis.New(cfg)
		},
		Put: put, Get: get,
		Parameters: map[string]string{"maxmemory": "1gb", "hz": "20", "appendonly": "yes"},
		Refused:    map[string]string{"min-replicas-to-write": "0"},
		Fatal:      []map[string]string{{"maxmemory-policy": "some"}, {"unixsocket": "/proc/nowhere/redis.sock"}},
		Slowly: func(c dbhooks.Command) dbhooks.Command {
			c.Exec = append(c.Exec, "--key-load-delay", "10000", "--loading-process-events-interval-bytes", "1024")
			return c
		},
		PutElsewhere: func(ctx context.Context, cfg dbhooks.Config, key, value string) error {
			return putInto(ctx, cfg, 9, key, value)
		},
		AfterSwitchovers: checkNoFullResyncs,
	}
}

// checkNoFullResyncs checks that planned switchovers need only partial resyncs. The two full
// resyncs are the initial clones.
func checkNoFullResyncs(t *testing.T, configs []dbhooks.Config) {
	t.Helper()
	for i, cfg := range configs {
		c := client(cfg)
		text, err := c.Info(t.Context(), "stats").Result()
		if err := errors.Join(err, c.Close()); err != nil {
			t.Fatal(err)
		}
		want := "sync_full:0\r\n"
		if i == 0 {
			want = "sync_full:2\r\n"
		}
		if !strings.Contains(text, want) {
			t.Errorf("instance %d sent full copies: want %q in\n%s", i, want, text)
		}
	}
}

func TestConformance(t *testing.T) {
	conformance.Run(t, suite(server(t)))
}

// unpacked returns the directory of a release built by scripts/redis-releases.
func unpacked(t *testing.T, version string) string {
	t.Helper()
	dir := os.Getenv("REDIS_RELEASES")
	if dir == "" {
		t.Skip("REDIS_RELEASES names no directory made by scripts/redis-releases; scripts/lab/test runs this")
	}
	home := t.TempDir()
	archive := filepath.Join(dir, "redis-"+version+".tar.gz")
	if out, err := exec.Command("tar", "-xzf", archive, "-C", home).CombinedOutput(); err != nil {
		t.Fatalf("unpack %s: %v: %s", archive, err, out)
	}
	return home
}

// TestConformanceBetweenBuilds adds a rolling upgrade from one real build to another.
func TestConformanceBetweenBuilds(t *testing.T) {
	s := suite("")
	s.Home, s.NextHome, s.NextVersion = unpacked(t, "7.0.15-1~deb12u7"), unpacked(t, "7.0.15-1~deb12u10"), "7.0.15-1~deb12u10"
	conformance.Run(t, s)
}

// TestUpgradesAcrossReleases are rolling upgrades to the next Redis, and to Valkey.
func TestUpgradesAcrossReleases(t *testing.T) {
	t.Parallel()
	dir := os.Getenv("REDIS_NEWER")
	if dir == "" {
		t.Skip("REDIS_NEWER names no directory made by scripts/redis-newer; scripts/lab/test runs this")
	}
	for _, next := range []string{"redis-8.0", "valkey-8.1"} {
		t.Run(next, func(t *testing.T) {
			t.Parallel()
			s := suite("")
			s.Home, s.NextHome, s.NextVersion = unpacked(t, "7.0.15-1~deb12u10"), filepath.Join(dir, next), next[len(next)-3:]
			conformance.Upgrade(t, s)
		})
	}
}

func TestFenceDuringPromotionIsNotUndone(t *testing.T) {
	t.Parallel()
	conformance.WithCluster(t, suite(server(t)), 2, func(configs []dbhooks.Config) {
		e := redis.New(configs[0])
		if err := redis.AcceptWritesAfterFence(t.Context(), e); !errors.Is(err, model.ErrConflict) {
			t.Errorf("promote of an instance that was fenced meanwhile: got %v, want %v", err, model.ErrConflict)
		}
		if in, err := e.Status(t.Context()); err != nil || in.Writable || !in.Fenced {
			t.Errorf("status: got %+v, %v; want it fenced and not writable", in, err)
		}
	})
}

func TestAnOlderReleaseIsRefused(t *testing.T) {
	t.Parallel()
	conformance.WithCluster(t, suite(server(t)), 2, func(configs []dbhooks.Config) {
		ask := func(i int, version string) []string {
			t.Helper()
			r, err := redis.New(configs[i]).Do(t.Context(), model.OpPreflight, model.Args{Version: version})
			if err != nil {
				t.Fatal(err)
			}
			return r.Blockers
		}
		for _, version := range []string{"6.2.14", "2.8-debian"} {
			for i := range configs {
				if got := ask(i, version); len(got) != 1 || !strings.Contains(got[0], "cannot load the RDB format") {
					t.Errorf("%s on instance %d: got %q, want it refused", version, i, got)
				}
			}
		}
		now, err := redis.New(configs[0]).Status(t.Context()) // whichever server it is
		if err != nil {
			t.Fatal(err)
		}
		for _, version := range []string{"", now.Version[:3] + ".2", now.Version + "-u7", "10.0.0", "debian"} {
			if got := ask(0, version); len(got) > 0 {
				t.Errorf("%q: got %q, want it allowed", version, got)
			}
		}
		for version, older := range map[string]bool{"5:6.0.16-1+deb11u2": true, "6.2.14-1.el9": true, "5:" + now.Version[:3] + ".2-1~deb12u7": false} {
			r := model.Release{Package: &model.Package{Name: filepath.Base(server(t)), Version: version}}
			got, err := redis.New(configs[0]).Do(t.Context(), model.OpPreflight, model.Args{Version: "stable", Release: &r})
			if err != nil || (len(got.Blockers) == 1) != older || got.NoReturn != older {
				t.Errorf("package %s, called stable: got %+v, %v; want it refused: %t", version, got, err, older)
			}
		}
	})
}

func TestWriterFindsThePrimary(t *testing.T) {
	t.Parallel()
	program := server(t)
	conformance.WithCluster(t, suite(program), 3, func(configs []dbhooks.Config) {
		addrs := []string{configs[2].Address, "127.0.0.1:1", configs[1].Address, configs[0].Address}
		w := redis.NewWriter(func() []string { return addrs }, "", "")
		defer w.Close()
		for _, key := range []string{"a", "b"} {
			at, err := w.Put(t.Context(), key, "1")
			if err != nil || at != configs[0].Address {
				t.Errorf("put %s: got %q, %v; want %q", key, at, err, configs[0].Address)
			}
		}
		got, err := redis.Read(t.Context(), configs[0].Address, "", "", []string{"b", "nothing", "a"})
		if want := map[string]string{"a": "1", "b": "1"}; err != nil || !maps.Equal(got, want) {
			t.Errorf("read: got %v, %v; want %v", got, err, want)
		}
	})
}

// A demoted primary disconnects its clients, as under Sentinel. Clients look up the primary only
// when they connect, so their writes would otherwise fail forever.
func TestDemotedPrimaryDisconnectsClients(t *testing.T) {
	t.Parallel()
	conformance.WithCluster(t, suite(server(t)), 2, func(configs []dbhooks.Config) {
		ctx := t.Context()
		person := client(configs[0])
		defer person.Close()
		writer, listener := person.Conn(), person.Subscribe(ctx, "news")
		defer writer.Close()
		defer listener.Close()
		if _, err := listener.Receive(ctx); err != nil {
			t.Fatal(err)
		}
		if err := writer.Set(ctx, "key", "1", 0).Err(); err != nil {
			t.Fatal(err)
		}
		old, next := redis.New(configs[0]), redis.New(configs[1])
		do := func(e *redis.Engine, op model.Op, args model.Args) model.Result {
			t.Helper()
			r, err := e.Do(ctx, op, args)
			if err != nil {
				t.Fatal(err)
			}
			return r
		}
		in, err := old.Status(ctx)
		if err != nil {
			t.Fatal(err)
		}
		at := do(old, model.OpFence, model.Args{Epoch: in.Epoch})
		if err := writer.Set(ctx, "key", "2", 0).Err(); err == nil || !strings.HasPrefix(err.Error(), "NOREPLICAS") {
			t.Errorf("a write to the fenced primary: got %v, want NOREPLICAS", err)
		}
		do(next, model.OpVerify, model.Args{Position: at.Position, History: at.History})
		do(next, model.OpPromote, model.Args{Epoch: in.Epoch + 1})
		do(old, model.OpFollow, model.Args{Epoch: in.Epoch + 1, From: configs[1].Address})
		if err := writer.Ping(ctx).Err(); err == nil {
			t.Error("existing client: got an answer, want its connection closed")
		}
		if got, err := listener.Receive(ctx); err == nil {
			t.Errorf("existing subscriber: got %v, want its connection closed", got)
		}
	})
}
