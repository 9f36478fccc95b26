package postgres

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"ferryman"
	"ferryman/dbhooks"
)

// task is destructive upkeep. Tend finds it, Status reports it, and an upkeep step runs it.
type task struct {
	ferryman.Upkeep
	slot slotInfo // the one to drop, unless the task stops the server
}

// pendingUpkeep is the result of Tend's last check of the slots.
type pendingUpkeep struct {
	tasks []task
	idle  map[string]time.Time // see idleSince
}

func (e *Engine) setPending(p pendingUpkeep) {
	e.mu.Lock()
	defer e.mu.Unlock()
	e.pending = p
}

func (e *Engine) pendingTasks() (all []ferryman.Upkeep) {
	e.mu.Lock()
	defer e.mu.Unlock()
	for _, t := range e.pending.tasks {
		all = append(all, t.Upkeep)
	}
	return all
}

// dropTask returns the task of dropping s on a server whose WAL ends at end. It is urgent if the
// slot could fill a disk, with WAL or with dead rows.
func dropTask(s slotInfo, reason string, end lsn, space *ferryman.Disk) task {
	return task{slot: s, Upkeep: ferryman.Upkeep{
		ID: "drop-slot:" + s.Name, Action: "drop replication slot " + s.Name, Reason: reason,
		Urgent: s.Feedback || s.Unbounded && s.retained(end) > keptWAL || space != nil && space.Short(),
	}}
}

// primaryTasks returns the tasks of a primary with the given slots.
func (e *Engine) primaryTasks(
	all []slotInfo, idle map[string]time.Time, end lsn, space *ferryman.Disk,
) (tasks []task) {
	cluster, _ := dbhooks.ReadClusterInfo(e.cfg.Dir) // writeConfig reports an error
	idle = excludeApplyDelays(idle, cluster.ApplyDelays)
	for _, s := range all {
		since, known := idle[s.Name]
		if !known || s.Active {
			continue
		}
		if reason := s.dropReason(end, time.Since(since), space); reason != "" {
			tasks = append(tasks, dropTask(s, reason, end, space))
		}
	}
	return tasks
}

// standbyState is what a standby's upkeep needs to know of the standby and its primary.
type standbyState struct {
	info
	self, primary             string // addresses
	slots, primarySlots       []slotInfo
	settings, primarySettings map[string]string
	excessLimits              []string
	space                     *ferryman.Disk
}

func (e *Engine) readStandby(ctx context.Context, c, primary *client, in info, data string) (standbyState, error) {
	s := standbyState{info: in, self: e.cfg.Address, primary: primary.addr, space: disk(data)}
	var failed [5]error
	s.primarySlots, failed[0] = primary.slots(ctx)
	s.slots, failed[1] = c.slots(ctx)
	s.settings, failed[2] = c.settings(ctx, shared)
	s.primarySettings, failed[3] = primary.settings(ctx, shared)
	s.excessLimits, failed[4] = e.excessLimits(ctx, c, data, s.primarySettings)
	return s, cmp.Or(failed[:]...)
}

// wantedSlots returns the member slots that the standby should have, and the LSN from which each
// retains WAL. One is for the primary, which returns as a standby after a failover.
func (s standbyState) wantedSlots() map[string]lsn {
	wanted := map[string]lsn{slot(s.primary): s.Replayed}
	for _, original := range s.primarySlots {
		if original.ours() && !original.isClone() && original.Name != slot(s.self) &&
			original.dropReason(s.Replayed, 0, s.space) == "" {
			wanted[original.Name] = min(original.Restart, s.Replayed)
		}
	}
	return wanted
}

func (s standbyState) tasks() (tasks []task) {
	if s.Paused && hasLowerLimit(s.settings, s.primarySettings) { // the next start raises the limit
		tasks = append(tasks, task{Upkeep: ferryman.Upkeep{
			ID: "raise-limits", Action: "restart the standby", Stops: true,
			Reason: "WAL replay is paused and a limit such as max_connections is lower than on the primary",
		}})
	} else if len(s.excessLimits) > 0 && !s.Paused { // a restart would resume replay
		tasks = append(tasks, task{Upkeep: ferryman.Upkeep{
			ID: "lower-limits", Action: "restart the standby", Stops: true,
			Reason: "the standby is still running with a temporarily raised " +
				strings.Join(s.excessLimits, " or ") + ", which it no longer needs",
		}})
	}
	wanted, moved := s.wantedSlots(), superseded(s.slots, s.primarySlots)
	for _, own := range s.slots {
		var reason string
		switch _, keep := wanted[own.Name]; {
		case own.Active:
		case slices.Contains(moved, own.Name):
			reason = "this standby has a stale copy of a failover slot that the new primary now owns, " +
				"which blocks slot synchronization"
		case own.ours() && !keep:
			reason = cmp.Or(named(s.primarySlots, own.Name).dropReason(s.Replayed, 0, s.space),
				"the primary no longer retains WAL for the member that this replication slot was created for")
		}
		if reason != "" {
			tasks = append(tasks, dropTask(own, reason, s.Replayed, s.space))
		}
	}
	return tasks
}

// currentTasks asks the servers again which tasks are needed.
func (e *Engine) currentTasks(ctx context.Context, st state, c *client, in info, data string) ([]task, error) {
	if st.Primary && !in.Replica {
		all, err := c.slots(ctx)
		e.mu.Lock()
		idle := e.pending.idle
		e.mu.Unlock()
		return e.primaryTasks(all, idle, in.at, disk(data)), err
	}
	if !in.connectedTo(st.From) {
		return nil, nil
	}
	primary, err := e.reach(ctx, st.From)
	if err != nil {
		return nil, err
	}
	defer primary.Close()
	standby, err := e.readStandby(ctx, c, primary, in, data)
	return standby.tasks(), err
}

// runUpkeep runs the requested task if it is still needed.
func (e *Engine) runUpkeep(ctx context.Context, st state, c *client, in info, requested *ferryman.Upkeep) error {
	if requested == nil {
		return fmt.Errorf("%w: the request names no maintenance task", ferryman.ErrInvalid)
	}
	data, err := e.data(ctx)
	if err != nil {
		return err
	}
	p, err := server(data) // before the check, so that a later process is never stopped
	if err != nil || p == nil {
		return cmp.Or(err, errNotRunning)
	}
	tasks, err := e.currentTasks(ctx, st, c, in, data)
	if err != nil {
		return err
	}
	matches := func(t task) bool { return t.ID == requested.ID && t.Stops == requested.Stops }
	if i := slices.IndexFunc(tasks, matches); i >= 0 {
		if err := dbhooks.CheckMarker(e.cfg.Dir, st); err != nil { // the role has changed
			return err
		}
		if err := tasks[i].run(ctx, c, p, in.at); err != nil {
			return err
		}
	}
	e.mu.Lock()
	defer e.mu.Unlock()
	e.pending.tasks = slices.DeleteFunc(slices.Clone(e.pending.tasks), matches)
	return nil
}

func (t task) run(ctx context.Context, c *client, p *process, end lsn) error {
	if t.Stops {
		err := p.stop(ctx)
		if err == nil {
			note(ctx, "stopped the standby for a restart, because %s", t.Reason)
		}
		return err
	}
	dropped, err := c.dropSlot(ctx, t.slot.Name)
	if dropped {
		note(ctx, "dropped replication slot %s, which retained %s of WAL, because %s",
			t.slot.Name, t.slot.retained(end).Human(), t.Reason)
	}
	return err
}
