package plan

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"ferryman/agent/plan/internal/facts"
	"ferryman/model"
	"ferryman/model/remedy"
	"ferryman/upgrade"
)

// This file decides which services form the database of an engine with roles. It only changes
// State.Topology: repair starts the services, and applyTopology informs those that are running.

// topologyChange proposes the next topology, or reports why it cannot change.
type topologyChange struct {
	proposal
	// missing counts, by role, the services for which no host is available.
	missing map[string]int
	// checking reports that a change is waiting for the check of a spare.
	checking bool
}

func (ch *topologyChange) commit(d facts.LayoutDraft, format string, args ...any) {
	ch.waits = nil
	ch.transition(model.Transition{Kind: model.TransitionTopology, Topology: &d.Topology, Reason: fmt.Sprintf(format, args...)})
}

// manageTopology commits the next change of the topology.
func manageTopology(c *facts.Cluster, p *proposal) { *p = nextTopology(c).proposal }

// nextTopology returns the most urgent change that can be made now.
func nextTopology(c *facts.Cluster) topologyChange {
	ch := topologyChange{missing: map[string]int{}}
	if !c.HasRoles() || c.State.Accepted == nil {
		return ch
	}
	unset := slices.IndexFunc(c.Roles, func(role model.RoleTraits) bool {
		return !role.Optional && c.State.Accepted.Document.Database.Roles[role.Name].Count == 0
	})
	switch {
	case unset >= 0:
		ch.wait("topology", "", "the desired state must set database.engine and database.roles.%s.count", c.Roles[unset].Name)
	case c.State.Topology == nil && c.State.Initialised:
		if d, why := adoptedTopology(c); why != "" {
			ch.wait("topology", "", "the database cannot be adopted yet: %s", why)
		} else {
			ch.commit(d, "the existing services were adopted: %s", describePlacements(d.Services))
		}
	case c.State.Topology == nil:
		createTopology(c, &ch)
	default:
		recordCreation(c, &ch.proposal)
		for _, change := range []func(*facts.Cluster, *topologyChange){
			followAddresses, replaceVacant, removeLeaving, advanceStages, scaleRoles,
		} {
			if len(ch.transitions) == 0 {
				change(c, &ch)
			}
		}
	}
	return ch
}

func draft(c *facts.Cluster) facts.LayoutDraft { return facts.NextLayout(*c.State.Topology, c.Spares) }

// createTopology places the services of a new database. It waits for all hosts, because a placement
// is permanent and the last host may be the one that allows the best.
func createTopology(c *facts.Cluster, ch *topologyChange) {
	doc := c.State.Accepted.Document
	spares := checkSpares(c)
	d, missing := facts.InitialLayout(c.Roles, doc.Database.Roles, spares.usable(true))
	ready := 0
	for _, n := range facts.TopologyHosts(c) {
		if c.AwaitsFirstReport(n) {
			ch.wait("unheard", n.ID(), "the database will not be created until node %s has reported "+
				"whether it already has data: %s", n.Name(), n.Down)
			return
		}
		for _, svc := range c.View.Nodes[n.ID()].Status.Services {
			if svc.LastKnown().Initialised || svc.Up() {
				ch.add(wait("foreign-data", n.ID(), "%s has a database that this cluster did not create (service %s)", n.Name(), svc.Slot).
					With(adoptOrDiscard(n.Name())))
				return
			}
		}
		if n.View.Reachable && n.Suffrage != "" && n.Member.Want == model.WantActive {
			ready++
		}
	}
	ch.missing = missing
	switch critical := whyCritical(c, &d.Topology); {
	case ready < doc.Nodes:
		ch.wait("topology", "", "the database will be created when all %d nodes are ready (%d so far)", doc.Nodes, ready)
	case !maps.Equal(roleDefaults(c), c.State.RoleDefaults):
		ch.transition(model.Transition{Kind: model.TransitionRoleDefaults, RoleDefaults: roleDefaults(c)})
	case len(missing) > 0:
		ch.add(spares.explain(describeMissing(missing)).Prefixed("the database cannot be created: ").Wait(""))
		spares.run(c, ch, facts.LayoutDraft{})
	case !critical.Open():
		ch.add(spares.explain(critical).Prefixed("the database will not be created: ").Wait(""))
		spares.run(c, ch, facts.LayoutDraft{})
	case spares.pending(d) != "":
		ch.wait("topology", "", "the database cannot be created yet: %s", spares.pending(d))
		spares.run(c, ch, d)
	case len(c.State.RoleDefaults) > 0 && c.State.Stale(): // the services start with the rollout's goal
		ch.wait("topology", "", "the database will be created once a rollout has the parameters that fit its hosts")
	default:
		ch.commit(d, "the database services were assigned to hosts: %s", describePlacements(d.Services))
	}
}

// whyCritical returns a closed gate if t depends on a single host, unless that is allowed.
func whyCritical(c *facts.Cluster, t *model.Topology) upgrade.Gate {
	host := t.CriticalHost()
	for _, role := range t.Roles {
		if host != "" && role.Arbitrates && !c.State.Accepted.Document.Database.Roles[role.Name].AllowColocation {
			return upgrade.Closed("colocation", "host %s would run the only arbitrator and a member of every node group, "+
				"so its loss would stop the database", host).
				With(remedy.AddNode("add a host without data nodes for the "+role.Name+" role"), allowColocation(role.Name))
		}
	}
	return upgrade.Gate{}
}

// PreviewAdoption returns the topology with which the cluster would adopt the existing database of
// an engine with roles, or nil for other engines. An error wraps model.ErrRefused.
func PreviewAdoption(r model.Report) (*model.Topology, error) {
	c := facts.New(r.State, r.View, r.Time)
	switch {
	case !c.HasRoles():
		return nil, nil
	case c.State.Topology != nil:
		return nil, refusal("the cluster already has a database")
	case c.State.Accepted == nil:
		return nil, refusal("no desired state has been accepted yet")
	}
	d, why := adoptedTopology(c)
	if why != "" {
		return nil, refusal(why)
	}
	return &d.Topology, nil
}

// adoptedTopology returns the topology of an existing database, or why it is not known or does not
// match the desired state.
func adoptedTopology(c *facts.Cluster) (facts.LayoutDraft, string) {
	d := facts.NextLayout(model.Topology{Roles: c.Roles, Created: true, Adopted: true}, nil)
	var configured []int
	for _, s := range c.Unplaced {
		in, name := s.Status.LastKnown(), "service "+s.Slot+" on "+s.Host
		switch {
		case !in.Running && !in.Initialised:
			continue
		case in.Adoption != nil && len(in.Adoption.Wrong) > 0:
			return d, name + ": " + strings.Join(in.Adoption.Wrong, "; ")
		case in.Membership == nil || in.Membership.ID == 0 || s.Traits.Grouped && in.Group == "":
			return d, name + " has not reported its node ID and group" + upgrade.Detail(in.Reason)
		}
		if other, taken := d.ByID(in.Membership.ID); taken {
			return d, fmt.Sprintf("%s and service %s on %s both have node ID %d", name, other.Slot, other.Host, other.ID)
		}
		s.ID, s.Since = in.Membership.ID, d.Generation
		if s.Traits.Grouped {
			s.Group = in.Group
		}
		d.Set(s.Placement)
		configured = append(configured, in.Membership.Configured...)
		if len(in.Membership.Reserved) > 0 {
			d.Reserved = in.Membership.Reserved
		}
	}
	for _, id := range configured {
		if _, found := d.ByID(id); !found {
			return d, fmt.Sprintf("the database node with ID %d is not managed by any agent; "+
				"start an agent on its host", id)
		}
	}
	for _, role := range c.Roles {
		spec := c.State.Accepted.Document.Database.Roles[role.Name]
		if found := len(d.OfRole(role.Name)); found != spec.Count {
			return d, fmt.Sprintf("database.roles.%s.count is %d, but the agents report %s",
				role.Name, spec.Count, facts.Count(found, "such service"))
		}
		if role.Grouped {
			d.Replicas = spec.GroupSize()
		}
	}
	for _, group := range d.Groups() {
		if len(group) != d.Replicas {
			return d, fmt.Sprintf("database.roles.%s.replicas is %d, but node group %s has %s",
				group[0].Role, d.Replicas, group[0].Group, facts.Count(len(group), "member"))
		}
	}
	return d, whyCritical(c, &d.Topology).Reason
}

// recordCreation records that the database has been up, and may have data from now on. A freeze or
// a pause does not hold that up: clients can write meanwhile, and a database that is believed to be
// empty is not protected.
func recordCreation(c *facts.Cluster, p *proposal) {
	anyUp := c.AnyPlaced(func(s facts.Placed) bool {
		return s.Healthy() && (s.Traits.Grouped || s.Status.Current().Writable)
	})
	if anyUp && !c.State.Topology.Created {
		d := draft(c)
		d.Created = true
		p.transition(model.Transition{Kind: model.TransitionTopology, Topology: &d.Topology, Reason: "the database was created"})
	}
}

// followAddresses keeps placements with their services: when a host's configuration changes, and
// when a host has rejoined as a new node with its database intact.
func followAddresses(c *facts.Cluster, ch *topologyChange) {
	for _, p := range c.Placed {
		now := p.Placement
		m, member := c.State.Members[p.Node]
		if p.Observed && p.Status.Tier == p.Role {
			now.Host, now.Zone, now.Address = m.Name, m.Zone, p.Status.Address
		}
		for _, s := range c.Unplaced {
			if (!member || m.Lost) && s.Role == p.Role && s.Address == p.Address && s.Status.LastKnown().Initialised {
				now.Node, now.Slot, now.Host, now.Zone = s.Node, s.Slot, s.Host, s.Zone
			}
		}
		switch d := draft(c); {
		case now.Address != p.Address && (p.KeepsAddress() || p.Traits.Grouped && p.MayServe()):
			ch.add(wait("topology", p.Node, "the address of %s cannot change", p.Name()).
				With(remedy.Repair(p.Host, "set it back to "+p.Address+" in agent.yaml")))
		case now != p.Placement:
			d.Set(now)
			ch.commit(d, "%s node %d is now at %s on %s", p.Role, p.ID, now.Address, now.Host)
			return
		}
	}
}

// replaceVacant gives the node ID of each lost service to a spare.
func replaceVacant(c *facts.Cluster, ch *topologyChange) {
	for _, p := range c.Placed {
		vacant := facts.IsVacant(c, p)
		if p.Stage == model.StageLeaving || !vacant && c.State.Members[p.Node].Want != model.WantLeaving {
			continue
		}
		if vacant && facts.WhyIrreplaceable(c, p) != nil {
			ch.add(facts.WhyIrreplaceable(c, p))
			continue
		}
		spares := checkSpares(c)
		d, gate := withReplacement(c, p)
		if p.Traits.Grouped && (!gate.Open() || !vacant) {
			spares.run(c, ch, d)
		}
		switch {
		case !gate.Open():
			ch.add(gate.Prefixed("%s cannot be replaced yet: ", p.Name()).Wait(p.Node))
			if !p.KeepsAddress() && spares.pending(d) == "" {
				ch.missing[p.Role]++
			}
		case vacant:
			now, _ := d.ByID(p.ID)
			ch.commit(d, "%s was replaced by a service on %s", p.Name(), now.Host)
			return
		}
	}
}

// withReplacement returns the topology in which a spare has taken over from p. If none can, it
// returns a closed gate.
func withReplacement(c *facts.Cluster, p facts.Placed) (d facts.LayoutDraft, gate upgrade.Gate) {
	spares := checkSpares(c)
	d, gate = replaceWith(c, p, spares.usable(false))
	if !gate.Open() && facts.IsVacant(c, p) { // nothing is lost by trying a doubtful spare
		d, gate = replaceWith(c, p, spares.usable(true))
	}
	switch {
	case !gate.Open() && p.Traits.Grouped:
		return draft(c), spares.explain(gate)
	case spares.pending(d) != "":
		return d, upgrade.Closed("topology", "%s", spares.pending(d))
	}
	return d, gate
}

func replaceWith(c *facts.Cluster, p facts.Placed, spares []model.Placement) (d facts.LayoutDraft, gate upgrade.Gate) {
	d = draft(c)
	d.Spares = slices.DeleteFunc(spares, func(s model.Placement) bool {
		return p.KeepsAddress() && s.Address != p.Address
	})
	switch placed := d.Place(p.Placement); {
	case !placed && p.Pinned && !facts.IsVacant(c, p):
		return d, upgrade.Closed("only-service", "it is the only running %s service", p.Role).With(raiseCount(p.Role))
	case !placed && p.KeepsAddress():
		return d, upgrade.Closed("replace", "the replacement service must have the address %s", p.Address).
			With(remedy.BringBack(p.Host), remedy.Other("start a new agent at that address"))
	case !placed:
		return d, describeMissing(map[string]int{p.Role: 1})
	case p.Traits.Grouped && c.State.Topology.CriticalHost() == "":
		// An arbitrator is replaced in any case, because a badly placed one is better than none.
		return d, whyCritical(c, &d.Topology)
	}
	return d, gate
}

func describeMissing(missing map[string]int) upgrade.Gate {
	var parts []string
	for _, role := range slices.Sorted(maps.Keys(missing)) {
		parts = append(parts, facts.Count(missing[role], "more "+role+" service"))
	}
	return upgrade.Closed("missing-service", "the cluster needs %s", strings.Join(parts, " and ")).
		With(remedy.AddNode("add a host whose agent.yaml lists the role under services (members of " +
			"a node group need separate hosts and empty data directories)"))
}

func describePlacements(all []model.Placement) string {
	var parts []string
	for _, p := range all {
		parts = append(parts, facts.Placed{Placement: p}.Name())
	}
	return strings.Join(parts, ", ")
}
