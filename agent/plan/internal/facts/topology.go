package facts

import (
	"fmt"
	"slices"

	"ferryman/model"
	"ferryman/upgrade"
)

// An engine with roles runs only the services that State.Topology places. Cluster.Nodes shows just
// those that should be running, so that repair and rollouts need not know about the others.

// Placed is a placement with what is known of its service.
type Placed struct {
	model.Placement
	Traits model.RoleTraits
	// Tier is the position of its role in the start order.
	Tier int
	// Status is the last report, and Observed says whether it is current.
	Status   model.ServiceStatus
	Observed bool
	// Pinned reports that it is the last service of the first tier. It cannot move to another
	// address, because the others could learn of that only from this tier.
	Pinned bool
}

// Name identifies the service in messages.
func (p Placed) Name() string { return fmt.Sprintf("%s node %d on %s", p.Role, p.ID, p.Host) }

// Healthy reports whether the service is known to do its work.
func (p Placed) Healthy() bool { return p.IsRunning() && p.Status.Up() && p.Status.Instance.Healthy }

// IsRunning reports whether the service is known to respond.
func (p Placed) IsRunning() bool { return p.Observed && p.Status.Instance.Running }

// IsStopped reports whether the service is known to have no process.
func (p Placed) IsStopped() bool { return p.Observed && !p.Status.Up() && !p.Status.Instance.Running }

// MayServe reports whether stopping the service could take anything away from the database. A
// member of a group counts unless it is known to be stopped or starting.
func (p Placed) MayServe() bool {
	in := p.Status.Instance
	switch {
	case !p.Observed || p.Healthy() || in.Unobservable != "":
		return true
	case p.Traits.Grouped:
		return !p.IsStopped() && in.Work == nil
	}
	return in.Running && in.Writable
}

// KeepsAddress reports whether only a service at the same address can replace p.
func (p Placed) KeepsAddress() bool { return p.Traits.KeepsAddress || p.Pinned }

// Problem returns why a service is not healthy.
func (p Placed) Problem() string {
	in := p.Status.Instance
	switch {
	case !p.Observed:
		return "the agent of " + p.Name() + " is unreachable"
	case p.IsStopped():
		return p.Name() + " is not running"
	case in.Work != nil:
		return p.Name() + " " + in.Work.String()
	}
	return p.Name() + " is not healthy" + upgrade.Detail(in.Reason)
}

// Needs returns what the service needs in order to run the topology, or "" if that is unknown.
func (p Placed) Needs(t *model.Topology) model.ConfigAction {
	m := p.Status.Instance.Membership
	if !p.IsRunning() || m == nil || m.Generation != t.Generation {
		return ""
	}
	return m.Needs
}

// HasRoles reports whether the engine's services are placed in a topology.
func (c *Cluster) HasRoles() bool { return len(c.Roles) > 0 }

// findRoles sets c.Roles and c.Placed.
func (c *Cluster) findRoles() {
	t := c.State.Topology
	if t == nil {
		var first model.NodeID // any report will do, but the choice must be repeatable
		for id, n := range c.View.Nodes {
			for _, svc := range n.Status.Services {
				if len(svc.Traits.Roles) > 0 && (first == "" || id < first) {
					first, c.Roles = id, svc.Traits.Roles
				}
			}
		}
		return
	}
	c.Roles = t.Roles
	for tier, role := range t.Roles {
		for _, p := range t.OfRole(role.Name) {
			status, observed := c.View.Observed(p)
			_, member := c.State.Members[p.Node]
			c.Placed = append(c.Placed, Placed{
				Placement: p, Traits: role, Tier: tier, Status: status, Observed: observed && member,
			})
		}
	}
	for i, p := range c.Placed {
		c.Placed[i].Pinned = p.Tier == 0 && t.Created && !c.AnyPlaced(func(o Placed) bool {
			return o.Tier == 0 && o.ID != p.ID && o.Runs() && o.IsRunning()
		})
	}
}

// withoutSpares returns n with only the services that should be running.
func (c *Cluster) withoutSpares(n upgrade.Node) upgrade.Node {
	if !c.HasRoles() {
		return n
	}
	isSpare := func(slot string) bool {
		p, placed := c.State.Topology.Find(n.ID(), slot)
		return !placed || !p.Runs()
	}
	n.Member.Services = slices.DeleteFunc(slices.Clone(n.Member.Services), func(s model.Service) bool {
		return isSpare(s.Slot)
	})
	services := slices.DeleteFunc(slices.Clone(n.View.Status.Services), func(s model.ServiceStatus) bool {
		return isSpare(s.Slot)
	})
	for i := range services {
		services[i].Spare = false // the report may be older than the topology
	}
	n.View.Status.Services = services
	return n
}

// PlacedAt returns the placement of a service.
func (c *Cluster) PlacedAt(node model.NodeID, slot string) (Placed, bool) {
	return c.FirstPlaced(func(p Placed) bool { return p.Node == node && p.Slot == slot })
}

// FirstPlaced returns the first placement that matches, in the order of roles and IDs.
func (c *Cluster) FirstPlaced(match func(Placed) bool) (Placed, bool) {
	if i := slices.IndexFunc(c.Placed, match); i >= 0 {
		return c.Placed[i], true
	}
	return Placed{}, false
}

// AnyPlaced reports whether a placement matches.
func (c *Cluster) AnyPlaced(match func(Placed) bool) bool {
	return slices.ContainsFunc(c.Placed, match)
}

// IsInTopology reports whether a service is placed on n.
func (c *Cluster) IsInTopology(n upgrade.Node) bool {
	return c.AnyPlaced(func(p Placed) bool { return p.Node == n.ID() })
}

// HasHealthyPeer reports whether another member of p's group is known to have the data.
func (c *Cluster) HasHealthyPeer(p Placed) bool {
	return c.AnyPlaced(func(o Placed) bool { return o.ID != p.ID && o.Group == p.Group && o.Runs() && o.Healthy() })
}

// HoldsData reports whether p belongs to a group that may have data.
func (c *Cluster) HoldsData(p Placed) bool {
	return p.Traits.Grouped && p.Stage != model.StageAnnounced && c.State.Topology.GroupExists(p.Group)
}

// MayHaveOnlyCopy reports whether p may have data that no healthy service has.
func (c *Cluster) MayHaveOnlyCopy(p Placed) bool {
	return c.State.Topology.Created && c.HoldsData(p) && !c.HasHealthyPeer(p)
}

// DatabaseUp reports whether every group has a healthy member.
func (c *Cluster) DatabaseUp() bool {
	return !c.AnyPlaced(func(p Placed) bool { return c.HoldsData(p) && !p.Healthy() && !c.HasHealthyPeer(p) })
}

// DatabaseDown reports whether some group is known to have no member that serves.
func (c *Cluster) DatabaseDown() bool {
	return c.AnyPlaced(func(p Placed) bool {
		return c.HoldsData(p) && !c.AnyPlaced(func(o Placed) bool { return o.Group == p.Group && o.MayServe() })
	})
}

// WhyNotSettled returns why not all services are healthy and run the current topology, or "".
func (c *Cluster) WhyNotSettled() string {
	if p, ok := c.FirstPlaced(func(p Placed) bool { return p.Runs() && !p.Healthy() }); ok {
		return p.Problem()
	}
	for _, p := range c.Placed {
		switch m := p.Status.Instance.Membership; {
		case !p.Runs() || m.Current(c.State.Topology.Generation):
		case p.Needs(c.State.Topology) == "":
			return p.Name() +
				" has not confirmed that it runs the current cluster configuration"
		default:
			return p.Name() + " has not loaded the current cluster configuration" + upgrade.Detail(m.Why)
		}
	}
	return ""
}

// Hosts returns the staying members that declare services, placed or not.
func (c *Cluster) Hosts() []upgrade.Node {
	return filter(c.Staying, func(n *upgrade.Node) bool { return len(c.State.Members[n.ID()].Services) > 0 })
}

// findSpares sets c.Unplaced and c.Spares.
func (c *Cluster) findSpares() {
	for _, n := range c.Staying {
		if !c.HasRoles() || n.Suffrage == "" || n.Member.Want != model.WantActive {
			continue
		}
		for _, svc := range c.State.Members[n.ID()].Services {
			p := model.Placement{
				Role: svc.Tier, Node: n.ID(), Slot: svc.Slot, Host: n.Name(), Zone: n.Member.Zone, Address: svc.Address,
			}
			role, known := model.FindRole(c.Roles, svc.Tier)
			if _, placed := c.State.Topology.Find(p.Node, p.Slot); placed || !known {
				continue
			}
			s := Placed{Placement: p, Traits: role}
			if s.Status, s.Observed = c.View.Observed(p); s.Observed {
				c.Unplaced = append(c.Unplaced, s)
			}
			// Data of unknown origin must not join a group.
			if s.IsStopped() && !(role.Grouped && s.Status.Instance.Initialised) {
				c.Spares = append(c.Spares, p)
			}
		}
	}
}

// IsVacant reports whether p's service is lost forever: its host is dead or has left, or is
// leaving and has stopped it.
func (c *Cluster) IsVacant(p Placed) bool {
	n, member := c.Node(p.Node)
	declared := slices.ContainsFunc(c.State.Members[p.Node].Services, func(s model.Service) bool {
		return s.Slot == p.Slot && s.Tier == p.Role
	})
	return !member || !declared || n.Member.Lost || c.IsDead(n) ||
		n.Member.Want == model.WantLeaving && (c.IsOverdue(n) || p.IsStopped())
}

// WhyIrreplaceable returns why a vacant placement must not move to another service, or "".
func (c *Cluster) WhyIrreplaceable(p Placed) string {
	t := c.State.Topology
	connected, known := c.View.Connected(t, p.ID)
	switch {
	case !p.Observed && connected:
		return "the node's agent is unreachable, but its service is still connected to the database " +
			"cluster; restart the agent on " + p.Host
	case c.MayHaveOnlyCopy(p):
		return "no other member of node group " + p.Group + " is up, so this member may have the only " +
			"copy of the data; bring one of the group's hosts back"
	case t.Created && c.HoldsData(p) && !p.Observed && !known:
		return "the node's agent is unreachable, and no other database service can tell whether the " +
			"node's service is still running"
	case t.Created && !c.DatabaseUp() && !p.Pinned:
		return "the host is not considered lost: the whole database is down, so the host may only be slow to restart"
	}
	if n, member := c.Node(p.Node); member && c.IsDead(n) && c.UnreachableFor(n) < c.View.Limits.ReassignAfter.Std() {
		return fmt.Sprintf("the host may only be rebooting, and has %s to return (cluster.reassign_after); if it "+
			"is lost, run `ferryman leave %s`", c.View.Limits.ReassignAfter, p.Host)
	}
	return ""
}

// MayOfferSpares reports whether n declares an unplaced service that has not been observed, as when
// n has just joined.
func (c *Cluster) MayOfferSpares(n upgrade.Node) bool {
	return slices.ContainsFunc(c.State.Members[n.ID()].Services, func(svc model.Service) bool {
		_, placed := c.State.Topology.Find(n.ID(), svc.Slot)
		return !placed && !slices.ContainsFunc(c.Unplaced, func(s Placed) bool { return s.Node == n.ID() && s.Slot == svc.Slot })
	})
}
