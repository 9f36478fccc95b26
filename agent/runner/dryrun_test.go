package runner_test

import (
	"context"
	"errors"
	"strings"
	"testing"
	"testing/synctest"

	"ferryman/dbhooks"
	"ferryman/model"
)

// stalling is an engine whose dry runs with a version, and whose checkpoints, last until they are
// cancelled.
type stalling struct{ dbhooks.Engine }

func (e stalling) Do(ctx context.Context, op model.Op, args model.Args) (model.Result, error) {
	if op == model.OpCheckpoint || args.DryRun && args.Version != "" {
		<-ctx.Done()
		return model.Result{}, nil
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
		wantBusy := func(when string, args model.Args) {
			if _, err := a.Preflight(t.Context(), "db", args); err == nil || !strings.Contains(err.Error(), "another operation") {
				t.Errorf("%s: got %v, want no verdict", when, err)
			}
		}
		if got, err := a.Preflight(t.Context(), "db", model.Args{Epoch: 1}); err != nil || len(got.Blockers) == 0 {
			t.Errorf("got %+v, %v; want the engine's objection to a used epoch", got, err)
		}

		for _, args := range []model.Args{{Epoch: 2, Alone: true}, {Epoch: 2, Standby: true}} {
			if _, err := a.Preflight(t.Context(), "db", args); !errors.Is(err, model.ErrInvalid) {
				t.Errorf("%+v: got %v, want ErrInvalid", args, err)
			}
		}

		go wantBusy("interrupted by a step", model.Args{Version: "2"})
		synctest.Wait()
		wantBusy("beside another dry run", model.Args{})
		a.must(t, step(id, model.OpFence, model.Args{Epoch: 1}))
		if _, err := a.Preflight(t.Context(), "db", model.Args{}); err != nil {
			t.Errorf("after the step: %v", err)
		}

		if _, err := a.Run(step(id+1, model.OpCheckpoint, model.Args{})); err != nil {
			t.Fatal(err)
		}
		wantBusy("beside a step", model.Args{})
	})
}

// rollbackOnly is an engine whose preflights pass only in a rollback.
type rollbackOnly struct{ dbhooks.Engine }

func (e rollbackOnly) Do(ctx context.Context, op model.Op, args model.Args) (model.Result, error) {
	if op == model.OpPreflight && !args.Rollback {
		return model.Result{Blockers: []string{"not a rollback"}}, nil
	}
	return e.Engine.Do(ctx, op, args)
}

func TestOnlyStepsOfARollbackAreMarkedAsSuch(t *testing.T) {
	t.Parallel()
	for status, blockers := range map[model.PartStatus]int{model.PartOpen: 1, model.PartReverting: 0} {
		synctest.Test(t, func(t *testing.T) {
			h := newHost(t)
			deps := h.deps()
			deps.Services[0].Engine = rollbackOnly{h.db}
			deps.State = func() model.State {
				return model.State{Rollout: &model.Rollout{Parts: map[model.Part]model.PartProgress{model.PartDatabase: {Status: status}}}}
			}
			a := run(t, deps)
			if got := a.must(t, step(a.follower(t, 1), model.OpPreflight, model.Args{})).Result.Blockers; len(got) != blockers {
				t.Errorf("%s: a step got the blockers %q", status, got)
			}
			if got, err := a.Preflight(t.Context(), "db", model.Args{}); err != nil || len(got.Blockers) != 1 {
				t.Errorf("%s: a dry run got %+v, %v", status, got, err)
			}
		})
	}
}
