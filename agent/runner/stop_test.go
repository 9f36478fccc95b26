package runner_test

import (
	"context"
	"fmt"
	"strings"
	"testing"
	"testing/synctest"

	"ferryman"
	"ferryman/dbhooks"
)

// precious is a database that nothing else has the data of.
type precious struct{ dbhooks.Engine }

func (p precious) Traits() ferryman.Traits {
	t := p.Engine.Traits()
	t.Ops = append(t.Ops, ferryman.OpCheckpoint)
	return t
}

func (p precious) Do(ctx context.Context, op ferryman.Op, args ferryman.Args) (ferryman.Result, error) {
	if op == ferryman.OpCheckpoint {
		return ferryman.Result{}, fmt.Errorf("%w: the disk is full", dbhooks.ErrOnlyCopy)
	}
	return p.Engine.Do(ctx, op, args)
}

func TestWhatWouldBeLostIsNotStopped(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		h := newHost(t)
		d := h.deps()
		d.Services[0].Engine = precious{h.db}
		a := run(t, d)
		a.follower(t, 1)
		out := a.carry(t, step(10, ferryman.OpStop, ferryman.Args{}))
		if out.Status != ferryman.StatusFailed || !strings.Contains(out.Reason, "keeps running") || !strings.Contains(out.Reason, "the disk is full") {
			t.Errorf("got %+v, want it failed, with the reason", out)
		}
		if s := a.service(t); !s.Unit.Active || !s.Instance.Running {
			t.Errorf("got %+v, want it running", s)
		}
	})
}
