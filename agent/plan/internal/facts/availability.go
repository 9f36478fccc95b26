package facts

import (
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
		case n.Primary && !svc.LastKnown().Writable:
			return "the primary is not accepting writes"
		case !n.Primary && !n.Settings.Replicates(svc.LastKnown()):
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

// UnreachableFor returns how long this leader has had no response from n, counting at most from
// when n joined.
func (c *Cluster) UnreachableFor(n upgrade.Node) time.Duration {
	if n.View.Reachable {
		return 0
	}
	return c.Elapsed(Later(n.View.LastSeen(), n.Member.Joined))
}

// MayOnlyBeSlow reports whether a server on n has just failed to respond. One timeout shows it as
// down, but proves nothing. A primary that was not accepting writes is not waited for.
func (c *Cluster) MayOnlyBeSlow(n upgrade.Node) bool {
	return n.View.Reachable && c.Elapsed(Later(n.View.DownSince, n.View.TimedOut)) < 2*ReportGrace &&
		AnyService(n, func(svc model.ServiceStatus) bool {
			return svc.Up() && !svc.LastKnown().Running && (!n.Primary || svc.LastKnown().Writable)
		})
}

// IsReportLate reports whether the agent or a server of n has not responded, but probably will.
func (c *Cluster) IsReportLate(n upgrade.Node) bool {
	return !n.View.Reachable && c.UnreachableFor(n) < ReportGrace || c.MayOnlyBeSlow(n)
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

// IsReportedLost reports whether the API server was recently told that a node's host is lost. The
// server destroys such a host in the background, even if it has come back since.
func (c *Cluster) IsReportedLost(id model.NodeID) bool {
	since := c.Now.Add(-c.View.Limits.ProvisionTimeout.Std())
	return !c.View.Hosts.Minimal && c.Steps.ReportedLostAfter(c.Name(id), since)
}

// IsDeparting reports whether the removal of n can no longer be stopped.
func (c *Cluster) IsDeparting(n upgrade.Node) bool {
	return n.Member.Want == model.WantLeaving &&
		(n.Member.Lost || n.Suffrage == "" || len(c.Steps.Attempts(n.ID(), "", model.OpDepart, 0)) > 0)
}

// IsGone reports whether n can take no part in its removal. A node outside the Raft group cannot
// read a step, just like one that is unreachable.
func (c *Cluster) IsGone(n upgrade.Node) bool {
	return n.Member.Lost || n.Suffrage == "" || c.UnreachableFor(n) >= c.View.Limits.DeadAfter.Std()
}

// IsDead reports whether n is overdue, and is neither away on purpose nor leaving.
func (c *Cluster) IsDead(n upgrade.Node) bool {
	return n.Member.Want == model.WantActive && c.IsOverdue(n) && !c.isExpectedBack(n)
}

// IsFailing reports whether a node has had an unhealthy service for StallAfter.
func (c *Cluster) IsFailing(id model.NodeID) bool {
	down := c.View.Nodes[id].DownSince
	return !down.IsZero() && c.Now.Sub(down) >= StallAfter
}
