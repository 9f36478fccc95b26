package facts

import (
	"slices"
	"time"

	"ferryman"
	"ferryman/upgrade"
)

// MinAgentRestart is the least time that a restarted agent is given to rejoin the cluster.
const MinAgentRestart = ferryman.Duration(10 * time.Second)

// whyUnavailable returns why n does not count as available, or "".
func (c *Cluster) whyUnavailable(n upgrade.Node) string {
	m := n.Member
	switch {
	case m.Want == ferryman.WantMaintenance:
		return "in maintenance until " + Clock(m.Maintenance.Until) + ": " + m.Maintenance.Reason
	case !n.View.Known:
		return "the node's agent has not sent its status to the current Raft leader yet"
	case !n.View.Reachable:
		return "unreachable since " + Clock(n.View.Contact) + c.failedRestartHint(n)
	}
	if ok, why := n.View.Status.Healthy(); !ok {
		return why
	}
	for _, declared := range m.Services {
		svc, ok := n.View.Status.Service(declared.Slot)
		switch {
		case !ok:
			return "the node's agent reports no status for service " + declared.Slot
		case c.HasDrifted(svc):
			return "the node's database version (" + svc.Selected.Version + ") or parameters differ from the cluster's"
		case svc.Traits.Primaries != 1 || c.State.Primary.Epoch == 0 || c.State.Switchover != nil:
		case n.Primary && !svc.Instance.Writable:
			return "the primary is not accepting writes"
		case !n.Primary && !n.Settings.Replicates(svc.Instance):
			return "not replicating from the primary"
		}
	}
	return ""
}

// failedRestartHint returns advice if n became unreachable when its agent was told to restart. The
// installed package may not run on that host.
func (c *Cluster) failedRestartHint(n upgrade.Node) string {
	exit := c.Steps.LastClosed(n.ID(), "", ferryman.OpExit, 0)
	if exit == nil || n.View.Contact.After(exit.Since.Add(MinAgentRestart.Std())) {
		return ""
	}
	return ", when its agent was restarted; check `journalctl -u ferryman` on that host, " +
		"and reinstall the previous version if the new one does not start"
}

// AllNodesFailing reports whether every node has had a failing service for StallAfter, and none
// accepts writes. Zones then protect nothing, and the tier order may put the update of a service
// that works ahead of those that need the fix.
func (c *Cluster) AllNodesFailing() bool {
	return len(c.Tiers) > 1 && !slices.ContainsFunc(c.Serving, func(n upgrade.Node) bool {
		writable := slices.ContainsFunc(n.View.Status.Services, func(s ferryman.ServiceStatus) bool {
			return s.Instance.Writable
		})
		down := n.View.DownSince
		return writable || !n.View.Reachable || n.Down == "" || down.IsZero() || c.Now.Sub(down) < StallAfter
	})
}

// UnreachableFor returns how long this leader has had no response from n, counting at most from
// when n joined.
func (c *Cluster) UnreachableFor(n upgrade.Node) time.Duration {
	if n.View.Reachable {
		return 0
	}
	return c.Elapsed(Later(n.View.Contact, n.Member.Joined))
}

// AwaitsFirstReport reports whether n has not reported to this leader yet and may still do so.
func (c *Cluster) AwaitsFirstReport(n upgrade.Node) bool {
	return !n.View.Known && c.UnreachableFor(n) < c.View.Limits.DeadAfter.Std()
}

// IsOverdue reports whether n has been unreachable for dead_after. An agent that is being updated
// gets at least enough time to restart and to be rolled back.
func (c *Cluster) IsOverdue(n upgrade.Node) bool {
	limit := c.View.Limits.DeadAfter
	if c.Updates()[n.ID()].Part == ferryman.PartAgents {
		limit = max(limit, 2*MinAgentRestart)
	}
	return c.UnreachableFor(n) >= limit.Std()
}

// IsDead reports whether n is overdue and is neither in maintenance nor leaving.
func (c *Cluster) IsDead(n upgrade.Node) bool {
	return n.Member.Want == ferryman.WantActive && c.IsOverdue(n)
}

// Disrupted returns the nodes that use the disruption budget: those that committed steps and
// updates take down, and those that repair or a switchover has stopped and that are not up again.
func (c *Cluster) Disrupted() map[ferryman.NodeID]bool {
	disrupted := upgrade.Taken(c.State)
	for _, n := range c.Nodes {
		for _, svc := range n.View.Status.Services {
			stopped := !svc.Up() && c.Steps.StoppedOnPurpose(n.ID(), svc) && !c.placedSinceStop(n.ID(), svc.Slot)
			if stopped || c.IsStoppedForSwitchover(n, svc) {
				disrupted[n.ID()] = true
			}
		}
	}
	return disrupted
}

// placedSinceStop reports whether a service was last stopped before it got its placement. That stop
// removed it from the database, and took nothing from the present topology.
func (c *Cluster) placedSinceStop(node ferryman.NodeID, slot string) bool {
	p, placed := c.PlacedAt(node, slot)
	stop := c.Steps.LastClosed(node, slot, ferryman.OpStop, 0)
	return placed && stop != nil && stop.Args.Topology > 0 && stop.Args.Topology < p.Since
}

// CheckAbandonedUpdates returns whether the budget allows the open update of n to stop it, given
// the nodes that abandoned updates or a switchover have left down. An update can begin beside those
// while n is down as well, and n can then recover.
func (c *Cluster) CheckAbandonedUpdates(n upgrade.Node) upgrade.Gate {
	if n.Down != "" || c.Updates()[n.ID()].Part != ferryman.PartDatabase {
		return upgrade.Gate{}
	}
	leftDown := map[ferryman.NodeID]bool{}
	for _, other := range c.Serving {
		for _, svc := range other.Member.Services {
			status, _ := other.View.Status.Service(svc.Slot)
			stopped := c.Steps.StoppedByRollout(other.ID(), svc.Slot) ||
				status.Traits.FenceStops && c.Steps.StoppedOnPurpose(other.ID(), status)
			if other.Down != "" && !other.Carried && stopped {
				leftDown[other.ID()] = true
			}
		}
	}
	return upgrade.Room(c.State, leftDown, n.ID())
}
