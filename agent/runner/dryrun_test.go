package runner_test

import (
	"context"
	"errors"
	"strings"
	"testing"
	"testing/synctest"

	"ferryman"
	"ferryman/dbhooks"
)

// stalling is an engine whose dry runs with a version, and whose checkpoints, last until they are
// cancelled.
type stalling struct{ dbhooks.Engine }

func (e stalling) Do(ctx context.Context, op ferryman.Op, args ferryman.Args) (ferryman.Result, error) {
	if op == ferryman.OpCheckpoint || args.DryRun && args.Version != "" {
		<-ctx.Done()
		return ferryman.Result{}, nil
	}
	return e.Engine.Do(ctx, op, args)
}

func TestDryRunYieldsToSteps(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		h := newHost(t)
		deps := h.deps()
		deps.Services[0].Engine = stalling{h.db}
		a := run(t, deps)
		id := a.follower(t, 1)
		wantBusy := func(when string, args ferryman.Args) {
			if _, err := a.Preflight(t.Context(), "db", args); err == nil || !strings.Contains(err.Error(), "another operation") {
				t.Errorf("%s: got %v, want no verdict", when, err)
			}
		}
		if got, err := a.Preflight(t.Context(), "db", ferryman.Args{Epoch: 1}); err != nil || len(got.Blockers) == 0 {
			t.Errorf("got %+v, %v; want the engine's objection to a used epoch", got, err)
		}

		for _, args := range []ferryman.Args{{Epoch: 2, Alone: true}, {Epoch: 2, Standby: true}} {
			if _, err := a.Preflight(t.Context(), "db", args); !errors.Is(err, ferryman.ErrInvalid) {
				t.Errorf("%+v: got %v, want ErrInvalid", args, err)
			}
		}

		go wantBusy("interrupted by a step", ferryman.Args{Version: "2"})
		synctest.Wait()
		wantBusy("beside another dry run", ferryman.Args{})
		a.must(t, step(id, ferryman.OpFence, ferryman.Args{Epoch: 1}))
		if _, err := a.Preflight(t.Context(), "db", ferryman.Args{}); err != nil {
			t.Errorf("after the step: %v", err)
		}

		if _, err := a.Run(step(id+1, ferryman.OpCheckpoint, ferryman.Args{})); err != nil {
			t.Fatal(err)
		}
		wantBusy("beside a step", ferryman.Args{})
	})
}
