package runner_test

import (
	"context"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"ferryman"
	"ferryman/agent/runner"
	"ferryman/dbhooks"
	database "ferryman/dbhooks/fake"
	"ferryman/systemd"
)

// lockedOut is an engine whose server is unobservable whenever it responds.
type lockedOut struct{ dbhooks.Engine }

func (e lockedOut) Status(ctx context.Context) (ferryman.Instance, error) {
	in, err := e.Engine.Status(ctx)
	if in.Running && in.Version != "" {
		in.Unobservable, in.PID = "login refused", 1
	}
	return in, err
}

func (lockedOut) LastError(log string) string { return log }

type countingUnits struct {
	runner.Units
	queries atomic.Int32
}

func (u *countingUnits) Status(ctx context.Context, name string) (systemd.UnitStatus, error) {
	u.queries.Add(1)
	return u.Units.Status(ctx, name)
}

// Target returns an invalid target, so that the runner takes any process for the unit's own.
func (*countingUnits) Target(context.Context, string) (systemd.Target, error) {
	return systemd.Target{}, nil
}

func TestUnobservableHungAndDown(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		h := newHost(t)
		deps, units := h.deps(), &countingUnits{Units: h.units}
		deps.Units, deps.Services[0].Engine = units, lockedOut{h.db}
		deps.Services[0].Log = func() string { return "FATAL: cause" }
		a := run(t, deps)
		a.follower(t, 1)
		units.queries.Store(0)
		time.Sleep(time.Minute)
		if in := a.service(t).Instance; !in.Running || !in.Healthy || in.Unobservable == "" || in.LastError != "" {
			t.Errorf("unobservable: got %+v, want it in service", in)
		}
		if n := units.queries.Load(); n > 15 {
			t.Errorf("the service manager was queried %d times in an idle minute, want at most 15", n)
		}

		h.db.Faults(database.Faults{Hang: true})
		time.Sleep(time.Minute)
		if in := a.service(t).Instance; in.Running || in.Unobservable != "" {
			t.Errorf("hung: got %+v, want no claim that it is alive", in)
		}
		h.db.Faults(database.Faults{})
		time.Sleep(time.Minute)

		if err := h.units.Stop(t.Context(), "db"); err != nil {
			t.Fatal(err)
		}
		time.Sleep(2 * runner.DefaultPoll)
		if s := a.service(t); s.Up() {
			t.Errorf("stopped: got %+v, want it noticed by the next poll", s.Unit)
		}
		time.Sleep(time.Minute)
		if got := a.service(t).Instance.LastError; got != "FATAL: cause" {
			t.Errorf("stopped: got the last error %q", got)
		}
	})
}
