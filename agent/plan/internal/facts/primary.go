package facts

import (
	"slices"
	"time"

	"ferryman"
	"ferryman/internal/operation"
	"ferryman/upgrade"
)

// PrimaryService returns the last reported status of the recorded primary's service.
func (c *Cluster) PrimaryService() ferryman.ServiceStatus {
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

// RoleChange returns "switchover", "failover" or "restore" if one is replacing the primary, and
// otherwise "". The result is also a wait code.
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
		svc, _ := n.View.Status.Service(c.State.Primary.Slot)
		restarts, _ := c.CrashLoop(n.ID(), svc)
		hasData := n.View.Reachable && svc.Instance.Initialised || !n.View.Reachable && n.Primary
		cannotStart := !svc.Up() && c.Steps.LastAttemptFailed(n.ID(), svc.Slot, ferryman.OpStart) &&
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
	return c.SinglePrimary && c.State.FailoverMode() == ferryman.FailoverAutomatic
}

// LeaseEnforced reports whether the primary is fenced when its lease expires.
func (c *Cluster) LeaseEnforced() bool {
	return c.State.Primary.Lease != nil && c.State.Primary.Lease.Enforced
}

// LeaseTTL returns the lease length in the desired state, which must have been accepted.
func (c *Cluster) LeaseTTL() ferryman.Duration {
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
func MayBeServing(in ferryman.Instance) bool {
	return in.Running && in.Unobservable != "" &&
		(in.Writable || in.Role != ferryman.RoleReplica && !in.Fenced)
}
