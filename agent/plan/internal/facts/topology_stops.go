package facts

import (
	"fmt"
	"slices"

	"ferryman"
	"ferryman/upgrade"
)

func closed(code, format string, args ...any) upgrade.Gate {
	return upgrade.Gate{Code: code, Reason: fmt.Sprintf(format, args...)}
}

// CheckStop returns whether a service of an engine with roles may be drained or stopped. It is the
// disruption budget of such an engine: one service at a time, and only while all others are
// healthy. A service that cannot be observed is neither healthy nor down.
func (c *Cluster) CheckStop(node ferryman.NodeID, slot string) upgrade.Gate {
	p, placed := c.PlacedAt(node, slot)
	if !placed { // it may still hold the node ID that it had
		if !c.DatabaseUp() {
			return closed("group", "a node group has no healthy member")
		}
		return upgrade.Gate{}
	}
	starting, anyStarting := c.FirstPlaced(func(o Placed) bool { return o.Traits.Grouped && c.isRecovering(o) })
	switch {
	case p.IsStopped():
		return upgrade.Gate{}
	case anyStarting && (p.Traits.Grouped || p.Traits.Arbitrates):
		return closed("budget", "%s", starting.Problem())
	case c.IsStalledClient(p) && c.DatabaseUp() && c.AnyPlaced(func(o Placed) bool {
		return o.ID != p.ID && o.Role == p.Role && o.Runs() && !o.Healthy()
	}):
		return closed("budget", "%s is not stopped, because it may still recover and no other service "+
			"of its role could take its clients", p.Name())
	case !p.MayServe() || c.DatabaseDown():
		return upgrade.Gate{}
	case c.HoldsData(p) && !c.AnyPlaced(func(o Placed) bool { return o.ID != p.ID && o.Group == p.Group && o.Runs() }):
		return closed("group", "%s has the only copy of the data of node group %s", p.Name(), p.Group)
	case c.Steps.IsRunning(ferryman.OpAddGroup) || c.Steps.IsRunning(ferryman.OpRedistribute):
		return closed("budget", "a new node group is being added, and no service may be stopped until that has finished")
	}
	for _, o := range c.Placed {
		update := c.Updates()[o.Node]
		switch {
		case o.ID == p.ID || !o.Runs() || c.restartAdmits(p, o):
		case !o.Healthy() && p.Group != "" && o.Group == p.Group:
			return closed("group", "%s, and has the only other copy of the data of node group %s", o.Problem(), p.Group)
		case !o.Healthy() && (c.outranks(p, o) || o.Role != p.Role && c.isAbandonedClient(o)):
		case !o.Healthy():
			return closed("budget", "%s", o.Problem())
		case c.State.Members[o.Node].Want == ferryman.WantMaintenance:
			return closed("maintenance", "%s is in maintenance, and its host may be about to restart", o.Host)
		case update.Part == ferryman.PartDatabase && update.Service == o.Slot:
			return closed("budget", "%s is being updated", o.Name())
		}
	}
	if !p.Healthy() {
		return upgrade.Gate{}
	}
	if why := c.WhyNoRoomForRestart(node, slot); why != "" {
		return closed("group", "%s", why)
	}
	for _, n := range c.Serving {
		if n.Down == "" && !n.View.HealthySince.IsZero() && !n.HealthyFor(ferryman.PartDatabase, c.Policy.MinHealthy, c.Now) {
			return closed("min-healthy", "%s has not yet been healthy for the required %s "+
				"(rollout.minHealthy)", n.Name(), c.Policy.MinHealthy)
		}
	}
	return upgrade.Gate{}
}

// WhyNoRoomForRestart returns "" unless the service is a member of a group, and another has too
// little disk space to survive its restart, which makes all of them write a checkpoint.
func (c *Cluster) WhyNoRoomForRestart(node ferryman.NodeID, slot string) string {
	p, _ := c.PlacedAt(node, slot)
	for _, o := range c.Placed {
		if why := o.whyNoRoom(); why != "" && p.Traits.Grouped && o.Traits.Grouped && o.ID != p.ID && o.Runs() {
			return why
		}
	}
	return ""
}

func (p Placed) whyNoRoom() string {
	d := p.Status.Instance.Detail
	if d == nil || d.Disk == nil || d.Disk.Size == 0 {
		return ""
	}
	need := ferryman.Bytes(64 << 20)
	if d.Node != nil {
		need = max(need, d.Node.MemoryUsed/2) // a checkpoint replaces its files one fragment at a time
	}
	if d.Disk.Free >= need {
		return ""
	}
	return fmt.Sprintf("%s needs %s of free space in %s for the checkpoint that another node's restart causes",
		p.Name(), need.Human(), d.Disk.Path)
}

// IsStalledClient reports whether p serves clients and has only just failed a health check, as it
// does while the database handles the failure of another service.
func (c *Cluster) IsStalledClient(p Placed) bool {
	down := c.View.Nodes[p.Node].DownSince
	return p.Traits.Clients && p.Observed && p.Status.Up() && !p.MayServe() &&
		!down.IsZero() && c.Now.Sub(down) < StallAfter
}

// isRecovering reports whether p is starting and makes progress, however long that takes.
func (c *Cluster) isRecovering(p Placed) bool {
	in := p.Status.Instance
	return p.Observed && p.Status.Up() && !in.Healthy && in.Work != nil &&
		c.Now.Sub(c.View.Nodes[p.Node].Moved) < StallAfter
}

// restartAdmits reports whether o is a replacement that cannot come up before p has been restarted:
// p distributes the configuration, or serves clients and must learn the address of o's data.
func (c *Cluster) restartAdmits(p, o Placed) bool {
	if p.Needs(c.State.Topology) != ferryman.NeedsRestart || !o.Observed || o.Healthy() || o.Since == 1 {
		return false
	}
	empty := !o.Status.Instance.Initialised
	uninstalled := o.Status.Selected.Version == "" && p.Status.Selected.Version != ""
	if o.Role == p.Role && o.IsStopped() && (uninstalled || len(o.Status.Instance.Blockers) > 0) {
		return false // p would not work again until o has started
	}
	return p.Tier == 0 && (empty || o.Role == p.Role) || p.Traits.Clients && o.Traits.Grouped && empty && o.IsStopped()
}

// IsNeededByClients reports whether a drained service must not be stopped now, and no other service
// takes its clients meanwhile.
func (c *Cluster) IsNeededByClients(node ferryman.NodeID, slot string) bool {
	p, _ := c.PlacedAt(node, slot)
	in := p.Status.Instance
	return p.Healthy() && in.Drained && (len(in.Blockers) > 0 || !c.CheckStop(node, slot).Open()) &&
		!c.AnyPlaced(func(o Placed) bool { return o.ID != p.ID && o.Role == p.Role && o.Healthy() })
}

// Awaiting returns the replacements that are waiting for the restart of p.
func (c *Cluster) Awaiting(p Placed) []Placed {
	return slices.DeleteFunc(slices.Clone(c.Placed), func(o Placed) bool {
		return o.ID == p.ID || !o.Runs() || !c.restartAdmits(p, o)
	})
}

// outranks reports whether p may be stopped although o is not healthy, because p is not healthy
// either and may be the cause: o only serves clients, or cannot be observed since the update of p
// that is being rolled back.
func (c *Cluster) outranks(p, o Placed) bool {
	if p.Healthy() || !o.Observed || o.Tier <= p.Tier {
		return false
	}
	rollsBack := c.Updates()[p.Node].Service == p.Slot && c.Rollout(ferryman.PartDatabase).Status == ferryman.PartReverting
	return !o.Traits.Grouped && !o.MayServe() || rollsBack && p.Tier == 0 && o.Status.Instance.Unobservable != ""
}

// isAbandonedClient reports whether p should serve clients but does not, and its host is leaving.
// No rollout repairs such a service, so it may never be healthy again.
func (c *Cluster) isAbandonedClient(p Placed) bool {
	return p.Traits.Clients && !p.Traits.Grouped && !p.MayServe() &&
		c.State.Members[p.Node].Want == ferryman.WantLeaving
}

// CheckClone returns whether the unusable files of a stopped service may be moved aside, so that it
// copies its data from its group.
func (c *Cluster) CheckClone(node ferryman.NodeID, slot string) upgrade.Gate {
	p, _ := c.PlacedAt(node, slot)
	if c.State.Topology.Created && c.HoldsData(p) && !c.HasHealthyPeer(p) {
		return closed("group", "the files of %s are unusable, but no other member of node group %s is up to "+
			"copy the data from; start one, or restore a backup", p.Name(), p.Group)
	}
	return upgrade.Gate{}
}
