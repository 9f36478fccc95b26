package runner_test

import (
	"context"
	"errors"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"ferryman/agent/runner"
	"ferryman/dbhooks"
	database "ferryman/dbhooks/fake"
	"ferryman/model"
	"ferryman/systemd"
)

// lockedOut is an engine whose server is unobservable whenever it responds.
type lockedOut struct{ dbhooks.Engine }

func (e lockedOut) Status(ctx context.Context) (model.Instance, error) {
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

// Target returns an invalid target, so that the runner assumes that any process belongs to the
// unit.
func (*countingUnits) Target(context.Context, string) (systemd.Target, error) {
	return systemd.Target{}, nil
}

func TestUnobservableHungAndStoppedServersAreDistinguished(t *testing.T) {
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

// broken is an engine whose Status fails with the stored error.
type broken struct {
	dbhooks.Engine
	err atomic.Pointer[error]
}

func (e *broken) Status(ctx context.Context) (model.Instance, error) {
	if err := e.err.Load(); err != nil {
		return model.Instance{}, *err
	}
	return e.Engine.Status(ctx)
}

func TestEngineErrorIsNotAHang(t *testing.T) {
	t.Parallel()
	corrupt := errors.New("the marker is corrupt")
	promote := step(10, model.OpPromote, model.Args{Epoch: 2})
	type rig struct {
		*host
		agent
		deps runner.Deps
		// fail makes Status return err, and returns what the runner reports a minute later.
		fail func(a agent, err error) model.Instance
	}
	for name, test := range map[string]func(*testing.T, rig){
		"a primary keeps serving": func(t *testing.T, r rig) {
			r.must(t, promote)
			in := r.fail(r.agent, corrupt)
			if !in.Running || !in.Writable || in.Role != model.RolePrimary || in.Unobservable != corrupt.Error() {
				t.Errorf("got %+v, want a writable primary that is unobservable", in)
			}
			if in := r.fail(r.agent, nil); !in.Healthy || in.Unobservable != "" {
				t.Errorf("after the repair: got %+v, want it healthy", in)
			}
		},
		"a replica is not assumed to be streaming": func(t *testing.T, r rig) {
			in := r.fail(r.agent, corrupt)
			if !in.Running || in.Unobservable == "" || in.Role != model.RoleReplica || in.Healthy || in.Streaming {
				t.Errorf("got %+v, want an unobservable replica", in)
			}
		},
		"a promotion clears the last known role": func(t *testing.T, r rig) {
			r.fail(r.agent, corrupt)
			r.must(t, promote)
			if in := r.service(t).Instance; !in.Running || in.Unobservable == "" || in.Role != "" {
				t.Errorf("got %+v, want it unobservable and without a role", in)
			}
		},
		"a server that predates the agent may be serving": func(t *testing.T, r rig) {
			r.fail(r.agent, corrupt)
			r.end()
			if in := r.fail(run(t, r.deps), corrupt); !in.Running || in.Unobservable == "" || in.Role != "" {
				t.Errorf("got %+v, want it unobservable and without a role", in)
			}
		},
		"a timeout inside the engine is a hang": func(t *testing.T, r rig) {
			r.must(t, promote)
			if in := r.fail(r.agent, context.DeadlineExceeded); in.Running || in.Unobservable != "" {
				t.Errorf("got %+v, want no claim that it is alive", in)
			}
		},
		"a stopped or restarted server is not serving": func(t *testing.T, r rig) {
			r.must(t, promote)
			r.fail(r.agent, corrupt)
			r.must(t, step(11, model.OpStop, model.Args{}))
			if in := r.service(t).Instance; in.Running || in.Unobservable != "" {
				t.Errorf("stopped: got %+v, want it down", in)
			}
			if out := r.runToEnd(t, step(12, model.OpStart, model.Args{})); out.Done() {
				t.Error("the start succeeded although the server was never observed")
			}
			if s := r.service(t); !s.Up() || s.Instance.Running || s.Instance.Unobservable != "" {
				t.Errorf("restarted: got %+v, want no claim that it is alive", s)
			}
		},
		"a dead primary is not writable, and not fenced either": func(t *testing.T, r rig) {
			r.must(t, promote)
			r.fail(r.agent, corrupt)
			if err := r.units.Kill(t.Context(), "db"); err != nil {
				t.Fatal(err)
			}
			if in := r.fail(r.agent, corrupt); in.Writable || in.Role != "" || in.Fenced || !in.Initialised {
				t.Errorf("got %+v, want a stopped database without a role", in)
			}
		},
		"an error never proves a fence": func(t *testing.T, r rig) {
			r.fail(r.agent, corrupt)
			if writable, err := r.Writable(t.Context()); !writable || !errors.Is(err, corrupt) {
				t.Errorf("Writable = %v, %v; want true and the error", writable, err)
			}
			if err := r.Fence(t.Context(), 2); err != nil {
				t.Fatal(err)
			}
			synctest.Wait()
			if s := r.service(t); s.Up() || s.Instance.Running {
				t.Errorf("got %+v, want it killed", s)
			}
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			synctest.Test(t, func(t *testing.T) {
				h := newHost(t)
				deps, engine := h.deps(), &broken{Engine: h.db}
				deps.Services[0].Engine = engine
				a := run(t, deps)
				a.follower(t, 1)
				test(t, rig{h, a, deps, func(a agent, err error) model.Instance {
					if engine.err.Store(&err); err == nil {
						engine.err.Store(nil)
					}
					time.Sleep(time.Minute)
					return a.service(t).Instance
				}})
			})
		})
	}
}

// counting is an engine that counts its observations, and whose position advances by step at each.
type counting struct {
	dbhooks.Engine
	calls *atomic.Uint64
	step  uint64
}

func (e counting) Status(ctx context.Context) (model.Instance, error) {
	in, err := e.Engine.Status(ctx)
	in.Position += e.step * e.calls.Add(1)
	return in, err
}

func TestDatabaseWithoutWritesIsPolledHalfAsOften(t *testing.T) {
	t.Parallel()
	for step, interval := range map[uint64]time.Duration{1: runner.DefaultPoll, 0: 2 * runner.DefaultPoll} {
		synctest.Test(t, func(t *testing.T) {
			h := newHost(t)
			deps, calls := h.deps(), new(atomic.Uint64)
			deps.Poll, deps.Services[0].Engine = runner.DefaultPoll, counting{h.db, calls, step}
			run(t, deps).follower(t, 1)
			before := calls.Load()
			time.Sleep(100 * interval)
			if got := calls.Load() - before; got < 98 || got > 103 {
				t.Errorf("position advancing by %d: %d observations in %s, want about 100", step, got, 100*interval)
			}
		})
	}
}

// recovering is an engine whose promotion takes a second, in which it reports work.
type recovering struct {
	dbhooks.Engine
	promoting atomic.Bool
	queries   atomic.Int32 // during the promotion
}

func (e *recovering) Status(ctx context.Context) (model.Instance, error) {
	in, err := e.Engine.Status(ctx)
	if e.promoting.Load() {
		e.queries.Add(1)
		in.Work = &model.Work{What: "is replaying WAL"}
	}
	return in, err
}

func (e *recovering) Do(ctx context.Context, op model.Op, args model.Args) (model.Result, error) {
	if op == model.OpPromote {
		e.promoting.Store(true)
		time.Sleep(time.Second)
		e.promoting.Store(false)
	}
	return e.Engine.Do(ctx, op, args)
}

func TestAPromotionIsNotSlowedByQueries(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		h := newHost(t)
		deps, engine := h.deps(), &recovering{Engine: h.db}
		deps.Services[0].Engine = engine
		a := run(t, deps)
		a.follower(t, 1)
		step := model.Step{ID: 100, Op: model.OpPromote, Service: deps.Services[0].Slot, Args: model.Args{Epoch: 9}}
		if _, err := a.Run(step); err != nil {
			t.Fatal(err)
		}
		time.Sleep(2 * time.Second)
		if n, most := engine.queries.Load(), int32(time.Second/runner.DefaultBusy)+1; n == 0 || n > most {
			t.Errorf("the server was queried %d times during its promotion, want 1 to %d", n, most)
		}
	})
}

// objecting is an engine that reports every kind of reason not to stop or rebuild its server.
type objecting struct{ dbhooks.Engine }

func (e objecting) Status(ctx context.Context) (model.Instance, error) {
	in, err := e.Engine.Status(ctx)
	if in.Running && in.Version != "" {
		in.Blockers, in.CannotClone, in.Refuses = []string{"a peer is starting"}, "no room", "the disk is full"
		in.Upkeep = []model.Upkeep{{ID: "restart", Stops: true}}
	}
	return in, err
}

func TestStopBlockersOfHungServerExpire(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		h := newHost(t)
		deps, engine := h.deps(), &broken{Engine: objecting{h.db}}
		deps.Services[0].Engine = engine
		a := run(t, deps)
		a.follower(t, 1)
		expect := func(after time.Duration, want [4]bool) {
			t.Helper()
			time.Sleep(after)
			in := a.service(t).Instance
			if got := [4]bool{in.Blockers != nil, in.CannotClone != "", in.Refuses != "", in.Upkeep != nil}; got != want {
				t.Errorf("after %s: got %+v", after, in)
			}
		}
		h.db.Faults(database.Faults{Hang: true})
		expect(20*time.Second, [4]bool{true, true, true, true})
		expect(time.Minute, [4]bool{})
		h.db.Faults(database.Faults{})
		expect(30*time.Second, [4]bool{true, true, true, true})

		// If the engine fails, the server may still be serving. Its stop blockers stay; the rest is
		// dropped.
		failure := errors.New("corrupt marker")
		engine.err.Store(&failure)
		expect(2*time.Minute, [4]bool{true})
	})
}

// arbitrator is an engine whose healthy server neither accepts writes nor replicates.
type arbitrator struct{ lockedOut }

func (arbitrator) Status(context.Context) (model.Instance, error) {
	return model.Instance{Running: true, Version: "1", Healthy: true, Membership: &model.Membership{}}, nil
}

func TestOutputOfAHealthyServiceWithARoleIsNotSearched(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		h := newHost(t)
		deps := h.deps()
		deps.Services[0].Engine = arbitrator{lockedOut{h.db}}
		deps.Services[0].Log = func() string { return "an old error" }
		a := run(t, deps)
		time.Sleep(time.Minute)
		if got := a.service(t).Instance.LastError; got != "" {
			t.Errorf("got the last error %q", got)
		}
	})
}

// orphaned is an engine whose replica streams from "primary" until that is lost.
type orphaned struct {
	dbhooks.Engine
	lost atomic.Bool
}

func (e *orphaned) Status(ctx context.Context) (model.Instance, error) {
	in, err := e.Engine.Status(ctx)
	in.Following, in.Streaming = "primary", in.Version != "" && !e.lost.Load()
	return in, err
}

func TestLastReplicationSourceIsKeptUntilRestart(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		h := newHost(t)
		deps, engine := h.deps(), &orphaned{Engine: h.db}
		deps.Services[0].Engine = engine
		a := run(t, deps)
		a.follower(t, 1)
		for _, tt := range []struct {
			event  string
			happen func()
			want   string
		}{
			{"the replica streams", func() {}, "primary"},
			{"the primary is lost", func() { engine.lost.Store(true) }, "primary"},
			{"the replica hangs", func() { h.db.Faults(database.Faults{Hang: true}) }, "primary"},
			{"the replica responds again", func() { h.db.Faults(database.Faults{}) }, "primary"},
			{"the replica is restarted between two polls", func() {
				if err := h.units.Restart(t.Context(), systemd.Unit{Name: "db"}); err != nil {
					t.Fatal(err)
				}
			}, ""},
		} {
			tt.happen()
			time.Sleep(time.Minute)
			if got := *a.service(t).StreamedFrom; got != tt.want {
				t.Errorf("%s: got %q, want %q", tt.event, got, tt.want)
			}
		}
	})
}

// startedInFuture reports start times by a clock that has since been set back by an hour.
type startedInFuture struct {
	runner.Units
	since time.Time
}

func (u startedInFuture) Status(ctx context.Context, name string) (systemd.UnitStatus, error) {
	st, err := u.Units.Status(ctx, name)
	st.Since = u.since
	return st, err
}

func TestStartTimeStaysBeforeLaterStepsAfterAClockStep(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		deps := newHost(t).deps()
		deps.Units = startedInFuture{deps.Units, time.Now().Add(time.Hour)}
		a := run(t, deps)
		a.follower(t, 1)
		followed := time.Now()
		for range 2 { // before and after the clock has caught up
			time.Sleep(40 * time.Minute)
			if since := a.service(t).Unit.Since; since.IsZero() || since.After(followed) {
				t.Errorf("the unit started at %s, and its last step ended at %s", since, followed)
			}
		}
	})
}

// The lease is renewed only once the unit has been checked.
func TestUnitIsCheckedBeforeASlowDatabaseResponds(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		d := newHost(t).deps()
		d.Services[0].Unfit = func(systemd.UnitStatus) string { return "" }
		d.Services[0].Engine = silentEngine{d.Services[0].Engine}
		a := run(t, d)
		synctest.Wait()
		if s := a.Status().Services[0]; s.Unit.Unfit != "" || !s.AwaitsObservation() {
			t.Errorf("got %+v and %+v, want only the unit observed", s.Unit, s.Instance)
		}
	})
}

func TestServiceIsNotObservedIfNothingResponds(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		d := newHost(t).deps()
		d.Units, d.Services[0].Engine = silentUnits{d.Units}, silentEngine{d.Services[0].Engine}
		a := run(t, d)
		time.Sleep(15 * time.Second)
		if s := a.Status().Services[0]; !s.AwaitsObservation() {
			t.Errorf("got %+v, which looks like a stopped server", s.Instance)
		}
		time.Sleep(15 * time.Second)
		if a.Status().Services[0].AwaitsObservation() {
			t.Error("the service is still unobserved, so the leader would take the host for dead")
		}
	})
}

type silentEngine struct{ dbhooks.Engine }

func (silentEngine) Status(ctx context.Context) (model.Instance, error) {
	<-ctx.Done()
	return model.Instance{}, ctx.Err()
}

type silentUnits struct{ runner.Units }

func (silentUnits) Status(ctx context.Context, _ string) (systemd.UnitStatus, error) {
	<-ctx.Done()
	return systemd.UnitStatus{}, ctx.Err()
}
