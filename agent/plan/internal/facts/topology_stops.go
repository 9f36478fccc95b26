package facts

import (
	"ferryman/model"
	"ferryman/upgrade"
)

// IsStalledClient reports whether p serves clients and has only just failed a health check, as it
// does while the database handles the failure of another service.
func (c *Cluster) IsStalledClient(p Placed) bool {
	down := c.View.Nodes[p.Node].DownSince
	return p.Traits.Clients && p.Observed && p.Status.Up() && !p.MayServe() &&
		!down.IsZero() && c.Now.Sub(down) < StallAfter
}

// RestartAdmits reports whether o is a replacement that cannot come up before p has been restarted:
// p distributes the configuration, or serves clients and must learn the address of o's data.
func (c *Cluster) RestartAdmits(p, o Placed) bool {
	if p.Needs(c.State.Topology) != model.NeedsRestart || !o.Observed || o.Healthy() || o.Since == 1 {
		return false
	}
	empty := !o.Status.Instance.Initialised
	uninstalled := o.Status.Selected.Version == "" && p.Status.Selected.Version != ""
	if o.Role == p.Role && o.IsStopped() && (uninstalled || len(o.Status.Instance.Blockers) > 0) {
		return false // p would not work again until o has started
	}
	return p.Tier == 0 && (empty || o.Role == p.Role) || p.Traits.Clients && o.Traits.Grouped && empty && o.IsStopped()
}

// InWave reports whether p's update is taking it down as planned, and whether it has stopped. A
// wave has at most one member of each group. They all stop before any starts, because a starting
// member exits when another one stops. A member that fails or refuses to stop has left the wave.
func (c *Cluster) InWave(p Placed) (member, stopped bool) {
	update, open := c.Updates()[p.Node]
	last := func(op model.Op) *model.Step {
		return c.Steps.Attempts(p.Node, p.Slot, op, update.FirstStep).Last()
	}
	if !open || update.Service != p.Slot || !p.Traits.Grouped || !p.Observed ||
		c.State.Format < model.FormatOperations || last(model.OpStart) != nil {
		return false, false
	}
	if stop := last(model.OpStop); stop != nil {
		return stop.Open() || stop.Outcome.Done(), stop.Outcome.Done()
	}
	return p.Healthy(), false
}

// CheckClone returns whether the unusable files of a stopped service may be moved aside, so that it
// copies its data from its group.
func (c *Cluster) CheckClone(node model.NodeID, slot string) upgrade.Gate {
	p, _ := c.PlacedAt(node, slot)
	if c.MayHaveOnlyCopy(p) {
		return upgrade.Closed("group", "the files of %s are unusable, but no other member of node group %s is up "+
			"to copy the data from; start one, or restore a backup", p.Name(), p.Group)
	}
	return upgrade.Gate{}
}
