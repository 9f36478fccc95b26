package plan

import (
	"slices"

	"ferryman"
	"ferryman/agent/plan/internal/facts"
	"ferryman/upgrade"
)

// resizeHosts is resize for an engine with roles. A host is removed only after the topology has
// stopped using it.
func resizeHosts(c *facts.Cluster, p *proposal) {
	isUsed := func(n upgrade.Node) bool { return c.AnyPlaced(func(s facts.Placed) bool { return s.Node == n.ID() }) }
	nodes, hosts := census{roles: nextTopology(c).missing}, c.Hosts()
	for _, n := range hosts {
		needed := c.AnyPlaced(func(s facts.Placed) bool {
			return s.Node == n.ID() && (s.KeepsAddress() || c.WhyIrreplaceable(s) != "")
		})
		needed = needed || c.State.Topology != nil && c.State.Topology.Created && !c.DatabaseUp()
		if !c.IsDead(n) {
			nodes.live = append(nodes.live, n)
		} else if !needed {
			nodes.replaceable = append(nodes.replaceable, n)
		}
	}
	nodes.kept = len(hosts) - len(nodes.replaceable)
	want := c.State.Accepted.Document.Nodes
	unused := slices.DeleteFunc(slices.Clone(nodes.live), isUsed)
	replaced := slices.IndexFunc(nodes.replaceable, func(n upgrade.Node) bool { return !isUsed(n) })
	down := slices.IndexFunc(hosts, func(n upgrade.Node) bool { return isUsed(n) && !n.View.Reachable })
	switch {
	case nodes.kept < want:
		grow(c, p, want, nodes)
	case replaced >= 0:
		removeDeadNode(c, p, nodes.replaceable[replaced], nodes.live)
	case len(nodes.replaceable) > 0: // the new hosts run other roles; the surplus leaves later
		more := want + len(nodes.replaceable)
		if len(nodes.roles) > 0 && nodes.kept < more && !slices.ContainsFunc(nodes.live, c.MayOfferSpares) {
			grow(c, p, more, nodes)
		}
	case len(hosts) <= want:
		releaseSurplusHosts(c, p, want)
	case c.State.Topology == nil || len(nodes.roles) > 0 || nextTopology(c).next != nil:
		// Any host may turn out to be needed.
	case len(unused) == 0:
		p.wait("shrink", "", "the cluster has more nodes than desired, but none can be removed, because "+
			"each runs a database service; lower a count under database.roles, or move a node's services "+
			"with `ferryman leave`")
	case down >= 0: // the extra host may be meant to replace it
		n := hosts[down]
		p.wait("shrink", n.ID(), "the cluster has more nodes than desired, but none is removed while %s is "+
			"unreachable", n.Name())
	case c.View.Hosts.Minimal && whyNoProvisioning(c) == "":
		p.wait("shrink", unused[0].ID(), "the cluster has more nodes than desired, but the API server "+
			"might stop a host that runs a database service; remove the unused node with `ferryman leave "+
			"%s`", unused[0].Name())
	default:
		shrink(c, p, unused)
	}
}

// whyPlacedNodeStays returns why the services of a leaving node may not be stopped yet, or "".
func whyPlacedNodeStays(c *facts.Cluster, n upgrade.Node) string {
	for _, s := range c.Placed {
		switch {
		case s.Node != n.ID():
		case s.Stage == ferryman.StageLeaving:
			return "service " + s.Name() + " must be removed first"
		case s.Traits.KeepsAddress: // its replacement cannot join before this node has left
		default:
			if _, _, why := withReplacement(c, s); why != "" {
				return s.Name() + " needs a replacement: " + why
			}
		}
		if s.Node == n.ID() && s.IsStopped() && c.State.Topology.Created && c.HoldsData(s) && !c.HasHealthyPeer(s) {
			return s.Name() + " may have the only copy of the data of node group " + s.Group
		}
	}
	return ""
}

// whyAbsentNodeStays returns why a leaving node that is unreachable must remain a member, or "". If
// its host returns, its agent has to start a service that the database cannot do without.
func whyAbsentNodeStays(c *facts.Cluster, n upgrade.Node) string {
	s, needed := c.FirstPlaced(func(s facts.Placed) bool {
		lastCopy := c.State.Topology.Created && c.HoldsData(s) && !c.HasHealthyPeer(s)
		return s.Node == n.ID() && s.Runs() && (s.Pinned || lastCopy)
	})
	if !needed || n.Member.Lost || n.Suffrage == "" {
		return ""
	}
	return "the database still needs " + s.Name() + "; bring its host back, start a new agent at its " +
		"address, or remove it with `ferryman leave --revoke`"
}

// inStopOrder moves the services that cannot be replaced before their node has left to the end,
// because nothing else may be stopped while they are down.
func inStopOrder(c *facts.Cluster, services []ferryman.ServiceStatus) []ferryman.ServiceStatus {
	var first, last []ferryman.ServiceStatus
	for _, svc := range services {
		if role, _ := ferryman.FindRole(c.Roles, svc.Tier); role.KeepsAddress {
			last = append(last, svc)
		} else {
			first = append(first, svc)
		}
	}
	// An unhealthy service for clients would block every other stop, and no rollout repairs it.
	if i := slices.IndexFunc(first, func(svc ferryman.ServiceStatus) bool {
		role, _ := ferryman.FindRole(c.Roles, svc.Tier)
		return role.Clients && svc.Unit.Active && !svc.Instance.Healthy
	}); i > 0 {
		first[0], first[i] = first[i], first[0]
	}
	return append(first, last...)
}
