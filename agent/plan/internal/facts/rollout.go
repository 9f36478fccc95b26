package facts

import (
	"slices"
	"time"

	"ferryman"
	"ferryman/upgrade"
)

// Rollout has the facts about one part of a rollout: the agents or the databases.
type Rollout struct {
	c    *Cluster
	Part ferryman.Part
	ferryman.PartProgress
}

// Rollout returns the facts about a part of the current rollout.
func (c *Cluster) Rollout(part ferryman.Part) Rollout {
	return Rollout{c: c, Part: part, PartProgress: c.State.Rollout.Part(part)}
}

// Nodes returns the nodes that the part applies to. A node outside the Raft group cannot read a
// step, and is left out.
func (r Rollout) Nodes() []upgrade.Node {
	nodes := r.c.Serving
	if r.Part == ferryman.PartAgents {
		nodes = r.c.Staying
	}
	return filter(nodes, func(n *upgrade.Node) bool { return n.Suffrage != "" })
}

// Units splits nodes into the units that are updated one at a time: agents, or single services.
// Agents older than FormatKeys know only whole nodes.
func (r Rollout) Units(nodes []upgrade.Node) []upgrade.Node {
	units := make([]upgrade.Node, 0, len(nodes))
	for _, n := range nodes {
		if r.Part == ferryman.PartAgents || r.c.State.Format < ferryman.FormatKeys {
			units = append(units, n)
			continue
		}
		for _, svc := range n.Member.Services {
			units = append(units, r.c.Unit(n, svc.Slot))
		}
	}
	return units
}

// Remaining returns the units that have not reached the part's goal.
func (r Rollout) Remaining() (remaining []upgrade.Node) {
	c := r.c
	restartAsked := r.To.Target.RestartGeneration != r.From.Target.RestartGeneration
	for _, n := range r.Units(r.Nodes()) {
		if r.Part == ferryman.PartAgents && !n.View.Known && !c.AwaitsFirstReport(n) && !restartAsked {
			continue // its version is unknown; if outdated, it is updated when it returns
		}
		if !n.At(r.Part, r.targetFor(n)) || r.Part == ferryman.PartDatabase && r.First && c.SinglePrimary {
			remaining = append(remaining, n)
		}
	}
	return remaining
}

// targetFor returns what n must run. An agent need not restart for a request that an earlier
// rollout completed, or that predates the node.
func (r Rollout) targetFor(n upgrade.Node) ferryman.Target {
	target := r.Goal().Target
	completed := !r.First && r.From.Target.RestartGeneration >= target.RestartGeneration
	if r.Part == ferryman.PartAgents && (completed || n.Member.Joined.After(r.c.State.Rollout.Opened)) {
		target.RestartGeneration = 0
	}
	return target
}

// HoldsUpdates reports whether even the node updates that have begun must not continue.
func (r Rollout) HoldsUpdates() bool {
	return r.c.State.Frozen != nil || r.Status == ferryman.PartHalted
}

// IsSuspended reports whether the part makes no progress until an operator acts or the rollout of
// a newer desired state begins.
func (r Rollout) IsSuspended() bool {
	return r.Status == ferryman.PartHalted ||
		r.Status == ferryman.PartOpen && r.c.State.Stale() && !r.c.AnyUpdating(r.Part)
}

// StalledSince reports whether progressDeadline has passed since t and since the part last made
// progress.
func (r Rollout) StalledSince(t time.Time) bool {
	return r.c.Elapsed(Later(t, r.Progress)) >= r.c.Policy.ProgressDeadline.Std()
}

// CannotRollBack reports whether a primary on the new version has accepted writes that the old
// version cannot read. That remains true while the primary is down or unreachable. Nor can a role
// return to a host's program that a package has replaced.
func (r Rollout) CannotRollBack() bool {
	s := &r.c.State
	if r.Part != ferryman.PartDatabase || r.Status != ferryman.PartOpen {
		return false
	}
	replacesHostProgram := r.c.AnyPlaced(func(p Placed) bool {
		return r.From.Target.For(p.Role).Version == "" && r.To.For(p.Role).Release.Package != nil &&
			p.Status.Selected.Version != ""
	})
	return s.Beyond(r.PartProgress) || replacesHostProgram ||
		s.NoReturn(r.PartProgress) && upgrade.Runs(r.c.PrimaryService(), r.To.Target)
}

// PrimaryFirst reports whether the new parameters must reach the primary before its replicas.
func (r Rollout) PrimaryFirst() bool { return r.c.Steps.PrimaryFirst(r.PartProgress) }

// KeepsTwoVersions reports whether n can move to goal without a third version running among units.
func (r Rollout) KeepsTwoVersions(units []upgrade.Node, from, goal ferryman.Target, n upgrade.Node) bool {
	others := slices.DeleteFunc(slices.Clone(units), func(other upgrade.Node) bool {
		return other.ID() == n.ID() && (n.Slot == "" || other.Slot == n.Slot)
	})
	return upgrade.Versions(others, r.Part, from, goal, "")
}

// OldVersionCrashes reports whether the last complete database version is unusable: a service was
// started with it three times within CrashWindow, and none is healthy with it or has stayed up for
// minHealthy.
func (r Rollout) OldVersionCrashes() bool {
	version := r.From.Target.Version
	if version == "" {
		return false
	}
	for _, n := range r.c.Serving {
		for _, svc := range n.View.Status.Services {
			if svc.Launched.Version != version || !svc.Instance.Running {
				continue
			}
			start := r.c.Steps.LastSuccess(n.ID(), svc.Slot, ferryman.OpStart)
			stayedUp := start != nil && n.View.Contact.Sub(start.Outcome.Ended) >= r.c.Policy.MinHealthy.Std()
			if svc.Instance.Healthy || stayedUp {
				return false
			}
		}
	}
	for _, n := range r.c.Serving {
		for _, svc := range n.Member.Services {
			starts := slices.DeleteFunc(r.c.Steps.Starts(n.ID(), svc.Slot), func(st ferryman.Step) bool {
				return st.Args.Version != version || !st.Outcome.Done()
			})
			for i := 2; i < len(starts); i++ {
				if starts[i].Since.Sub(starts[i-2].Since) < CrashWindow {
					return true
				}
			}
		}
	}
	return false
}

// StaysDownUntilUpdated reports whether n's database has exited on a last complete version that
// keeps crashing, while two other versions are in play. It is not started again before its update,
// so its version does not count as running. A primary that is not writable may need any node.
func (c *Cluster) StaysDownUntilUpdated(n upgrade.Node) bool {
	if c.HasRoles() || !c.State.Rollout.Open() || !c.Rollout(ferryman.PartAgents).Status.Done() {
		return false
	}
	r := c.Rollout(ferryman.PartDatabase)
	service := c.Updates()[n.ID()].Service
	updating := c.IsUpdating(n.ID()) && (n.Slot == "" || service == "" || service == n.Slot)
	if r.Status != ferryman.PartOpen || r.First || updating {
		return false
	}
	if n.Primary || !n.View.Reachable || len(n.View.Status.Services) == 0 ||
		c.SinglePrimary && !c.PrimaryService().Instance.Writable || c.RoleChange() != "" {
		return false
	}
	for _, svc := range n.View.Status.Services {
		if !HasExited(svc) || svc.Selected.Version != r.From.Target.Version {
			return false
		}
	}
	return r.OldVersionCrashes() && !r.KeepsTwoVersions(r.Units(c.Nodes), r.From.Target, r.To.Target, n)
}

// CheckPlacement returns whether groups and zones allow taking n down, given the nodes that are
// down and those in updates, whose services count as down.
func (r Rollout) CheckPlacement(n upgrade.Node, updates map[ferryman.NodeID]ferryman.Passage) upgrade.Gate {
	if r.Part == ferryman.PartAgents {
		return upgrade.Gate{}
	}
	if r.c.HasRoles() {
		return r.c.CheckStop(n.ID(), n.Slot)
	}
	nodes := slices.Clone(r.Nodes())
	for i := range nodes {
		update, updating := updates[nodes[i].ID()]
		nodes[i].Carried = updating
		if !updating {
			continue
		}
		services := slices.Clone(nodes[i].View.Status.Services)
		for j := range services {
			if update.Service == "" || update.Service == services[j].Slot {
				services[j].Instance.Healthy = false
			}
		}
		nodes[i].View.Status.Services = services
	}
	if r.c.AllNodesFailing() {
		return upgrade.InGroup(nodes, n)
	}
	return upgrade.Apart(nodes, n)
}
