package runner_test

import (
	"context"
	"slices"
	"testing"
	"testing/synctest"

	"ferryman/dbhooks"
	"ferryman/model"
)

// stopper is an engine whose Stop returns the given results in turn.
type stopper struct {
	dbhooks.Engine
	results chan error
}

func (e stopper) Stop(context.Context) error { return <-e.results }

func TestEngineCanRefuseToStop(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		d, reasons := newHost(t).deps(), []string{"no arbitrator is connected"}
		engine := stopper{d.Services[0].Engine, make(chan error, 2)}
		engine.results <- &dbhooks.BlockedError{Reasons: reasons}
		engine.results <- nil
		d.Services[0].Engine = engine
		a := run(t, d)
		a.must(t, step(1, model.OpStart, model.Args{}))

		out := a.runToEnd(t, step(2, model.OpStop, model.Args{}))
		if out.Done() || !slices.Equal(out.Result.Blockers, reasons) || !a.service(t).Unit.Active {
			t.Errorf("got %+v, want a failure with the engine's reasons and the unit still active", out)
		}
		a.must(t, step(3, model.OpStop, model.Args{}))
		if len(engine.results) > 0 || a.service(t).Unit.Active {
			t.Error("the second stop did not call the engine and then stop the unit")
		}
	})
}
