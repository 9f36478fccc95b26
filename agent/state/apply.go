package state

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"time"

	"ferryman/internal/rules/operation"
	"ferryman/model"
)

// Limits on the history that the state retains.
const (
	keepClosedSteps = 1024
	keepEvents      = 256
	keepRollouts    = 16
	keepDeparted    = 255
)

// Apply returns the state after c and the events that c caused. It never modifies s. If c is
// refused, the error wraps model.ErrRefused and no part of c takes effect.
func Apply(s model.State, c Command) (model.State, []model.Event, error) {
	return transact(s, c.At, func(a *applier) error { return a.command(c) })
}

// transact applies change to a copy of s. If change fails, it returns s.
func transact(s model.State, at time.Time, change func(*applier) error) (model.State, []model.Event, error) {
	a := &applier{s: clone(s), at: at}
	if err := change(a); err != nil {
		return s, nil, err
	}
	a.trim()
	a.fillDeprecated()
	return a.s, a.events, nil
}

// applier holds a private copy of the state while one command applies.
type applier struct {
	s      model.State
	at     time.Time
	events []model.Event
}

func (a *applier) command(c Command) error {
	if c.Bootstrap != nil {
		if err := a.bootstrap(*c.Bootstrap); err != nil {
			return err
		}
	}
	if a.s.Cluster == "" {
		return refuse("the cluster has not been created yet")
	}
	for _, r := range c.Reachability {
		if err := a.recordReachability(r); err != nil {
			return err
		}
	}
	if c.Writes != nil {
		if err := a.recordWrites(*c.Writes); err != nil {
			return err
		}
	}
	if c.Written != nil {
		a.s.Written = *c.Written
	}
	for _, o := range c.Outcomes {
		if err := a.outcome(o); err != nil {
			return err
		}
	}
	if err := a.checkCandidates(c); err != nil {
		return err
	}
	for _, m := range c.Moves {
		if err := a.move(m); err != nil {
			return fmt.Errorf("%s: %w", m.Kind, err)
		}
	}
	for _, st := range c.Steps {
		if err := a.step(st); err != nil {
			return fmt.Errorf("%s on %s: %w", st.Op, st.Node, err)
		}
	}
	if c.Join != nil {
		if err := a.join(*c.Join); err != nil {
			return err
		}
	}
	if c.Accept != nil {
		if err := a.accept(*c.Accept); err != nil {
			return err
		}
	}
	if c.Refuse != nil {
		a.refused(*c.Refuse)
	}
	if c.Request != nil {
		if err := a.request(*c.Request); err != nil {
			return fmt.Errorf("%s: %w", c.Request.Kind, err)
		}
	}
	return nil
}

func (a *applier) bootstrap(b Bootstrap) error {
	if a.s.Cluster != "" {
		return refuse("cluster %s already exists", a.s.Cluster)
	}
	if b.Cluster == "" {
		return refuse("a cluster needs an ID")
	}
	// Use the entry's format, because newer builds replay it too.
	a.s.Cluster, a.s.Format = b.Cluster, b.Format
	a.s.Members = map[model.NodeID]model.Member{}
	a.event("cluster", model.EventClusterCreated, "", 0, false,
		"cluster %s was created by %s", b.Cluster, b.Member.Name)
	return a.join(b.Member)
}

// check refuses an action that an operation in progress or a hold excludes.
func (a *applier) check(action operation.Action) error { return operation.Admit(&a.s, a.at, action) }

// openStep returns the oldest open step that matches, or nil.
func (a *applier) openStep(match func(model.Step) bool) *model.Step {
	for i := range a.s.Ledger { // by index, because steps are large
		if st := &a.s.Ledger[i]; st.Outcome == nil && match(*st) {
			return st
		}
	}
	return nil
}

// cancelSteps cancels the open steps that match.
func (a *applier) cancelSteps(reason string, match func(model.Step) bool) {
	for i := range a.s.Ledger {
		if st := &a.s.Ledger[i]; st.Outcome == nil && match(*st) {
			st.Outcome = &model.Outcome{Step: st.ID, Status: model.StatusCancelled, Reason: reason, Ended: a.at}
		}
	}
}

// refuse returns an error that wraps model.ErrRefused.
func refuse(format string, args ...any) error {
	return fmt.Errorf("%w: %s", model.ErrRefused, fmt.Sprintf(format, args...))
}

func (a *applier) event(
	kind string, code model.EventCode, node model.NodeID, step uint64, bad bool, format string, args ...any,
) {
	a.emit(model.Event{Kind: kind, Code: code, Node: node, Step: step, Bad: bad, Text: fmt.Sprintf(format, args...)})
}

// emit completes e from the state and records it. A lease's serial number is taken from the event
// counter, so the number of events that a command emits is part of the state format.
func (a *applier) emit(e model.Event) {
	a.s.LastEvent++
	e.Seq, e.Time, e.Epoch = a.s.LastEvent, a.at, a.s.Primary.Epoch
	e.NodeName = cmp.Or(e.NodeName, a.s.Members[e.Node].Name)
	a.record(e)
	a.events = append(a.events, e)
}

// name returns a member's name, or its ID if it is not a member.
func (a *applier) name(id model.NodeID) string { return cmp.Or(a.s.Members[id].Name, string(id)) }

// clone copies the parts of s that Apply modifies in place. Other records are replaced whole.
func clone(s model.State) model.State {
	s.Complete = maps.Clone(s.Complete)
	s.Previous = maps.Clone(s.Previous)
	s.Members = maps.Clone(s.Members)
	s.Quarantined = maps.Clone(s.Quarantined)
	s.Tokens = maps.Clone(s.Tokens)
	s.NodeRequests = maps.Clone(s.NodeRequests)
	s.Ledger = slices.Clone(s.Ledger)
	s.Events = slices.Clone(s.Events)
	s.Past = slices.Clone(s.Past)
	s.Backups, s.SecondBackups, s.Restore = cloned(s.Backups), cloned(s.SecondBackups), cloned(s.Restore)
	s.Standby, s.Switchover, s.Failover = cloned(s.Standby), cloned(s.Switchover), cloned(s.Failover)
	s.Rollout, s.HostRequest, s.Renewal = cloned(s.Rollout), cloned(s.HostRequest), cloned(s.Renewal)
	if r := s.Rollout; r != nil {
		r.Parts, r.Passages = maps.Clone(r.Parts), maps.Clone(r.Passages)
	}
	if s.Major = cloned(s.Major); s.Major != nil {
		m := s.Major
		m.Findings, m.Nodes, m.Undo = maps.Clone(m.Findings), maps.Clone(m.Nodes), cloned(m.Undo)
	}
	return s
}

// trim bounds the size of the state. It keeps all open steps and the newest closed ones. During a
// rollout it also keeps the preflights that found a rollback impossible.
func (a *applier) trim() {
	a.s.Events, a.s.Past = newest(a.s.Events, keepEvents), newest(a.s.Past, keepRollouts)
	a.trimBackupSteps()
	if surplus := len(a.s.Ledger) - keepClosedSteps; surplus > 0 {
		a.s.Ledger = slices.DeleteFunc(a.s.Ledger, func(st model.Step) bool {
			if surplus == 0 || st.Open() ||
				a.s.Rollout.Open() && st.Outcome.Result.NoReturn && len(st.Outcome.Result.Blockers) == 0 {
				return false
			}
			surplus--
			return true
		})
	}
}

// newest returns the last n elements of all. Appending to the result does not modify all.
func newest[T any](all []T, n int) []T { return slices.Clip(all[max(0, len(all)-n):]) }

// cloned returns a pointer to a shallow copy of *p, or nil.
func cloned[T any](p *T) *T {
	if p == nil {
		return nil
	}
	return new(*p)
}
