package effect

import (
	"cmp"
	"fmt"
	"slices"

	"ferryman/model"
)

func (c *cluster) compareFailover() {
	const mode, ttl = "database.failover.mode", "database.failover.leaseTTL"
	s, primary := c.State, c.View.Nodes[c.State.Primary.Node]
	lease, held, wanted := s.Primary.Lease, primary.Status.Lease, c.doc.WithDefaults().Database.Failover.LeaseTTL
	switch automatic := s.FailoverMode() == model.FailoverAutomatic; {
	case s.Primary.Epoch == 0 || s.Switchover != nil && !c.isChanged(mode) || s.Failover != nil || s.Shutdown != nil:
	case !automatic && lease != nil:
		c.add(mode, s.Primary.Node, settling, "the primary still has a lease, so failover is automatic", "")
	case !automatic:
	case c.View.Voters() < 3:
		patience := stuck
		if len(s.Members) >= 3 {
			patience = settling
		} else if slices.ContainsFunc(c.gaps, func(g Gap) bool { return g.Key == "nodes" && !g.Stuck }) {
			patience = working
		}
		c.add(mode, "", patience, fmt.Sprintf("automatic failover needs 3 Raft voters, and there are %d", c.View.Voters()),
			"add a node or a witness")
	case !lease.IsEnforced():
		c.add(mode, s.Primary.Node, settling, cmp.Or(c.wait("lease"), "the primary's lease is not enforced"), "")
	case s.Members[s.Primary.Node].Want == model.WantMaintenance || s.Rollout.Open(): // these extend the lease
	case lease.Length != wanted || held != nil && held.Length != wanted:
		c.addExplained(ttl, s.Primary.Node, settling+wanted.Std(), "the primary's lease has another length")
	}
}

func (c *cluster) compareDurability() {
	const key = "database.durability"
	s, id, svc := c.State, c.State.Primary.Node, c.primary()
	related := []string{"database.syncReplicas", "database.syncAcrossZones", "nodeSettings"}
	db, in, node := c.doc.Database, svc.LastKnown(), c.View.Nodes[id]
	if db.Durability == "" && !model.KeysOverlap(s.Accepted.Changed, key, "nodeSettings") {
		return // the default promises no number of replicas
	}
	add := func(cause, remedy string) { c.add(key, id, settling, cause, remedy, related...) }
	db.Durability = s.Durability()
	candidates, catchingUp := c.countCandidates()
	least := max(db.Guarantees(), min(db.Confirms(), candidates))
	switch {
	case db.Durability == "" || s.Primary.Epoch == 0 || s.Shutdown != nil:
	case len(svc.Traits.Ops) > 0 && !svc.Traits.Can(model.OpSync):
		if db.Confirms() > 0 {
			c.add(key, "", stuck, "the engine has no synchronous replication", "run `ferryman desired set --unset "+key+"`", related...)
		}
	case !node.Reachable || !in.Running || !in.Writable || in.Unobservable != "":
		// A database that is known to be down gets the setting with its promotion.
		outdated := !node.Reachable && c.isChanged(append(related, key)...) &&
			(node.Contact.Before(s.Accepted.At) || in.SyncReplicas > db.Confirms())
		if outdated || s.Primary.SyncReplicas < db.Guarantees() {
			add("the primary is down, or does not report its synchronous replicas", "")
		}
	case slices.ContainsFunc(s.Steps, func(st model.Step) bool { return st.Op == model.OpSync && st.Open() }):
		add("the synchronous replicas are being changed", "")
	case in.SyncReplicas < least || in.SyncReplicas > db.Confirms():
		c.addExplained(key, id, settling, fmt.Sprintf("commits wait for %d replicas instead of %d", in.SyncReplicas, db.Confirms()), related...)
	case s.Primary.SyncReplicas < least && catchingUp >= least:
		c.add(key, id, working, "the synchronous replicas are catching up", "", related...)
	case s.Primary.SyncReplicas < least:
		add("too few synchronous replicas are connected, so commits are blocked", "repair a replica, add a node, or lower "+key)
	case in.SyncReplicas > 0:
		c.compareSyncSet(in.SyncOf)
	}
}

// compareSyncSet checks that the primary counts no replica that the desired state excludes.
func (c *cluster) compareSyncSet(addresses []string) {
	for _, m := range c.databases {
		switch {
		case m.ID == c.State.Primary.Node:
		case !slices.ContainsFunc(m.Services, func(svc model.Service) bool { return slices.Contains(addresses, svc.Address) }):
		case !c.State.Settings(m.ID).Synchronous():
			c.add("nodeSettings", m.ID, settling, "the node is still a synchronous replica", "")
		case c.isInExcludedZone(m):
			c.add("database.syncAcrossZones", m.ID, settling, "the node confirms commits, but is not known to be outside the primary's zone",
				"set node.zone on every node, or add a node in another zone")
		}
	}
}

func (c *cluster) isInExcludedZone(m model.Member) bool {
	home := c.State.Members[c.State.Primary.Node].Zone
	return c.doc.Database.SyncAcrossZones && (m.Zone == "" || home == "" || m.Zone == home)
}

// countCandidates returns how many replicas could be synchronous now, and how many are connected
// to the primary or being cloned.
func (c *cluster) countCandidates() (streaming, present int) {
	for _, m := range c.databases {
		node := c.View.Nodes[m.ID]
		svc, _ := node.Status.Service(c.State.Primary.Slot)
		connected := slices.Contains(c.primary().LastKnown().Replicas, svc.Address)
		if m.ID == c.State.Primary.Node || !node.Reachable || !c.State.Settings(m.ID).Synchronous() {
			continue
		}
		if connected && svc.LastKnown().Streaming && !c.isInExcludedZone(m) {
			streaming++
		}
		if connected && !node.Stalled() || hasWork(node) {
			present++
		}
	}
	return streaming, present
}

func (c *cluster) compareStandby() {
	switch s := c.State; {
	case s.WantsDemotion():
		c.add("standby.demote", "", working, cmp.Or(c.wait("standby-demotion"), "the cluster still has a primary"), "")
	case s.Standby == nil || s.StandbyPolicy() == nil:
	case s.CancelledPromotion() != "":
		c.add("standby.promote", "", stuck, s.CancelledPromotion(), "")
	case s.PendingPromotion() != nil:
		c.add("standby.promote", "", working, cmp.Or(c.wait("standby-promotion"), "the cluster has no primary yet"), "")
	}
}
