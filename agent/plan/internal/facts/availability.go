package facts

import (
	"slices"
	"time"

	"ferryman/model"
	"ferryman/upgrade"
)

// MinAgentRestart is the least time that a restarted agent is given to rejoin the cluster.
const MinAgentRestart = model.Duration(10 * time.Second)

// whyUnavailable returns why n does not count as available, or "".
func (c *Cluster) whyUnavailable(n upgrade.Node) string {
	m := n.Member
	switch {
	case m.Want == model.WantMaintenance:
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
	exit := c.Steps.LastClosed(n.ID(), "", model.OpExit, 0)
	if exit == nil || n.View.Contact.After(exit.Since.Add(MinAgentRestart.Std())) {
		return ""
	}
	return ", when its agent was restarted; check `journalctl -u ferryman` on that host, " +
		"and reinstall the previous version if the new one does not start"
}

// ExcuseLaterTiers returns nodes with those marked as healthy that are failing only in services
// which the rollout will update after the unit n. That update may be their repair, but a start gets
// its chance first, including the starts that this pass has admitted.
func (c *Cluster) ExcuseLaterTiers(nodes []upgrade.Node, n upgrade.Node, admitted ...model.Step) []upgrade.Node {
	goal, tier := c.Rollout(model.PartDatabase).Goal().Target, upgrade.TierOf(c.Tiers, n)
	later := func(s model.ServiceStatus) bool {
		return slices.Index(c.Tiers, s.Tier) > tier && !upgrade.Selects(s, goal)
	}
	for i, o := range nodes {
		active := o.View.Reachable && o.Member.Want == model.WantActive
		if o.ID() != n.ID() && !o.Carried && active && c.IsFailing(o.ID()) && anyService(o, later) &&
			!anyService(o, func(s model.ServiceStatus) bool { return !s.Instance.Healthy && !later(s) }) &&
			!c.isRecovering(o, admitted) {
			nodes = slices.Clone(nodes)
			nodes[i].Down, nodes[i].View.HealthySince = "", c.Now.Add(-c.Policy.MinHealthy.Std())
		}
	}
	return nodes
}

// isRecovering reports whether a service of n is making progress, or has had less than StallAfter
// since its first start in this outage. A freeze can delay that start for any time.
func (c *Cluster) isRecovering(n upgrade.Node, admitted []model.Step) bool {
	return c.isMakingProgress(n) || anyService(n, func(svc model.ServiceStatus) bool {
		for _, st := range c.Steps.Starts(n.ID(), svc.Slot) {
			if !st.Since.Before(n.View.DownSince) {
				return c.Now.Sub(st.Since) < StallAfter
			}
		}
		return slices.ContainsFunc(admitted, func(st model.Step) bool { return st.Node == n.ID() && st.Service == svc.Slot })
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
	if c.Updates()[n.ID()].Part == model.PartAgents {
		limit = max(limit, 2*MinAgentRestart)
	}
	return c.UnreachableFor(n) >= limit.Std()
}

// IsDead reports whether n is overdue and is neither in maintenance nor leaving.
func (c *Cluster) IsDead(n upgrade.Node) bool {
	return n.Member.Want == model.WantActive && c.IsOverdue(n)
}

// Serves reports whether stopping n could take anything from the cluster. An unhealthy database
// serves while it replicates, accepts writes or cannot be observed, and a fenced one until another
// accepts writes.
func (c *Cluster) Serves(n upgrade.Node) bool {
	return n.Down == "" || !n.View.Reachable || n.HasLiveCopy(!n.Primary && !c.PrimaryService().Instance.Writable)
}

// IsLeftStopped reports whether Ferryman has stopped a service that is not running again yet.
func (c *Cluster) IsLeftStopped(n upgrade.Node, svc model.ServiceStatus) bool {
	return (!svc.Up() || !n.View.Reachable) && n.Member.Want != model.WantLeaving &&
		(c.Steps.StoppedOnPurpose(n.ID(), svc, c.Now.Add(-StallAfter)) || c.Steps.StoppedByRollout(n.ID(), svc.Slot))
}

// RequestBegun reports whether a pending restart or reinit has taken the node out of service, which
// the node's status may not show yet.
func (c *Cluster) RequestBegun(id model.NodeID) bool {
	r, ok := c.State.NodeRequests[id]
	return ok && c.Steps.Ran(id, r.FirstStep, model.OpDrain, model.OpStop, model.OpClone)
}

// IsFailing reports whether a node has had an unhealthy service for StallAfter.
func (c *Cluster) IsFailing(id model.NodeID) bool {
	down := c.View.Nodes[id].DownSince
	return !down.IsZero() && c.Now.Sub(down) >= StallAfter
}
