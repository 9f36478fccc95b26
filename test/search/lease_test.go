package search

import (
	"slices"

	"ferryman/agent/lease"
	"ferryman/model"
)

// renewLease models a perfect guard. The random simulation covers clocks and delayed grants.
func (c *cluster) renewLease() {
	p := c.state.Primary
	switch {
	case p.Lease == nil || c.isRenewed():
		c.granted, c.expired = c.now, false
	case c.now.Sub(c.granted) >= p.Lease.Length.Std():
		if c.expired = true; c.primary().writable {
			if c.excuses&mayFailOver == 0 {
				c.fail("a lease expires without cause", "on %s", p.Node)
			}
			c.fence(c.primary(), p.Epoch)
		}
	}
}

// isRenewed reports whether the leader renews the primary's lease, or failsafe extends it.
func (c *cluster) isRenewed() bool {
	p := c.state.Primary
	if c.hosts[number(p.Node)].agentDown {
		return false
	}
	_, err := lease.Grantable(c.state, p.Node, p.Epoch)
	if err == nil && c.state.Failover != nil {
		c.fail("a lease is granted during a failover", "to %s", p.Node)
	}
	return err == nil && (c.view.Self != "" || !c.expired && c.isConfirmed())
}

// isConfirmed reports whether failsafe has enough confirmations. Every running host sends them,
// from its agent or its guard.
func (c *cluster) isConfirmed() bool {
	var confirmations lease.Confirmations
	var voters []model.NodeID
	for _, n := range c.nodes {
		if c.view.Raft[names[n]] == model.Voter {
			voters = append(voters, names[n])
		}
		if !c.hosts[n].off {
			confirmations.Add(names[n], lease.Confirmation{Length: c.state.Primary.Lease.Length.Std()})
		}
	}
	known := c.state
	if c.mislead != nil {
		known = c.misled(nil)
	}
	confirmed := confirmations.Deadline(known, voters) > 0
	silent := slices.ContainsFunc(c.servers[:], func(s server) bool { return c.hosts[s.node].off })
	switch {
	case confirmed && silent:
		c.fail("failsafe extends the lease while a replica is silent", "of %s", c.state.Primary.Node)
	case !confirmed && !silent && len(voters) == len(c.nodes):
		c.fail("failsafe lets the lease expire although all replicas confirm", "of %s", c.state.Primary.Node)
	}
	return confirmed
}
