package plan

import (
	"ferryman"
	"ferryman/agent/plan/internal/facts"
)

// goalFor returns the version and parameters with which repair runs a service. known is false until
// a desired state has been accepted. Repair never upgrades: that is left to rollouts.
func goalFor(c *facts.Cluster, svc ferryman.ServiceStatus) (goal ferryman.Goal, known bool) {
	complete, anyComplete := c.State.Complete[ferryman.PartDatabase]
	installed := svc.Selected.Version != "" || c.HasRoles() && !svc.Selected.Equal(ferryman.Target{})
	// A node that was prepared before the cluster had a primary may have any version.
	installed = installed && (!c.SinglePrimary || svc.Instance.Initialised || !svc.Launched.Equal(ferryman.Target{}))
	switch current, follows := goalOfStopped(c, svc); {
	case c.State.Accepted == nil:
		return ferryman.Goal{}, false
	case follows:
		return current, true
	case c.HasDrifted(svc):
		return complete, true
	case anyComplete && isEmptyWithStrayVersion(c, svc):
		return goalForNewNode(c, complete, svc.Tier), true
	case svc.Up() || anyComplete && installed:
		return ferryman.Goal{Target: svc.Selected}, true
	case anyComplete:
		return goalForNewNode(c, complete, svc.Tier), true
	case c.State.Topology != nil && c.State.Topology.Adopted:
		return adoptedGoal(c), true
	}
	if r := c.Rollout(ferryman.PartDatabase); c.State.Rollout.Open() && !r.Status.Done() {
		return r.To, true // even if a newer desired state is waiting for this rollout
	}
	return c.State.Desired(ferryman.PartDatabase), true
}

// isEmptyWithStrayVersion reports whether a server still awaits its first clone with the version of
// a desired state that was superseded during the bootstrap.
func isEmptyWithStrayVersion(c *facts.Cluster, svc ferryman.ServiceStatus) bool {
	r, in := c.Rollout(ferryman.PartDatabase), svc.Instance
	return c.SinglePrimary && !in.Initialised && in.Epoch == 0 && c.State.Rollout.Open() &&
		svc.Selected.Version != r.From.Target.Version && svc.Selected.Version != r.To.Target.Version
}

// goalForNewNode returns the last complete version or, if no node runs that any more, the version
// of the primary, from which the new node has to replicate, or else one that still runs.
func goalForNewNode(c *facts.Cluster, complete ferryman.Goal, tier string) ferryman.Goal {
	version := c.PrimaryService().Selected.Version
	for _, n := range c.Serving {
		for _, svc := range n.View.Status.Services {
			if svc.Selected.Version == complete.Target.Version && (c.SinglePrimary || svc.Up()) {
				return complete
			}
			if !c.SinglePrimary && !c.HasRoles() && svc.Up() && (version == "" || svc.Tier == tier) {
				version = svc.Selected.Version
			}
		}
	}
	if version == "" {
		return complete
	}
	goals := []ferryman.Goal{c.State.Desired(ferryman.PartDatabase)}
	for i := range c.State.Past {
		goals = append(goals, c.State.Past[i].Part(ferryman.PartDatabase).To)
	}
	for _, goal := range goals {
		if goal.Target.Version == version {
			return goal
		}
	}
	return complete
}
