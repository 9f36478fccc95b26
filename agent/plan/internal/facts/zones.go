package facts

import (
	"ferryman/agent/plan/internal/layout"
	"ferryman/model"
)

// SyncsAcrossZones reports whether database.syncAcrossZones is in effect under the given primary.
// It is not if the other zones have too few members, because every commit would block.
func (c *Cluster) SyncsAcrossZones(primary model.NodeID) bool {
	s, remote := &c.State, 0
	if s.Accepted == nil || !s.Accepted.Document.Database.SyncAcrossZones {
		return false
	}
	for id, m := range s.Members {
		serves := len(m.Services) > 0 && !m.Witness && m.Want != model.WantLeaving
		if serves && s.Settings(id).Synchronous() && c.inOtherZone(id, primary) {
			remote++
		}
	}
	return remote >= s.Accepted.Document.Database.Confirms()
}

func (c *Cluster) inOtherZone(a, b model.NodeID) bool {
	zoneA, zoneB := c.State.Members[a].Zone, c.State.Members[b].Zone
	return zoneA != "" && zoneB != "" && zoneA != zoneB
}

// settingsUnder returns the settings that apply to a member under the given primary.
func (c *Cluster) settingsUnder(primary, id model.NodeID) model.NodeSettings {
	settings := c.State.Settings(id)
	if id != primary && c.SyncsAcrossZones(primary) && !c.inOtherZone(id, primary) {
		settings.NeverSynchronous = true
	}
	return settings
}

// syncReplicasAfter counts the replicas in v, not including the current primary, that would confirm
// the commits of to.
func (c *Cluster) syncReplicasAfter(to model.NodeID, v model.View) (count int) {
	if !c.State.Accepted.Document.Database.SyncAcrossZones {
		count, _ = model.Report{State: c.State, View: v}.SyncReplicas(c.PrimaryService(), to)
		return count
	}
	for id, n := range v.Nodes { // the primary's report describes another set of replicas
		svc, _ := n.Status.Service(c.State.Primary.Slot)
		if id != to && n.Reachable && svc.Instance.Streaming && !n.Stalled() && c.settingsUnder(to, id).Synchronous() {
			count++
		}
	}
	return count
}

// whyZonesBlockCommits returns why too few replicas in other zones would confirm the commits of to,
// even with the current primary as one of them, or "".
func (c *Cluster) whyZonesBlockCommits(to model.NodeID) string {
	if !c.SyncsAcrossZones(to) || !c.PrimaryService().Instance.Writable {
		return ""
	}
	left := c.syncReplicasAfter(to, c.View) + layout.Number(c.settingsUnder(to, c.State.Primary.Node).Synchronous())
	if left >= c.State.Accepted.Document.Database.Guarantees() {
		return ""
	}
	return "commits would block after a switchover to " + c.Name(to) + ", because too few replicas outside " +
		"its zone are streaming (database.syncAcrossZones); bring them back"
}
