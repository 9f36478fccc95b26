package redis_test

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"

	goredis "github.com/redis/go-redis/v9"

	"ferryman/dbhooks"
	"ferryman/dbhooks/redis"
	"ferryman/internal/host/port"
	"ferryman/internal/host/proc"
	"ferryman/model"
)

// managed is a server with its engine and an operator's session.
type managed struct {
	*redis.Engine
	t        *testing.T
	cfg      dbhooks.Config
	admin    *goredis.Client
	password atomic.Value // the content of the password file
	stop     func()
	members  []string // for inform
}

func newManaged(t *testing.T) *managed { return newManagedAt(t, port.Free()) }

func newManagedAt(t *testing.T, address string) *managed {
	m := &managed{t: t}
	m.password.Store("old")
	_, m.cfg = withOwnFile(t, dbhooks.Config{Program: server(t), Password: "old",
		ReadPassword: func() (string, error) { return m.password.Load().(string), nil },
	}, "user admin on >admin ~* &* +@all\n")
	m.cfg.Address = address
	m.Engine = redis.New(m.cfg)
	m.connectAdmin()
	m.start()
	return m
}

func (m *managed) connectAdmin() {
	m.admin = goredis.NewClient(&goredis.Options{Addr: m.cfg.Bind(), Username: "admin", Password: "admin", Protocol: 2})
	m.t.Cleanup(func() { m.admin.Close() })
}

func newPair(t *testing.T) (primary, replica *managed) {
	return pair(newManaged(t), newManaged(t))
}

// pair makes two empty servers a primary and its replica.
func pair(primary, replica *managed) (_, _ *managed) {
	primary.do(model.OpInitialise, model.Args{})
	primary.do(model.OpPromote, model.Args{Epoch: 1})
	primary.command("SET key value")
	replica.do(model.OpClone, model.Args{From: primary.cfg.Address})
	replica.do(model.OpFollow, model.Args{From: primary.cfg.Address, Epoch: 1})
	for _, m := range []*managed{primary, replica} {
		m.await(func(in model.Instance) bool { return in.Healthy && in.Work == nil })
	}
	return primary, replica
}

func (m *managed) start() {
	m.t.Helper()
	c, err := m.Command(m.t.Context(), "")
	if err != nil {
		m.t.Fatal(err)
	}
	m.stop = run(m.t, m.Engine, m.cfg.Dir, c.Exec...)
}

func (m *managed) do(op model.Op, args model.Args) model.Result {
	m.t.Helper()
	result, err := m.Do(timeout(m.t), op, args)
	if err != nil {
		m.t.Fatal(err)
	}
	return result
}

func (m *managed) command(line string) string {
	m.t.Helper()
	var args []any
	for word := range strings.FieldsSeq(line) {
		args = append(args, word)
	}
	reply, err := m.admin.Do(m.t.Context(), args...).Result()
	if err != nil {
		m.t.Fatalf("%s: %v", line, err)
	}
	return fmt.Sprint(reply)
}

func (m *managed) await(ok func(model.Instance) bool) {
	m.t.Helper()
	err := dbhooks.Poll(timeout(m.t), func(ctx context.Context) (bool, string, error) {
		in, err := m.Status(ctx)
		return ok(in), fmt.Sprintf("%+v", in), err
	})
	if err != nil {
		m.t.Fatal(err)
	}
}

func TestPrimaryThatRefusesTheAgentIsReportedAsWritable(t *testing.T) {
	t.Parallel()
	for _, rule := range []string{"resetpass >other", "off", "-info", "-config", "-@all"} {
		t.Run(rule, func(t *testing.T) {
			primary, _ := newPair(t)
			primary.command("ACL SETUSER default " + rule)
			primary.command("CLIENT KILL USER default")
			for _, engine := range []*redis.Engine{primary.Engine, redis.New(primary.cfg)} {
				in, err := engine.Status(t.Context())
				if err != nil || !in.Running || !in.Writable || in.Version == "" || in.Unobservable == "" {
					t.Errorf("got %+v, %v; want an unobservable, writable primary", in, err)
				}
			}
			primary.command("ACL SETUSER default on >old +@all")
			primary.await(func(in model.Instance) bool { return in.Healthy && in.Unobservable == "" })
		})
	}
}

func TestPasswordRotationNeedsNoRestart(t *testing.T) {
	t.Parallel()
	primary, replica := newPair(t)
	for _, m := range []*managed{primary, replica} {
		m.password.Store("new")
		m.do(model.OpVerify, model.Args{}) // the file is ahead of the server
		m.command("CONFIG SET requirepass new")
		m.command("CLIENT KILL USER default")
	}
	replica.await(func(in model.Instance) bool { return !in.Streaming })
	if err := replica.Tend(t.Context()); err != nil {
		t.Fatal(err)
	}
	replica.await(func(in model.Instance) bool { return in.Streaming && in.Unobservable == "" })
}

func TestSwitchoverIsBlockedIfCandidateDeniesPSYNC(t *testing.T) {
	t.Parallel()
	_, replica := newPair(t)
	replica.command("ACL SETUSER default -psync")
	if got := replica.do(model.OpPreflight, model.Args{Epoch: 2}).Blockers; !strings.Contains(fmt.Sprint(got), "+psync") {
		t.Errorf("switchover blockers: got %q, want the missing right", got)
	}
	if got := replica.do(model.OpPreflight, model.Args{Epoch: 2, Alone: true}).Blockers; len(got) > 0 {
		t.Errorf("failover blockers: got %q, want none", got)
	}
}

// interruptClone calls interrupt on the source of a clone that is waiting for its resync.
func interruptClone(t *testing.T, interrupt func(*managed)) (source, replica *managed) {
	source, replica = newManaged(t), newManaged(t)
	for _, m := range []*managed{source, replica} {
		m.do(model.OpInitialise, model.Args{})
		m.do(model.OpPromote, model.Args{Epoch: 1})
		m.command("SET key " + m.cfg.Address)
	}
	replica.do(model.OpFence, model.Args{Epoch: 1})
	source.command("CONFIG SET repl-diskless-sync yes")
	source.command("CONFIG SET repl-diskless-sync-delay 600")
	source.command("CONFIG SET shutdown-timeout 0")
	cloned := make(chan error, 1)
	go func() {
		_, err := replica.Do(timeout(t), model.OpClone, model.Args{From: source.cfg.Address})
		cloned <- err
	}()
	replica.await(func(in model.Instance) bool {
		return !in.Initialised && strings.Contains(source.command("INFO replication"), "connected_slaves:1")
	})
	interrupt(source)
	if err := <-cloned; err == nil {
		t.Fatal("the clone succeeded without its source")
	}
	return source, replica
}

func TestRetriedClonePreservesTheDataOnce(t *testing.T) {
	t.Parallel()
	source, replica := interruptClone(t, func(m *managed) { m.command("CONFIG SET maxclients 1") })
	source.command("CONFIG SET maxclients 100")
	source.command("CONFIG SET repl-diskless-sync-delay 0")
	result := replica.do(model.OpClone, model.Args{From: source.cfg.Address})
	if in, err := replica.Status(t.Context()); err != nil || len(in.SetAside) != 1 || result.SetAside == "" {
		t.Errorf("got the copies %v and %+v (error %v), want one", in.SetAside, result, err)
	}
}

func TestReplicaCanBePromotedIfItsSourceDiesBeforeTheResync(t *testing.T) {
	t.Parallel()
	_, replica := interruptClone(t, func(m *managed) { m.stop() })
	replica.do(model.OpPromote, model.Args{Epoch: 2})
	if got := replica.command("GET key"); got != replica.cfg.Address {
		t.Errorf("got %q, want the replica's own value", got)
	}
}

func TestForcedCloneReplacesAndPreservesData(t *testing.T) {
	t.Parallel()
	for _, stopped := range []bool{false, true} {
		t.Run(fmt.Sprint("stopped=", stopped), func(t *testing.T) {
			primary, replica := newPair(t)
			replica.command("CONFIG SET replica-read-only no")
			replica.command("SET key damaged")
			if stopped {
				replica.stop()
			}
			result := replica.do(model.OpClone, model.Args{From: primary.cfg.Address, Force: true})
			if _, err := os.Stat(result.SetAside); err != nil {
				t.Errorf("preserved data: %v", err)
			}
			if stopped {
				replica.start()
				replica.await(func(in model.Instance) bool { return !in.Initialised })
				replica.do(model.OpClone, model.Args{From: primary.cfg.Address})
			}
			if got := replica.command("GET key"); got != "value" {
				t.Errorf("got %q, want the primary's value", got)
			}
		})
	}
}

func TestReplacedPrimaryStartsReadOnlyDuringPause(t *testing.T) {
	t.Parallel()
	old, promoted := newPair(t)
	promoted.do(model.OpPromote, model.Args{Epoch: 2})
	for _, cluster := range []dbhooks.ClusterInfo{
		{Paused: true, Epoch: 2},
		{Paused: true, Epoch: 1, Members: []string{old.cfg.Address, promoted.cfg.Address}},
	} {
		old.stop()
		_ = os.Remove(filepath.Join(old.cfg.Dir, "ferryman-paused-role.json")) // of the previous case
		if err := dbhooks.WriteClusterInfo(old.cfg.Dir, cluster); err != nil {
			t.Fatal(err)
		}
		old.start()
		if in, err := old.Status(t.Context()); err != nil || in.Writable {
			t.Errorf("with %+v: got %+v, %v; want a read-only server", cluster, in, err)
		}
	}
}

func TestObservedReplicaThatRefusesConnectionsCanBePromoted(t *testing.T) {
	t.Parallel()
	for _, command := range []string{"CONFIG SET maxclients 1", "CONFIG SET requirepass other"} {
		t.Run(command, func(t *testing.T) {
			_, replica := newPair(t)
			replica.command(command)
			ctx, cancel := context.WithCancel(t.Context())
			var observer sync.WaitGroup
			defer observer.Wait()
			defer cancel()
			observer.Go(func() { // it uses the same connection
				for ctx.Err() == nil {
					if in, err := replica.Status(t.Context()); err != nil || in.Unobservable != "" {
						t.Errorf("status during an operation: got %+v, %v", in, err)
						return
					}
				}
			})
			if got := replica.do(model.OpPreflight, model.Args{Epoch: 2}).Blockers; len(got) != 1 {
				t.Errorf("switchover blockers: got %q, want the refusal", got)
			}
			if got := replica.do(model.OpPreflight, model.Args{Epoch: 2, Alone: true}).Blockers; len(got) > 0 {
				t.Errorf("failover blockers: got %q, want none", got)
			}
			replica.do(model.OpPromote, model.Args{Epoch: 2})
			replica.command("SET key new")
		})
	}
}

func TestStatusAgreesWithAClientAboutWrites(t *testing.T) {
	t.Parallel()
	primary, _ := newPair(t)
	for _, tt := range []struct{ settings, want string }{
		{"min-replicas-to-write 2", "NOREPLICAS"},
		{"min-replicas-max-lag 0", ""},
		{"maxmemory 1", "OOM"},
		{"maxmemory-policy volatile-lru", "OOM"},
		{"maxmemory 1gb", ""},
	} {
		primary.command("CONFIG SET " + tt.settings)
		if err := primary.admin.Set(t.Context(), "a", "b", 0).Err(); (err == nil) != (tt.want == "") {
			t.Fatalf("%s: a write returned %v, want %q", tt.settings, err, tt.want)
		}
		in, err := primary.Status(t.Context())
		if err != nil || !in.Healthy || in.Refuses != "" || (in.ReadOnly == "") != (tt.want == "") ||
			!strings.Contains(in.ReadOnly, tt.want) {
			t.Errorf("%s: got %+v, %v; want a healthy primary with %q in ReadOnly", tt.settings, in, err, tt.want)
		}
	}
}

func TestPrimaryWarnsBeforeMaxmemory(t *testing.T) {
	t.Parallel()
	primary, _ := newPair(t)
	primary.command("CONFIG SET maxmemory 100mb")
	primary.warns("")
	for i := range 36 { // the allocator gives each of them 2.5 MiB
		primary.command(fmt.Sprintf("SETRANGE key%d 2600000 x", i))
	}
	primary.warns("90% of maxmemory")
	primary.command("CONFIG SET maxmemory-policy allkeys-lru")
	primary.warns("")
}

func TestKilledSnapshotIsRepeated(t *testing.T) {
	t.Parallel()
	primary, _ := newPair(t)
	refuses := func(want bool) (in model.Instance) {
		t.Helper()
		err := dbhooks.Poll(timeout(t), func(ctx context.Context) (_ bool, _ string, err error) {
			in, err = primary.Status(ctx)
			return (in.Refuses != "") == want, in.Refuses, err
		})
		if err != nil {
			t.Fatal(err)
		}
		return in
	}
	if err := primary.admin.ConfigSet(t.Context(), "save", "3600 1").Err(); err != nil {
		t.Fatal(err)
	}
	primary.command("SET a b")
	primary.command("CONFIG SET rdb-key-save-delay 60000000")
	err := dbhooks.Poll(timeout(t), func(ctx context.Context) (bool, string, error) {
		return primary.admin.BgSave(ctx).Err() == nil, "another child is running", nil
	})
	children, failed := proc.Children(refuses(false).PID)
	if err != nil || len(children) != 1 {
		t.Fatal(err, children, failed)
	}
	if err := syscall.Kill(children[0], syscall.SIGKILL); err != nil {
		t.Fatal(err)
	}
	primary.command("CONFIG SET rdb-key-save-delay 0")
	if in := refuses(true); strings.Contains(in.Refuses, "disk space") {
		t.Errorf("got %q, although the disk has space", in.Refuses)
	}
	primary.tend()
	refuses(false)
	primary.command("SET a c")
}

func TestSwitchoverIsBlockedIfCandidateWouldServeWorse(t *testing.T) {
	t.Parallel()
	primary, replica := newPair(t)
	check := func(what string, e *redis.Engine, want string) {
		t.Helper()
		for _, alone := range []bool{false, true} {
			got, err := e.Do(timeout(t), model.OpPreflight, model.Args{Epoch: 2, Alone: alone})
			blocked := want != "" && !alone
			if err != nil || (len(got.Blockers) > 0) != blocked || blocked && !strings.Contains(got.Blockers[0], want) {
				t.Errorf("%s, failover %t: got %q, %v; want blocked: %t", what, alone, got.Blockers, err, blocked)
			}
		}
	}
	replica.command("CONFIG SET maxmemory 1")
	check("candidate is at maxmemory", replica.Engine, "maxmemory")
	primary.command("CONFIG SET maxmemory 1")
	check("both servers are at maxmemory", replica.Engine, "")

	replica.command("ACL SETUSER default >new")
	replica.password.Store("new")
	check("the candidate also accepts a password that the primary may have revoked", replica.Engine, "other passwords")
	replica.command("CONFIG SET requirepass new")
	check("another password", replica.Engine, "password")
	restarted := replica.cfg
	restarted.Password = "new"
	check("another password, after an agent restart", redis.New(restarted), "password")
	primary.command("ACL SETUSER default >new")
	check("clients may still use the old password", replica.Engine, "other passwords")
	primary.command("ACL SETUSER default <old")
	check("both servers have only the new password", replica.Engine, "")
}
