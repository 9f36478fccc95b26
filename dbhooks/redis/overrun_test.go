package redis_test

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"testing"
	"time"

	"ferryman/dbhooks"
	"ferryman/model"
)

const bufferLimit = "client-output-buffer-limit"

func (m *managed) set(name, value string) {
	m.t.Helper()
	if err := m.admin.ConfigSet(m.t.Context(), name, value).Err(); err != nil {
		m.t.Fatal(err)
	}
}

// every calls f at the given interval until the test ends or the returned function is called.
func every(t *testing.T, interval time.Duration, f func(context.Context)) (stop func()) {
	ctx, cancel := context.WithCancel(t.Context())
	var running sync.WaitGroup
	running.Go(func() {
		for tick := time.Tick(interval); ctx.Err() == nil; <-tick {
			f(ctx)
		}
	})
	stop = func() { cancel(); running.Wait() }
	t.Cleanup(stop)
	return stop
}

// slowResyncs gives the primary a limit, and snapshots that take over three seconds.
func slowResyncs(primary *managed, limit string) {
	for i := range 10 {
		primary.command(fmt.Sprintf("SET key%d value", i))
	}
	primary.set(bufferLimit, limit)
	primary.set("repl-backlog-size", "1mb") // a larger one would raise the limit
	primary.set("rdb-key-save-delay", "300000")
	primary.t.Cleanup(func() { primary.admin.ConfigSet(context.Background(), "rdb-key-save-delay", "0") })
}

func TestResyncThatOutrunsTheOutputBufferIsDiagnosed(t *testing.T) {
	t.Parallel()
	for _, limit := range []string{"replica 2mb 0 0", "replica 0 1mb 1"} {
		t.Run(limit, func(t *testing.T) {
			t.Parallel()
			primary, replica := newPair(t)
			slowResyncs(primary, limit)
			replica.set(bufferLimit, "replica 1mb 0 0") // Redis 8 first buffers this much on the replica
			before := primary.command("CONFIG GET " + bufferLimit)
			value := strings.Repeat("x", 150<<10)
			stopWrites := every(t, 20*time.Millisecond, func(ctx context.Context) { primary.admin.Set(ctx, "big", value, 0) })
			stopAgent := every(t, 200*time.Millisecond, func(context.Context) { _, _ = primary.Status(t.Context()) })

			clone := model.Args{From: primary.cfg.Address, Force: true}
			failed, err := replica.Do(timeout(t), model.OpClone, clone)
			if _, blocked := errors.AsType[*dbhooks.BlockedError](err); !blocked || !strings.Contains(err.Error(), bufferLimit) {
				t.Fatalf("clone: got %v, want it blocked by %s", err, bufferLimit)
			}
			replica.await(func(in model.Instance) bool { return strings.Contains(in.Reason, bufferLimit) })
			stopAgent()
			primary.await(func(in model.Instance) bool { return strings.Contains(fmt.Sprint(in.Warnings), bufferLimit) })
			if after := primary.command("CONFIG GET " + bufferLimit); after != before {
				t.Errorf("the limit changed from %s to %s", before, after)
			}

			primary.set("rdb-key-save-delay", "0")
			primary.set(bufferLimit, "replica 1gb 0 0")
			primary.command("CLIENT KILL TYPE replica") // its snapshot is still a slow one
			if got := replica.do(model.OpClone, model.Args{From: primary.cfg.Address}); got.SetAside != failed.SetAside {
				t.Errorf("the retry reports preserved data in %q, want %q", got.SetAside, failed.SetAside)
			}
			stopWrites()
			replica.await(func(in model.Instance) bool { return in.Healthy && in.Reason == "" })
			primary.await(func(in model.Instance) bool { return len(in.Warnings) == 0 })
			if in, _ := replica.Status(t.Context()); len(in.SetAside) != 1 {
				t.Errorf("got preserved data %v, want one copy for both attempts", in.SetAside)
			}
		})
	}
}

func TestInterruptedResyncsAreNotBlamedOnTheOutputBuffer(t *testing.T) {
	t.Parallel()
	primary, replica := newPair(t)
	slowResyncs(primary, "replica 2mb 1mb 1")
	every(t, 20*time.Millisecond, func(ctx context.Context) { primary.admin.Incr(ctx, "counter") })
	cloned := make(chan error, 1)
	go func() {
		_, err := replica.Do(timeout(t), model.OpClone, model.Args{From: primary.cfg.Address, Force: true})
		cloned <- err
	}()
	for i := range 4 {
		primary.await(func(in model.Instance) bool {
			if len(in.Warnings) > 0 {
				t.Fatalf("got the warnings %q, want none", in.Warnings)
			}
			// Wait for a connection that is old enough for the operation to have seen it.
			list := primary.command("CLIENT LIST TYPE replica")
			return len(in.Blockers) > 0 && list != "" && !strings.Contains(list, " age=0 ")
		})
		if i == 3 {
			primary.set("rdb-key-save-delay", "0")
		}
		primary.command("CLIENT KILL TYPE replica")
	}
	if err := <-cloned; err != nil {
		t.Errorf("clone: %v", err)
	}
}
