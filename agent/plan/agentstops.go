package plan

import (
	"cmp"
	"time"

	"ferryman/agent/plan/internal/facts"
	"ferryman/agent/state/operation"
	"ferryman/model"
	"ferryman/upgrade"
)

// This file decides what the announced stop of an agent needs, and when that agent may exit.

// isStoppingAgent reports whether the agent of n has announced its stop, and is still running.
func isStoppingAgent(n upgrade.Node) bool {
	m := n.Member.Maintenance
	return m != nil && n.View.Reachable && n.View.Status.BootID == m.BootID
}

func isReachable(v model.NodeView) bool { return v.Reachable }

// whySuspend returns why the primary n must be prepared to serve without a Raft leader, or "". A
// lease that stopped agents let expire would cause an outage, and allow no failover that is needed.
func whySuspend(c *facts.Cluster, n upgrade.Node) string {
	s := &c.State
	switch {
	case s.Suspension != nil, s.Primary.Lease == nil && s.Format < model.FormatSuspension:
	case !n.View.Reachable || !c.PrimaryService().Up() || s.Switchover != nil:
	case operation.Conflict(operation.Active(s), operation.Transitions[model.TransitionSuspend]) != nil:
	case n.Member.Want != model.WantMaintenance:
		if c.View.StopsEndQuorum(s, func(v model.NodeView) bool { return !v.Unreachable() }) {
			return "too many agents are stopping for a Raft quorum"
		}
	case isStoppingAgent(n) && n.View.Status.DatabasesStay && s.Primary.Lease != nil:
		if _, _, keepsRole := switchOverForStop(c, n); keepsRole != "" {
			return "the agent on " + n.Name() + " is stopping and no replica can take over (" + keepsRole + ")"
		}
	}
	return ""
}

// suspend removes the lease of the primary n, and with it the default durability, until the
// stopping agents are back.
func suspend(c *facts.Cluster, p *proposal, n upgrade.Node, why string) {
	kind := model.TransitionSuspend
	if c.State.Format < model.FormatSuspension {
		kind = model.TransitionLease
	}
	if c.State.Primary.Lease != nil {
		p.wait("lease", n.ID(), "automatic failover is being suspended because %s", why)
	}
	p.transition(model.Transition{Kind: kind, Reason: why})
}

// awaitedAgents names the agents without which the primary n could not keep a lease, or returns "".
func awaitedAgents(c *facts.Cluster, n upgrade.Node) string {
	switch {
	case n.Member.Want == model.WantMaintenance:
		return "the agent of the primary " + n.Name()
	case c.View.StopsEndQuorum(&c.State, isReachable):
		return "a majority of the agents"
	}
	return ""
}

// acknowledgeStops lets the stopping agents exit once the databases can do without them.
func acknowledgeStops(c *facts.Cluster, p *proposal) {
	if c.State.Format < model.FormatSuspension {
		return
	}
	for _, n := range c.Nodes {
		// Only a status from after the announcement says whether the host is stopping too.
		if isStoppingAgent(n) && n.View.Status.Stopping && !n.Member.IsStopAcknowledged() && whyAgentNeeded(c, n) == "" {
			p.transition(model.Transition{Kind: model.TransitionAcknowledgeStop, Node: n.ID(), BootID: n.View.Status.BootID})
		}
	}
}

// WhyAgentNeeded describes the harm if the stopping agent of node id exited now, or returns "".
func WhyAgentNeeded(r model.Report, id model.NodeID) string {
	c := facts.New(r.State, hideSuperseded(r.State, r.View), r.Time)
	n, _ := c.Node(id)
	if !isStoppingAgent(n) {
		return "this node's maintenance has not been confirmed; the cluster may treat the agent's stop as a failure"
	}
	return whyAgentNeeded(c, n)
}

func whyAgentNeeded(c *facts.Cluster, n upgrade.Node) string {
	primary, exists := c.Node(c.State.Primary.Node)
	endsQuorum := c.View.StopsEndQuorum(&c.State, isReachable)
	switch {
	case !exists || c.State.Accepted == nil:
		return ""
	case c.State.Switchover != nil:
		return "a switchover is still in progress, and may not finish while this agent is stopped"
	case !endsQuorum && !n.Primary:
		return whyReplicaNeedsAgent(c, n)
	}
	why := whyPrimaryNeedsAgents(c, primary)
	for _, o := range c.Nodes {
		if endsQuorum || o.ID() == n.ID() {
			why = cmp.Or(why, whyReplicaNeedsAgent(c, o))
		}
	}
	return why
}

// roleChangeGrace is how long stopping agents regard a change of the primary as unfinished.
const roleChangeGrace = 30 * time.Second

// whyReplicaNeedsAgent returns a reason if n has yet to follow a primary that was just promoted.
func whyReplicaNeedsAgent(c *facts.Cluster, n upgrade.Node) string {
	in := c.ServiceOn(n).Current()
	replicates := in.Streaming || in.Healthy && in.Following != "" // a delayed replica may not stream
	if n.Primary || !in.Running || !in.Initialised || replicates && in.Epoch == c.State.Primary.Epoch ||
		c.State.Primary.Epoch == 1 || c.Now.Sub(c.State.Primary.Since) >= roleChangeGrace {
		return ""
	}
	return "the database on " + n.Name() + " is not replicating from the new primary yet, and will serve stale data"
}

// whyPrimaryNeedsAgents returns why the primary n cannot serve yet without its agent or without a
// Raft leader, or "".
func whyPrimaryNeedsAgents(c *facts.Cluster, n upgrade.Node) string {
	const keepsLease = "the primary has not given up its lease, and may be fenced when it expires"
	s, status := &c.State, n.View.Status
	unpolled := firstNode(c.Nodes, func(o upgrade.Node) bool {
		return (o.Primary || o.Suffrage == model.Voter) && !o.View.Reachable && !o.View.Unreachable()
	})
	switch {
	case unpolled != nil:
		return "the Raft leader does not know yet whether the agent on " + unpolled.Name() + " is running"
	case s.Failover != nil && c.Now.Sub(s.Failover.Began) < roleChangeGrace:
		return "a failover is in progress, and may not finish while this agent is stopped"
	case n.View.Reachable && isRestartingPrimary(c, n):
		return "the primary " + n.Name() + " is being restarted, and will stay down without the agents"
	case !n.View.Reachable || !c.PrimaryService().Up():
		return ""
	case c.Steps.IsBecomingWritable(n.ID()):
		return "the primary " + n.Name() + " does not accept writes yet"
	case whySuspend(c, n) != "":
		return keepsLease
	case s.Primary.Lease != nil:
		return whyLeaseTooShort(c, n)
	case status.Lease != nil, s.Suspension != nil && status.Suspension != s.Suspension.Serial:
		return keepsLease
	case s.HasDefaultDurability() && c.PrimaryService().Current().Writable &&
		(c.PrimaryService().Current().SyncReplicas > 0 || isSyncChanging(c)):
		return "commits on " + n.Name() + " still wait for a replica, and will block if the replicas stop"
	}
	return ""
}

// isRestartingPrimary reports whether Ferryman has begun to restart the database of the primary n,
// and it does not accept writes again yet.
func isRestartingPrimary(c *facts.Cluster, n upgrade.Node) bool {
	slot := c.State.Primary.Slot
	stops := c.Steps.Attempts(n.ID(), slot, model.OpStop, 0)
	if len(stops) == 0 || c.State.Shutdown.KeepsStopped() {
		return false
	}
	stop := stops.Last()
	promotion := c.Steps.LastClosed(n.ID(), slot, model.OpPromote, stop.ID)
	return stop.Open() || stop.Outcome.Done() && (promotion == nil || !promotion.Outcome.Done()) && !c.PrimaryService().Current().Writable
}

// leaseSlack allows for the time between the extension of a lease and the check of it.
const leaseSlack = 3 * time.Second

// whyLeaseTooShort returns a reason if the agent of the primary n is stopping, and holds a lease
// that would expire during its maintenance.
func whyLeaseTooShort(c *facts.Cluster, n upgrade.Node) string {
	lease, held := c.State.Primary.Lease, n.View.Status.Lease
	if !isStoppingAgent(n) || !lease.Enforced && held == nil {
		return ""
	}
	// If the committed lease is shorter than the held one, the next renewal would shorten it.
	remaining := n.Member.Maintenance.Until.Sub(c.Now) - leaseSlack
	if n.View.Status.Stopping && held != nil && min(held.Length, lease.Length).Std() > remaining {
		return ""
	}
	return "neither a switchover nor a lease extension has finished, so the primary will be fenced when its lease expires"
}
