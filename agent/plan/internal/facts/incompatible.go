package facts

import (
	"slices"

	"ferryman/model"
	"ferryman/upgrade"
)

// excludeIncompatible treats the replicas that would misread the primary's data as neverPromote.
func (c *Cluster) excludeIncompatible() {
	for i := range c.Nodes {
		n := &c.Nodes[i]
		why := c.ServiceOn(*n).LastKnown().Incompatible
		if why != "" && !n.Primary && n.Settings.Promotable() && !c.isChosen(n.ID()) && !c.allHostsChanged() {
			n.Incompatible, n.Settings.NeverPromote = why, true
		}
	}
}

// isChosen reports whether an operation has the node as its next primary. The planner never chooses
// an incompatible node, so an operator did, or the operation is past its choice.
func (c *Cluster) isChosen(id model.NodeID) bool {
	s := &c.State
	return s.Failover != nil && s.Failover.To == id ||
		s.Switchover != nil && s.Switchover.To == id ||
		s.Restore.Open() && (s.Restore.Pinned == id || s.Restore.Node == id)
}

// allHostsChanged reports whether the hosts of two or more replicas, and of all, have changed since
// they last reached the primary. The primary's host has then presumably changed with them.
func (c *Cluster) allHostsChanged() bool {
	replicas := slices.DeleteFunc(slices.Clone(c.Nodes), func(n upgrade.Node) bool {
		return n.Primary || n.Member.Lost || len(n.Member.Services) == 0
	})
	return len(replicas) >= 2 && !slices.ContainsFunc(replicas, func(n upgrade.Node) bool {
		return !c.ServiceOn(n).LastKnown().HostChanged
	})
}
