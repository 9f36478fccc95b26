package steplog

import (
	"slices"
	"time"

	"ferryman/model"
)

// This file has the facts about the starts, stops and repairs of a service.

// LastAttemptFailed reports whether the newest step for op on a service is closed and failed.
func (l Log) LastAttemptFailed(node model.NodeID, service string, op model.Op) bool {
	return Failed(l.Attempts(node, service, op, 0).Last())
}

// LastSuccess returns the newest closed step for op on a service if it succeeded, or nil.
func (l Log) LastSuccess(node model.NodeID, service string, op model.Op) *model.Step {
	if st := l.LastClosed(node, service, op, 0); st != nil && st.Outcome.Done() {
		return st
	}
	return nil
}

// FailuresSinceStart returns the attempts of op on a service that followed both its last success
// and the service's last start.
func (l Log) FailuresSinceStart(node model.NodeID, service string, op model.Op) Attempts {
	since := l.StartID(node, service)
	if done := l.lastDone(node, service, op); done != nil {
		since = max(since, done.ID+1)
	}
	return l.Attempts(node, service, op, since)
}

// StartID returns the ID of the step that last started a service, or 0 if it is not known. The
// service may have been restarted since without a step; see RestartedSince.
func (l Log) StartID(node model.NodeID, service string) uint64 {
	if st := l.LastSuccess(node, service, model.OpStart); st != nil {
		return st.ID
	}
	return 0
}

// RestartedSince reports whether the service of the closed step st has been started after it: by a
// step, at boot, by the service manager or by hand. It is false if st is nil.
func (l Log) RestartedSince(st *model.Step) bool {
	return st != nil && (l.StartID(st.Node, st.Service) > st.ID || l.compareWithStart(st) < 0)
}

// ReportedSince reports whether the node of the closed step st has sent its status since st ended.
// That includes the status that carried the outcome, which arrived before the outcome was recorded.
func (l Log) ReportedSince(st *model.Step) bool {
	view := l.nodes[st.Node]
	return view.Contact.After(st.Outcome.Ended) ||
		slices.ContainsFunc(view.Status.Outcomes, func(o model.Outcome) bool { return o.Step == st.ID })
}

// compareWithStart returns -1 if st ended before the running process of its service started, +1 if
// it ended afterwards, and 0 if that is unknown. It uses only times from the node's own report,
// because those in the history are by a leader's clock.
func (l Log) compareWithStart(st *model.Step) (order int) {
	status := l.nodes[st.Node].Status
	svc, _ := status.Service(st.Service)
	if !svc.Unit.Active || svc.Unit.Since.IsZero() {
		return 0
	}
	for _, o := range status.Outcomes {
		if o.Step == st.ID {
			return o.Ended.Compare(svc.Unit.Since)
		} else if o.Step > st.ID && o.Ended.Before(svc.Unit.Since) { // a node reports only its latest
			order = -1
		}
	}
	return order
}

// Starts returns the attempts to start a service.
func (l Log) Starts(node model.NodeID, service string) Attempts {
	return l.Attempts(node, service, model.OpStart, 0)
}

// A service that needs more starts in a row than this, each soon after the last, is crashing even
// if no exit status says so.
const (
	maxBriefRuns = 3
	briefRun     = 10 * time.Second
)

// CrashRestarts returns the closed starts of a service that count toward a crash loop. A start
// after a clean shutdown does not count if a step had stopped the service, or if the engine fences
// by shutting down, which the guard does without a step.
func (l Log) CrashRestarts(node model.NodeID, svc model.ServiceStatus) (restarts Attempts) {
	planned, briefRuns := false, 0
	var started time.Time
	for i := range l.state.Steps {
		switch st := &l.state.Steps[i]; {
		case st.Node != node || st.Open():
		case (st.Op == model.OpStop || st.Op == model.OpShutdown) && st.Service == svc.Slot, stopsForUpkeep(st, svc.Slot):
			planned = planned || st.Outcome.Done()
		case st.Service == svc.Slot && (st.Op == model.OpFence || replacesData(st) || st.Op == model.OpPromote && st.Outcome.Done()):
			briefRuns = 0 // this step or the guard may have shut it down
		case st.Op == model.OpStart && st.Service == svc.Slot:
			if briefRuns++; planned || st.Since.Sub(started) > briefRun {
				briefRuns = 0
			}
			started = st.Outcome.Ended
			if !st.Outcome.Done() || st.Outcome.FollowsCrash() || !planned && !svc.Traits.FenceStops || briefRuns > maxBriefRuns {
				restarts = append(restarts, *st)
			}
			planned = false
		}
	}
	return restarts
}

// LastUpdate returns the ID of the newest step by which a rollout gave a service another version or
// other parameters, or 0.
func (l Log) LastUpdate(node model.NodeID, service string) uint64 {
	last := l.newest(func(st *model.Step) bool {
		return st.Node == node && st.Service == service && st.Rule == model.RuleUpgrade &&
			(st.Op == model.OpSwitch || st.Op == model.OpConfigure)
	})
	if last == nil {
		return 0
	}
	return last.ID
}

// StoppedOnPurpose reports whether repair, upkeep or a switchover's fence stopped a service, and no
// start has finished since. Starts that were cancelled, or failed after retriedSince, do not count.
func (l Log) StoppedOnPurpose(node model.NodeID, svc model.ServiceStatus, retriedSince time.Time) bool {
	last := l.newest(func(st *model.Step) bool {
		retried := Cancelled(st) || Failed(st) && st.Outcome.Ended.After(retriedSince)
		stopsOrStarts := st.Op == model.OpStart && !retried || st.Op == model.OpStop || st.Op == model.OpShutdown ||
			st.Op == model.OpFence && svc.Traits.FenceStops && !st.Args.Kill
		return st.Node == node && !st.Open() &&
			(stopsOrStarts && st.Service == svc.Slot || stopsForUpkeep(st, svc.Slot))
	})
	switch {
	case last == nil || last.Op == model.OpStart:
		return false
	case last.Op == model.OpUpkeepStop:
		return last.Outcome.Done() && len(last.Outcome.Result.Notes) > 0 // otherwise it did nothing
	case last.Op == model.OpStop:
		return last.Rule == model.RuleRepair && last.Outcome.Done()
	}
	return true
}

// DataJustReplaced reports whether the newest step on a service is a successful rewind, clone or
// activation of a restored copy.
func (l Log) DataJustReplaced(node model.NodeID, service string) bool {
	st := l.lastOn(node, service)
	return st != nil && st.Outcome.Done() && replacesData(st)
}

// ExplainsExit reports whether a step has begun that stops a service, for whatever rule or in order
// to replace its data, and the service has not run since. An engine that fences in place also
// clones into a running server. A cancelled start explains it too.
func (l Log) ExplainsExit(node model.NodeID, svc model.ServiceStatus, now time.Time) bool {
	stops := func(st *model.Step) bool {
		return st.Op == model.OpStop && !Failed(st) || st.Op == model.OpStart && Cancelled(st) ||
			st.Op == model.OpRestoreActivate || replacesData(st) && svc.Traits.FenceStops
	}
	last := l.newest(func(st *model.Step) bool {
		ran := !st.Open() && (st.Op == model.OpStart || st.Op == model.OpFollow)
		return st.Node == node && st.Service == svc.Slot && (ran || stops(st))
	})
	return last != nil && stops(last) || l.StoppedOnPurpose(node, svc, now)
}

// Cancelled reports whether the leader closed st without awaiting its outcome.
func Cancelled(st *model.Step) bool {
	return !st.Open() && st.Outcome.Status == model.StatusCancelled
}

func replacesData(st *model.Step) bool {
	return st.Op == model.OpClone || st.Op == model.OpRewind || st.Op == model.OpRestoreActivate
}

// CloneFailedSinceStart reports whether a clone has failed since the last start of a service.
func (l Log) CloneFailedSinceStart(node model.NodeID, service string) bool {
	clone := l.LastClosed(node, service, model.OpClone, 0)
	return Failed(clone) && l.LastClosed(node, service, model.OpStart, clone.ID) == nil
}

// ForcedCloneJustFailed reports whether the newest step on a service is a forced clone that has
// not succeeded.
func (l Log) ForcedCloneJustFailed(node model.NodeID, service string) bool {
	st := l.lastOn(node, service)
	return st != nil && st.Args.Force && !st.Outcome.Done()
}

// Remedies summarizes what has been tried on a replica under the current primary.
type Remedies struct {
	// Since the replica last connected to the primary, or the primary was restarted:
	Rewinds, Clones int // successful ones
	RewindFailed    bool
	Starts          int // since the last successful rewind or clone, if that is later

	Follows      int // during the current outage
	LastFollow   *model.Outcome
	Restarted    bool // during the current outage, or recently
	RecentClones int  // that preserved a data directory, since the primary was restarted
	Busy         bool // a step is open
}

// Remedies returns what has been tried on a replica that has been down since downSince, which is
// zero if it is not down. Steps that ended after recentAfter are recent.
func (l Log) Remedies(node model.NodeID, service string, downSince, recentAfter time.Time) (r Remedies) {
	for i := range l.state.Steps {
		st := &l.state.Steps[i]
		if st.Op == model.OpPromote && st.Outcome.Done() { // a new divergence is then no fault of the repair
			r.Rewinds, r.Clones, r.Starts, r.RecentClones = 0, 0, 0, 0
		}
		if st.Node != node || st.Service != service {
			continue
		}
		o := st.Outcome
		r.Busy = r.Busy || o == nil
		if o == nil || o.Status == model.StatusCancelled || st.Since.Before(l.state.Primary.Since) {
			continue
		}
		inOutage := !downSince.IsZero() && !o.Ended.Before(downSince)
		recent := o.Ended.After(recentAfter)
		switch {
		case st.Op == model.OpStart:
			r.Starts++
		case st.Op == model.OpStop && st.Rule == model.RuleRepair:
			// A stop with Args.Engine set served a request or a version change, not a repair.
			remedy := st.Args.Engine == ""
			r.Restarted = r.Restarted || (inOutage || recent && remedy) && o.Done()
		case st.Op == model.OpFollow:
			if inOutage {
				r.Follows, r.LastFollow = r.Follows+1, o
			}
			if o.Done() {
				r.Rewinds, r.Clones, r.Starts, r.RewindFailed = 0, 0, 0, false
			}
		case st.Op == model.OpRewind && !o.Done():
			r.RewindFailed = len(o.Result.Blockers) == 0
		case st.Op == model.OpRewind:
			r.Rewinds, r.Starts, r.Follows = r.Rewinds+1, 0, 0
		case st.Op == model.OpClone && o.Done():
			if r.Clones, r.Starts, r.Follows = r.Clones+1, 0, 0; o.Ended.Before(downSince) {
				r.Rewinds, r.Clones, r.RewindFailed = 0, 0, false // it has connected without a follow step
			}
			if recent && o.Result.SetAside != "" {
				r.RecentClones++
			}
		}
	}
	return r
}

// WithoutResumed returns a without its first model.MaxInterruptions interrupted clones from a
// backup, whose work is not lost.
func (a Attempts) WithoutResumed() Attempts {
	resumed := 0
	return slices.DeleteFunc(slices.Clone(a), func(st model.Step) bool {
		if st.Args.Copy == nil || st.Open() || !st.Outcome.Result.Interrupted {
			return false
		}
		resumed++
		return resumed <= model.MaxInterruptions
	})
}

// CostlyCloneFailures returns the clones of a service that ran for a minute or more and then
// failed, since its last successful clone and under the current primary.
func (l Log) CostlyCloneFailures(node model.NodeID, service string) Attempts {
	done := l.lastDone(node, service, model.OpClone)
	return slices.DeleteFunc(l.Attempts(node, service, model.OpClone, 0).WithoutResumed(), func(st model.Step) bool {
		o := st.Outcome
		return o == nil || o.Status != model.StatusFailed || o.Began.IsZero() || o.Ended.Sub(o.Began) < time.Minute ||
			done != nil && st.ID < done.ID || st.Since.Before(l.state.Primary.Since)
	})
}

// StoppedByRollout reports whether a rollout stopped a service, and no start has succeeded since.
func (l Log) StoppedByRollout(node model.NodeID, service string) bool {
	start := l.lastDone(node, service, model.OpStart)
	// Check the switch too, even an open one: a primary shut down by its fence has no stop step.
	steps := []*model.Step{l.lastDone(node, service, model.OpStop), l.Attempts(node, service, model.OpSwitch, 0).Last()}
	if stop := l.LastClosed(node, service, model.OpStop, 0); stop != nil && stop.Outcome.Status == model.StatusTimedOut {
		steps = append(steps, stop) // only its report may have been lost
	}
	return slices.ContainsFunc(steps, func(st *model.Step) bool {
		return st != nil && st.Rule == model.RuleUpgrade && !keptRunning(st) && (start == nil || start.ID < st.ID)
	})
}

// OpenClones returns the clones that are running on any node.
func (l Log) OpenClones() Attempts {
	return l.all(func(st *model.Step) bool { return st.Open() && st.Op == model.OpClone })
}
