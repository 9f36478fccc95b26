package notify

import (
	"encoding/json"
	"errors"
	"log/slog"
	"os"
	"path/filepath"
	"sync"
	"syscall"
	"testing"
	"time"

	"ferryman/agent/hooks"
	"ferryman/agent/state"
	"ferryman/model"
)

// writablePrimary is a runner whose status never changes.
type writablePrimary struct{}

func (writablePrimary) Changed(uint64) <-chan struct{} { return nil }

func (writablePrimary) Status() model.NodeStatus {
	return model.NodeStatus{Services: []model.ServiceStatus{{Slot: "db", Traits: model.Traits{Primaries: 1},
		Instance: model.Instance{Running: true, Version: "15", Writable: true}}}}
}

// The hook may have paused clients already, so the wait counts as write downtime.
func TestSwitchoverWaitsForHooksForHalfOfTheWriteBudget(t *testing.T) {
	t.Parallel()
	dir, log := t.TempDir(), slog.New(slog.DiscardHandler)
	program, store := filepath.Join(dir, "hangs"), state.NewStore(log, func(err error) { t.Error(err) })
	snapshot, _ := json.Marshal(map[string]any{"state": model.State{
		Primary: model.Primary{Node: "n1", Slot: "db", Epoch: 1}, Switchover: &model.Switchover{From: "n1", To: "n2", Slot: "db"}}})
	syscall.ForkLock.RLock() // a child that inherits the open file would keep it from being executed
	err := os.WriteFile(program, []byte("#!/bin/sh\nexec sleep 60\n"), 0o700)
	syscall.ForkLock.RUnlock()
	if err = errors.Join(err, store.Restore(snapshot)); err != nil {
		t.Fatal(err)
	}
	n := NewHookNotifier(HookConfig{
		Hooks: []hooks.Hook{{On: []string{string(hooks.BeforeSwitchover)}, Run: program}},
		Self:  model.Member{ID: "n1", Services: []model.Service{{Slot: "db"}}}, DataDir: dir, Store: store, Runner: writablePrimary{},
		CaughtUp: func() bool { return true }, LeaderContact: time.Now, Log: log,
	})
	var running sync.WaitGroup
	t.Cleanup(running.Wait)
	running.Go(func() { n.teller.Run(t.Context()) })

	for _, tt := range []struct {
		kill        bool
		least, most time.Duration
	}{{true, 0, time.Second}, {false, 2 * time.Second, 3500 * time.Millisecond}} {
		began := time.Now()
		n.BeforeStep(t.Context(), model.Step{Op: model.OpFence, Service: "db", Args: model.Args{Kill: tt.kill}})
		if waited := time.Since(began); waited < tt.least || waited > tt.most {
			t.Errorf("a fence (kill: %t) waited %s, want %s to %s", tt.kill, waited, tt.least, tt.most)
		}
	}
}
