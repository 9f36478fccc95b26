package runner_test

import (
	"context"
	"fmt"
	"strings"
	"testing"
	"testing/synctest"

	"ferryman/dbhooks"
	"ferryman/model"
)

// unsavedEngine is a database with data that exists nowhere else.
type unsavedEngine struct{ dbhooks.Engine }

func (p unsavedEngine) Traits() model.Traits {
	t := p.Engine.Traits()
	t.Ops = append(t.Ops, model.OpCheckpoint)
	return t
}

func (p unsavedEngine) Do(ctx context.Context, op model.Op, args model.Args) (model.Result, error) {
	if op == model.OpCheckpoint {
		return model.Result{}, fmt.Errorf("%w: the disk is full", dbhooks.ErrOnlyCopy)
	}
	return p.Engine.Do(ctx, op, args)
}

func TestStopIsRefusedIfDataWouldBeLost(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		h := newHost(t)
		d := h.deps()
		d.Services[0].Engine = unsavedEngine{h.db}
		a := run(t, d)
		a.follower(t, 1)
		out := a.runToEnd(t, step(10, model.OpStop, model.Args{}))
		if out.Status != model.StatusFailed || !strings.Contains(out.Reason, "keeps running") || !strings.Contains(out.Reason, "the disk is full") {
			t.Errorf("got %+v, want it failed, with the reason", out)
		}
		if s := a.service(t); !s.Unit.Active || !s.Instance.Running {
			t.Errorf("got %+v, want it running", s)
		}
	})
}
