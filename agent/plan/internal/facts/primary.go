package facts

import (
	"slices"
	"time"

	"ferryman/internal/rules/operation"
	"ferryman/model"
	"ferryman/upgrade"
)

// PrimaryService returns the last reported status of the recorded primary's service.
func (c *Cluster) PrimaryService() model.ServiceStatus {
	svc, _ := c.View.Nodes[c.State.Primary.Node].Status.Service(c.State.Primary.Slot)
	return svc
}

// PrimaryName returns the name of the recorded primary.
func (c *Cluster) PrimaryName() string { return c.Name(c.State.Primary.Node) }

// PrimaryReachable reports whether the primary's agent responds to the leader.
func (c *Cluster) PrimaryReachable() bool { return c.View.Nodes[c.State.Primary.Node].Reachable }

// PrimaryHealthy reports whether the primary is seen to be writable and is not being replaced.
func (c *Cluster) PrimaryHealthy() bool {
	in := c.PrimaryService().Instance
	return c.PrimaryReachable() && c.RoleChange() == "" &&
		in.Running && in.Writable && in.Unobservable == "" && in.Refuses == ""
}

// PrimaryUnhealthyFor returns how long this leader has seen the primary be unhealthy.
func (c *Cluster) PrimaryUnhealthyFor() time.Duration {
	downSince := c.View.Nodes[c.State.Primary.Node].DownSince
	if downSince.IsZero() {
		return 0
	}
	return min(c.Now.Sub(downSince), c.Elapsed(c.State.Primary.Since))
}

// RoleChange returns the name of the operation that is replacing the primary, such as "switchover",
// and otherwise "".
func (c *Cluster) RoleChange() string {
	if op := operation.Conflict(c.Operations(), operation.Action{Needs: operation.PrimaryRole}); op != nil {
		return op.Name
	}
	return ""
}

// Operations returns the phases that are in progress.
func (c *Cluster) Operations() operation.Set {
	active := operation.Active(&c.State)
	if c.RestoredDatabaseIsStuck() {
		return active&^operation.Restore | operation.RestoreStuck
	}
	return active
}

// RoleChangeBeforeUpdates is RoleChange for a rollout. It ignores a failover that has nothing to
// promote because every database with data keeps crashing or cannot start, which only an update may
// cure.
func (c *Cluster) RoleChangeBeforeUpdates() string {
	f := c.State.Failover
	mayServe := func(n upgrade.Node) bool {
		svc := c.ServiceOn(n)
		restarts, _ := c.CrashLoop(n.ID(), svc)
		hasData := n.View.Reachable && svc.Instance.Initialised || !n.View.Reachable && n.Primary
		cannotStart := !svc.Up() && c.Steps.LastAttemptFailed(n.ID(), svc.Slot, model.OpStart) &&
			c.Elapsed(n.View.DownSince) >= StallAfter
		return hasData && restarts < MaxAttempts && !cannotStart
	}
	if f != nil && f.Proof != "" && c.State.Switchover == nil && !slices.ContainsFunc(c.Serving, mayServe) {
		return ""
	}
	return c.RoleChange()
}

// HasOnlyDatabase reports whether n is the bootstrap node and there is no primary yet.
func (c *Cluster) HasOnlyDatabase(n upgrade.Node) bool {
	return c.State.Initialised && c.State.Primary.Epoch == 0 && n.ID() == c.State.Founder
}

// AutomaticFailover reports whether the desired state asks for automatic failover.
func (c *Cluster) AutomaticFailover() bool {
	return c.SinglePrimary && c.State.FailoverMode() == model.FailoverAutomatic
}

// LeaseEnforced reports whether the primary is fenced when its lease expires.
func (c *Cluster) LeaseEnforced() bool {
	return c.State.Primary.Lease != nil && c.State.Primary.Lease.Enforced
}

// LeaseTTL returns the lease length in the desired state, which must have been accepted.
func (c *Cluster) LeaseTTL() model.Duration {
	return c.State.Accepted.Document.WithDefaults().Database.Failover.LeaseTTL
}

// LeaseLengthStableFor returns how long this leader has seen the lease have its committed length.
func (c *Cluster) LeaseLengthStableFor() time.Duration {
	if lease := c.State.Primary.Lease; lease == nil || c.View.Lease.Length != lease.Length {
		return 0 // the view predates a change of the length
	}
	return c.View.Lease.Steady.Std()
}

// MayBeServing reports whether an instance is alive, cannot be queried, and is not known to be
// read-only.
func MayBeServing(in model.Instance) bool {
	return in.Running && in.Unobservable != "" &&
		(in.Writable || in.Role != model.RoleReplica && !in.Fenced)
}

// StrayPrimary returns a replica that was promoted by hand and still accepts writes, or has only
// just been told to stop. Until then the recorded primary must not become writable.
func (c *Cluster) StrayPrimary() (upgrade.Node, bool) {
	for _, n := range c.Nodes {
		if n.Primary || !n.View.Reachable || c.WasFencedBySwitchover(n.ID()) {
			continue
		}
		in := c.ServiceOn(n).Instance
		// A failover can outrun the timeout of the old primary's last status call.
		if kill := c.Steps.Attempts(n.ID(), c.State.Primary.Slot, model.OpFence, 0).Last(); kill != nil &&
			kill.Args.Kill && !kill.Since.After(c.State.Primary.Since) && !n.View.Contact.After(kill.Since) {
			continue
		}
		fencing := c.Steps.AnyOpen(func(st *model.Step) bool {
			return st.Op == model.OpFence && st.Node == n.ID() && !st.Args.Kill && c.Elapsed(st.Since) < ReportGrace
		})
		own := c.PrimaryService().Instance // its report can be the first to show the promotion
		unreported := own.Streaming && own.Following == c.ServiceOn(n).Address && own.History != in.History
		if in.Epoch > 0 && (in.Running && in.Writable || fencing || unreported && c.PrimaryFollowsStray()) {
			return n, true
		}
	}
	return upgrade.Node{}, false
}

// WasFencedBySwitchover reports whether a node is the old primary of a committed switchover. A
// report that it is writable is then older than its fence.
func (c *Cluster) WasFencedBySwitchover(id model.NodeID) bool {
	sw := c.State.Switchover
	return sw != nil && sw.Committed && sw.From == id
}

// PrimaryFollowsStray reports whether the recorded primary replicates from a member that was
// promoted by hand, as after Redis's FAILOVER command. It has then lost nothing, and receives that
// member's writes. While the link is up, that member's own report may be too old to show this.
func (c *Cluster) PrimaryFollowsStray() bool {
	own := c.PrimaryService().Instance
	return own.Running && own.History != "" && c.State.Order(own.History) == 0 &&
		slices.ContainsFunc(c.Nodes, func(n upgrade.Node) bool {
			in, live := c.LiveInstance(n)
			confirms := live && in.Role == model.RolePrimary && in.History == own.History
			return !n.Primary && own.Following == c.ServiceOn(n).Address && (own.Streaming || confirms)
		})
}
