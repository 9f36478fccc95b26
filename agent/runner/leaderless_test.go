package runner_test

import (
	"context"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"ferryman/dbhooks"
	"ferryman/model"
)

type engineWithRoles struct{ dbhooks.Engine }

func (e engineWithRoles) Traits() model.Traits {
	t := e.Engine.Traits()
	t.Primaries, t.Roles = 0, []model.RoleTraits{{Name: "sql"}}
	return t
}

func TestRestartWithoutLeader(t *testing.T) {
	t.Parallel()
	for name, tt := range map[string]struct {
		roles, leader, paused, frozen, stopped, want bool
	}{
		"a crashed service is restarted":                    {roles: true, want: true},
		"a deliberately stopped service is not restarted":   {roles: true, stopped: true},
		"the restart is left to the leader if there is one": {roles: true, leader: true},
		"nothing is restarted during a freeze":              {roles: true, frozen: true},
		"nothing is restarted during a pause":               {roles: true, paused: true},
		"an engine with a primary is not restarted":         {},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				h := newHost(t)
				deps := h.deps()
				deps.HasLeader, deps.Paused = func() bool { return tt.leader }, func() bool { return tt.paused }
				if tt.frozen {
					deps.State = func() model.State { return model.State{Frozen: &model.Hold{}} }
				}
				if tt.roles {
					deps.Services[0].Engine = engineWithRoles{h.db}
				}
				a := run(t, deps)
				a.must(t, step(1, model.OpStart, model.Args{}))
				if tt.stopped {
					a.must(t, step(2, model.OpStop, model.Args{}))
				}
				h.units.Exit("db", 1)
				time.Sleep(5 * time.Second)
				if a.service(t).Unit.Active {
					t.Fatal("the service was restarted before an election could finish")
				}
				time.Sleep(15 * time.Second)
				if got := a.service(t).Unit.Active; got != tt.want {
					t.Errorf("restarted: got %v, want %v", got, tt.want)
				}
			})
		})
	}
}

type engineWithoutPeers struct{ dbhooks.Engine }

func (engineWithoutPeers) LocatePeer(context.Context, string) (model.Place, error) {
	return model.Place{}, model.ErrUnavailable
}

// The database restarts at the instant at which the suspension begins.
func TestReopenWithoutLeader(t *testing.T) {
	t.Parallel()
	for name, tt := range map[string]struct {
		leader, replaying, newAgent, want bool
	}{
		"a suspended primary reopens":                {want: true},
		"that is left to the leader if there is one": {leader: true},
		"an outdated state permits nothing":          {replaying: true},
		"a new agent cannot rule out a reboot":       {newAgent: true},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				h := newHost(t)
				var suspension atomic.Pointer[model.Suspension]
				deps := h.deps()
				deps.Services[0].Engine = engineWithoutPeers{h.db}
				deps.HasLeader, deps.CaughtUp = func() bool { return tt.leader }, func() bool { return !tt.replaying }
				deps.Self = func() model.NodeID { return "n1" }
				deps.State = func() model.State {
					return model.State{Primary: model.Primary{Node: "n1", Epoch: 1}, Suspension: suspension.Load()}
				}
				a := run(t, deps)
				a.must(t, step(1, model.OpStart, model.Args{}))
				a.must(t, step(2, model.OpInitialise, model.Args{Epoch: 1}))
				a.must(t, step(3, model.OpPromote, model.Args{Epoch: 1}))
				if tt.newAgent {
					a.end()
				}
				suspension.Store(&model.Suspension{Serial: 1})
				h.units.Exit("db", 0)
				if tt.newAgent {
					a = run(t, deps)
				}
				a.must(t, step(4, model.OpStart, model.Args{}))
				time.Sleep(10 * time.Second)
				if got := a.service(t).Instance.Writable; got != tt.want {
					t.Errorf("writable: got %v, want %v", got, tt.want)
				}
			})
		})
	}
}
