package runner_test

import (
	"testing"
	"testing/synctest"

	database "ferryman/dbhooks/fake"
	"ferryman/model"
)

// Stop blockers are checked again just before the stop, not only when it is planned.
func TestStopRechecksBlockers(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		h := newHost(t)
		a := h.run(t)
		id := a.follower(t, 1)
		h.db.Faults(database.Faults{Blockers: []string{"a backup runs"}})
		out := a.runToEnd(t, step(id, model.OpStop, model.Args{}))
		if out.Status != model.StatusFailed || len(out.Result.Blockers) != 1 || !a.service(t).Unit.Active {
			t.Errorf("a stop while a backup runs: got %+v, want it failed with the blocker, and the service up", out)
		}
		h.db.Faults(database.Faults{})
		a.must(t, step(id+1, model.OpStop, model.Args{}))
	})
}
