package reconcile

import (
	"slices"
	"strings"
	"time"

	"ferryman/agent/state/ancestry"
	"ferryman/model"
)

// This file derives the leader's view from the nodes' reports. The simulation shares it.

// updateView returns the view of a node after a status call, and updates v.Written.
//
// An agent that has just started shows its services as stopped and empty until it has observed
// them. Such a report counts as missing, so that no rule can take it for a fact.
func updateView(v *model.View, p model.Primary, old model.NodeView, seen statusResult) model.NodeView {
	switch {
	case seen.err != nil:
		return withoutReport(old, seen.err.Error())
	case slices.ContainsFunc(seen.status.Services, model.ServiceStatus.AwaitsObservation):
		if !old.Starting.After(old.Contact) { // an agent that never reports is not awaited forever
			old.Starting = seen.at
		}
		why := append([]string{"the agent has started but has not observed its database yet"}, seen.status.Problems...)
		return withoutReport(old, strings.Join(why, "; "))
	}
	now := old
	now.Status, now.Known, now.Reachable, now.Error, now.Contact = seen.status, true, true, "", seen.at
	if old.Known && !old.Reachable {
		now.Returned = seen.at
	}
	if old.Status.BootID != seen.status.BootID {
		now.AgentSince = seen.at
	}
	now.HealthySince = healthySince(old, seen)
	now.Moved, now.StoppedAt, now.TimedOut = lastProgress(old, seen), lastStop(old, seen), lastTimeout(old, seen)
	now.Advanced = old.AdvancedWith(seen.status, seen.at)
	v.Written = written(v.Written, p, old, seen)
	now.StalledSince = stalledSince(old, seen, p, v.Written)
	switch {
	case !now.HealthySince.IsZero():
		now.DownSince = time.Time{}
	case old.DownSince.IsZero(), wasUnobservable(old):
		now.DownSince = seen.at
	}
	return now
}

// withoutReport resets what depends on continuous observation. It keeps Contact and the last
// status, which remain the latest information.
func withoutReport(v model.NodeView, why string) model.NodeView {
	v.Reachable, v.Error, v.CaughtUp, v.HealthySince = false, why, false, time.Time{}
	return v
}

// healthySince returns when all of the node's services became healthy. A restart of a service
// resets the time.
func healthySince(old model.NodeView, seen statusResult) time.Time {
	for _, svc := range seen.status.Services {
		if svc.Spare {
			continue
		}
		if !svc.Instance.Running || !svc.Instance.Healthy {
			return time.Time{}
		}
		if before, ok := old.Status.Service(svc.Slot); ok && before.Unit.StartID != svc.Unit.StartID {
			return seen.at
		}
	}
	if old.HealthySince.IsZero() {
		return seen.at
	}
	return old.HealthySince
}

// lastProgress returns when a long-running task of the node's services last progressed or finished.
func lastProgress(old model.NodeView, seen statusResult) time.Time {
	for _, svc := range seen.status.Services {
		before, _ := old.Status.Service(svc.Slot)
		w, b := svc.Instance.Work, before.Instance.Work
		if w != nil && (b == nil || *w != *b) || w == nil && b != nil && svc.Instance.Running {
			return seen.at
		}
	}
	return old.Moved
}

// lastStop returns when one of the node's services last exited. It ignores services that had not
// loaded their data, so that repeated failed starts do not keep the planner waiting forever.
func lastStop(old model.NodeView, seen statusResult) time.Time {
	for _, svc := range seen.status.Services {
		before, _ := old.Status.Service(svc.Slot)
		if before.Instance.Running && before.Instance.History != "" && !svc.Instance.Running {
			return seen.at
		}
	}
	return old.StoppedAt
}

// lastTimeout returns when one of the node's servers last ceased to respond without exiting.
func lastTimeout(old model.NodeView, seen statusResult) time.Time {
	for _, svc := range seen.status.Services {
		if before, _ := old.Status.Service(svc.Slot); before.Instance.Running && svc.Up() && !svc.Instance.Running {
			return seen.at
		}
	}
	return old.TimedOut
}

// written returns the primary's position if seen shows the writable primary, and last otherwise.
func written(last model.Written, p model.Primary, old model.NodeView, seen statusResult) model.Written {
	svc, _ := seen.status.Service(p.Slot)
	in := svc.Instance
	if seen.node != p.Node || !in.Running || !in.Writable || in.Epoch != p.Epoch || in.History == "" {
		return last
	}
	now := model.Written{Epoch: p.Epoch, History: in.History, Position: in.Position, At: seen.at}
	switch before, _ := old.Status.Service(p.Slot); {
	case !old.Reachable || !replicatesAlike(before.Instance, in):
	case ancestry.Lead(in.Place(), before.Instance.Place()) > 0:
		now.Previous = before.Instance.Position
	case before.Instance.Place() == in.Place() && last.Place() == in.Place():
		now.Previous = last.Previous
	}
	return now
}

// replicatesAlike reports whether a primary confirmed its writes in the same way in two reports.
func replicatesAlike(a, b model.Instance) bool {
	return a.Writable && a.Unobservable == "" && a.Epoch == b.Epoch && a.History == b.History &&
		a.SyncReplicas == b.SyncReplicas && slices.Equal(a.SyncOf, b.SyncOf) && slices.Equal(a.Replicas, b.Replicas)
}

// wasUnobservable reports whether a server of the node was last seen alive but could not be
// queried, and may have been serving writes. That time does not count toward a later outage.
func wasUnobservable(v model.NodeView) bool {
	for _, svc := range v.Status.Services {
		if in := svc.Instance; in.Running && in.Unobservable != "" && in.Refuses == "" && in.Role != model.RoleReplica {
			return true
		}
	}
	return false
}
