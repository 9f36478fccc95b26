package runner

import (
	"context"
	"fmt"

	"ferryman/model"
	"ferryman/systemd"
)

// unitProcess identifies a process that is known to belong to the unit.
type unitProcess struct {
	start string
	pid   int
}

// foreignProcess describes the process that responded if it does not belong to the service's unit,
// such as a manually started server. Otherwise it returns "". unit must have been observed before
// i.
func (w *watcher) foreignProcess(ctx context.Context, unit model.UnitState, i model.Instance) string {
	if known := w.own.Load(); !i.Running || unit.Active && (i.PID == 0 || known != nil && *known == unitProcess{unit.StartID, i.PID}) {
		return ""
	}
	ctx, cancel := context.WithTimeout(ctx, w.r.deps.Answer)
	defer cancel()
	now, err := w.r.deps.Units.Status(ctx, w.svc.Unit) // it may have been started since
	if err != nil {
		return ""
	}
	if now.Active {
		target, err := w.r.deps.Units.Target(ctx, w.svc.Unit)
		if err != nil || i.PID == 0 {
			return ""
		}
		if runs, err := target.Runs(i.PID); runs || err != nil {
			w.own.Store(&unitProcess{now.StartID, i.PID})
			return ""
		}
	}
	who := "a process"
	if i.PID > 0 {
		who = fmt.Sprintf("process %d", i.PID)
		if name := systemd.UnitOf(i.PID); name != "" {
			who += " of " + name
		}
	}
	return who
}

// foreignServerWarning returns the warning for a server that runs outside its unit.
func (w *watcher) foreignServerWarning(who string) string {
	return fmt.Sprintf("%s is serving on %s but was not started by unit %s, so the agent cannot stop or "+
		"fence it, and this node cannot be the primary under automatic failover; if it was started by hand, "+
		"switch over to another node, then save its data and stop it so that the agent can start it; "+
		"otherwise configure the unit that runs the server (database.supervisor: systemd, database.unit)",
		who, w.svc.Address, w.svc.Unit)
}

// confirmStopped returns nil if no server responds after the unit was killed. A server outside the
// unit is asked to fence itself, but that does not count as proof, because the agent cannot enforce
// it.
func (w *watcher) confirmStopped(ctx context.Context, epoch uint64) error {
	ctx, cancel := context.WithTimeout(ctx, w.r.deps.Answer)
	defer cancel()
	i, err := w.svc.Engine.Status(ctx)
	who := w.foreignProcess(ctx, model.UnitState{}, i)
	if err != nil {
		w.mu.Lock()
		who = w.unit.Other // a process seen earlier may still be running
		w.mu.Unlock()
	}
	if who == "" {
		return nil
	}
	told := "and was told to reject writes"
	if _, err := w.svc.Engine.Do(ctx, model.OpFence, model.Args{Epoch: epoch}); err != nil {
		told = fmt.Sprintf("and could not be told to reject writes (%v)", err)
	}
	return fmt.Errorf("cannot fence service %s: %w: unit %s has stopped, but %s is still "+
		"serving on %s %s; stop that process manually", w.svc.Slot, systemd.ErrNotEmpty, w.svc.Unit, who, w.svc.Address, told)
}
