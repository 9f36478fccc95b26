package agent_test

import (
	"context"
	"sync/atomic"
	"testing"
	"time"

	"ferryman/agent"
	"ferryman/agent/runner"
	"ferryman/dbhooks"
	fakedb "ferryman/dbhooks/fake"
	"ferryman/model"
	"ferryman/systemd"
)

// neighbour is the engine and process of a service that has no primary.
type neighbour struct{ runs atomic.Bool }

func (n *neighbour) Start([]string, func(int)) error { n.runs.Store(true); return nil }
func (n *neighbour) Stop()                           { n.runs.Store(false) }

func (n *neighbour) Traits() model.Traits { return model.Traits{Tiers: []string{"sql"}} }

func (n *neighbour) Status(context.Context) (model.Instance, error) {
	up := n.runs.Load()
	return model.Instance{Running: up, Healthy: up, Initialised: true, Version: fakedb.DefaultVersion}, nil
}

func (n *neighbour) Do(context.Context, model.Op, model.Args) (model.Result, error) {
	return model.Result{}, model.ErrUnsupported
}

func (n *neighbour) Command(context.Context, string) (dbhooks.Command, error) {
	return dbhooks.Command{Exec: []string{"neighbour"}}, nil
}

// A lease covers only the service that can be primary. Other services on the node do not block the
// lease, and survive its expiry.
func TestLeaseDoesNotAffectOtherServices(t *testing.T) {
	inLab(t, 70, three, func(t *testing.T, l *lab) {
		before, old := l.formWithFailover("5s")
		sql := &neighbour{}
		old.units.Install("sql", sql)
		if err := old.units.Start(t.Context(), systemd.Unit{Name: "sql", Exec: []string{"neighbour"}}); err != nil {
			t.Fatal(err)
		}
		old.change = func(d *agent.Deps) {
			d.Services = append(d.Services, runner.Service{Service: model.Service{Slot: "sql", Engine: "fake", Tier: "sql", Address: old.name + ":5001"},
				Engine: sql, Unit: "sql", Unfit: func(systemd.UnitStatus) string { return "the unit is as its package made it" }})
		}
		old.crash()
		old.start()
		both := func(r model.Report) bool {
			_, ok := r.View.Nodes[before.State.Primary.Node].Status.Service("sql")
			return ok && len(r.State.Members[before.State.Primary.Node].Services) == 2
		}
		l.until("both are known", time.Minute, both)
		time.Sleep(6 * before.State.Primary.Lease.Length.Std())
		after, _ := l.until("both are there", time.Minute, both)
		if after.State.Primary.Epoch != before.State.Primary.Epoch || after.State.Failover != nil {
			t.Fatalf("primary = %+v, want the lease held\n%s", after.State.Primary, describe(after, true))
		}

		old.db.Faults(fakedb.Faults{Hang: true}) // it can only be killed
		l.links.Isolate(old.cfg.Node.Address)
		l.replaced(before, time.Minute)
		if st, err := old.units.Status(t.Context(), "db"); err != nil || st.Active {
			t.Errorf("the old primary: %+v, %v; want it killed", st, err)
		}
		if !sql.runs.Load() || old.units.Starts("sql") != 1 {
			t.Errorf("its neighbour runs: %v, started %d times; want it left alone", sql.runs.Load(), old.units.Starts("sql"))
		}
	})
}
