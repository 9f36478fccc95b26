package disruption

import (
	"maps"
	"slices"
	"strings"
	"time"

	"ferryman/agent/plan/assess"
	"ferryman/agent/plan/internal/facts"
	"ferryman/model"
	"ferryman/model/remedy"
	"ferryman/upgrade"
)

// An archive backlog this old or this long is expected to delay the restart of an old primary.
const (
	archiveStallAfter  = time.Minute
	longArchiveBacklog = 10 // files
)

// switchoverHarms returns the harms of making to the primary. There are none if the primary accepts
// no writes, or rejects them, because any successor is then an improvement.
func switchoverHarms(c *facts.Cluster, a Action, to upgrade.Node) (all harms) {
	primary := c.PrimaryService()
	if in := primary.LastKnown(); !in.Writable || in.Refuses != "" {
		return nil
	}
	all.add("", checkReconfigurable(c, c.State.Primary.Node))
	all.add(model.CostBlockedCommits, checkSuccessorCommits(c, a, to))
	all.add(model.CostUnreachablePrimary, checkConnections(c, to))
	all.add(model.CostUnreachablePrimary, checkDNS(c, a, to))
	// These must not prolong an outage, so they count then only if another candidate is better.
	addIfAvoidable := func(cost model.CostKind, check func(upgrade.Node) upgrade.Gate) {
		if !isPrimaryGoingDown(c) || slices.ContainsFunc(c.Serving, func(n upgrade.Node) bool {
			return !n.Primary && n.Down == "" && n.Settings.Promotable() && c.ServiceOn(n).Current().Streaming && check(n).Open()
		}) {
			all.add(cost, check(to))
		}
	}
	addIfAvoidable(model.CostLogicalSlots, func(n upgrade.Node) upgrade.Gate { return checkSlotCopies(c, n) })
	addIfAvoidable(model.CostDifferentPrimary, func(n upgrade.Node) upgrade.Gate { return checkLacks(c, n, primary) })
	if upgrade.RestartsInPlace(c.Policy, primary) {
		anyway := model.Request{Kind: model.RequestSwitchover, Node: to.Name(), Consent: model.ConsentTo(model.CostUnreplicatedData)}
		all.add(model.CostUnreplicatedData, upgrade.Closed("switchover-candidate", "a switchover would lose %s",
			strings.Join(primary.LastKnown().Unreplicated, ", ")).With(remedy.Send(anyway).To("accept that")))
	}
	return all
}

// isPrimaryGoingDown reports whether the primary's host may stop whether or not it is replaced.
func isPrimaryGoingDown(c *facts.Cluster) bool {
	old := c.State.Members[c.State.Primary.Node]
	return old.Want == model.WantLeaving && old.LeaveOnTerminate ||
		old.Want == model.WantMaintenance && !c.View.Nodes[old.ID].Status.DatabasesStay
}

// checkSlotCopies returns whether to has the primary's protected slots, and no others.
func checkSlotCopies(c *facts.Cluster, to upgrade.Node) upgrade.Gate {
	primary, replica := c.PrimaryService().LastKnown(), c.ServiceOn(to).LastKnown()
	if primary.Slots == nil && c.State.Slots != nil { // it has just been promoted, or its agent restarted
		primary.Slots = &c.State.Slots.Slots
	}
	if names := upgrade.AwaitedSlots(primary, replica); len(names) > 0 {
		return upgrade.Closed("switchover-candidate", "%s has no usable copy of logical replication slot %s yet",
			to.Name(), strings.Join(names, ", "))
	}
	if names := upgrade.OrphanedSlots(primary, replica); len(names) > 0 {
		return upgrade.Closed("switchover-candidate", "%s has yet to drop its copy of logical replication slot %s, which the "+
			"primary no longer has", to.Name(), strings.Join(names, ", "))
	}
	return upgrade.Gate{}
}

// checkReconfigurable returns whether a node could begin to replicate from a new primary.
func checkReconfigurable(c *facts.Cluster, id model.NodeID) upgrade.Gate {
	svc, _ := c.View.Nodes[id].Status.Service(c.State.Primary.Slot)
	if why := facts.StandingBlockers(svc.Current()); len(why) > 0 && svc.Current().Healthy && c.PrimaryService().LastKnown().Healthy {
		return upgrade.Closed("blocked", "on %s, %s", c.Name(id), why[0])
	}
	return upgrade.Gate{}
}

// checkSuccessorCommits returns whether enough replicas would confirm the commits of to. The old
// primary becomes one, unless it is leaving, or is shut down and cannot start again soon.
func checkSuccessorCommits(c *facts.Cluster, a Action, to upgrade.Node) upgrade.Gate {
	if c.State.Accepted == nil {
		return upgrade.Gate{}
	}
	need, primary, old := c.State.Accepted.Document.Database.Guarantees(), c.PrimaryService(), c.State.Primary.Node
	if c.State.Members[old].Want == model.WantMaintenance { // it will not return to satisfy a server's own setting
		need = facts.RequiredReplicas(c)
	}
	if need == 0 {
		return upgrade.Gate{}
	}
	left, backlog := syncReplicasAfter(c, to.ID(), c.View), archiveProblem(c, primary.LastKnown())
	leaves := (a.Kind == Leave || c.State.Members[old].Want == model.WantLeaving) && !isPrimaryGoingDown(c)
	staying := facts.Tally(c.Serving, func(n upgrade.Node) bool {
		return !n.Primary && n.ID() != to.ID() && c.SettingsUnder(to.ID(), n.ID()).Synchronous()
	})
	switch {
	case leaves && left < need && staying >= need: // if fewer stay, that was the cost of the request
		return upgrade.Closed("switchover-candidate", "commits would block once %s has left (other synchronous replicas: %d, "+
			"required: %d)", c.PrimaryName(), left, need).With(remedy.MoreReplicas())
	case c.SyncsAcrossZones(to.ID()) && left+facts.NumberPlacements(c.SettingsUnder(to.ID(), old).Synchronous()) < need:
		return upgrade.Closed("switchover-candidate", "commits would block after a switchover to %s, because too few replicas "+
			"outside its zone are streaming (database.syncAcrossZones)", to.Name()).
			With(remedy.Manual(model.ActionBringBack, "", "bring them back"))
	case !primary.Traits.FenceStops:
	case backlog != "" && left < need:
		return upgrade.Closed("switchover-candidate", "commits would block after a switchover: WAL archiving on %s %s (files "+
			"pending: %d), and %[1]s cannot rejoin as a replica until they are archived (other synchronous replicas: %[4]d, "+
			"required: %d)", c.PrimaryName(), backlog, primary.LastKnown().Detail.Archive.Waiting, left, need).
			With(remedy.Repair(c.PrimaryName(), "fix archiving"), remedy.AddNode("add a replica"),
				remedy.Publish("database.durability", "lower database.durability"))
	case c.State.Members[old].Want == model.WantMaintenance && syncReplicasAfter(c, to.ID(), withoutMaintenance(c)) < need:
		return upgrade.Closed("switchover-candidate", "commits would block without %s as a synchronous replica", c.PrimaryName()).
			With(remedy.MoreReplicas())
	}
	return upgrade.Gate{}
}

// withoutMaintenance returns the view without the nodes whose agents are stopping. No agent would
// start their databases, or have them follow a new primary.
func withoutMaintenance(c *facts.Cluster) model.View {
	v := c.View
	v.Nodes = maps.Clone(v.Nodes)
	maps.DeleteFunc(v.Nodes, func(id model.NodeID, _ model.NodeView) bool {
		return c.State.Members[id].Want == model.WantMaintenance
	})
	return v
}

// syncReplicasAfter counts the replicas in v, not including the current primary, that would confirm
// the commits of to.
func syncReplicasAfter(c *facts.Cluster, to model.NodeID, v model.View) (count int) {
	if !c.State.Accepted.Document.Database.SyncAcrossZones {
		count, _ = assess.SyncReplicas(model.Report{State: c.State, View: v}, c.PrimaryService(), to)
		return count
	}
	for id, n := range v.Nodes { // the primary's report describes another set of replicas
		svc, _ := n.Status.Service(c.State.Primary.Slot)
		if id != to && svc.Current().Streaming && !n.Stalled() && c.SettingsUnder(to, id).Synchronous() {
			count++
		}
	}
	return count
}

// archiveProblem returns why the primary's archive backlog will not be cleared promptly, or "".
func archiveProblem(c *facts.Cluster, in model.Instance) string {
	if in.Detail == nil || in.Detail.Archive == nil {
		return ""
	}
	switch a := in.Detail.Archive; {
	case a.Waiting > 0 && !a.Failed.IsZero():
		return "is failing"
	case a.Waiting > 1 && c.Now.Sub(facts.Later(a.Last, c.State.Primary.Since)) >= archiveStallAfter:
		return "is stalled" // a single file may just have been completed on an idle database
	case a.Waiting >= longArchiveBacklog:
		return "is behind"
	}
	return ""
}

// checkConnections returns whether the nodes that serve now could replicate from to. If the
// primary's host is going down anyway, the loss of some replicas is the smaller harm.
func checkConnections(c *facts.Cluster, to upgrade.Node) upgrade.Gate {
	if c.Now.Sub(to.View.HealthySince) < facts.ReportGrace && c.State.Switchover == nil {
		return upgrade.Gate{} // a failure may be from before its start; the fence gets fresh results
	}
	var failure upgrade.Gate
	connected, address := 0, c.ServiceOn(to).Address
	for _, n := range futureReplicas(c, to.ID()) {
		if why := c.ServiceOn(n).PeerError(address); why != "" {
			failure = upgrade.Closed("switchover-candidate", "%s cannot connect to the database on %s (%s), and so "+
				"could not replicate from it", n.Name(), to.Name(), why).
				With(remedy.Repair(to.Name(), "check the firewall and the listen address of "+to.Name()))
		} else if n.Member.Want == model.WantActive {
			connected++
		}
	}
	old := c.State.Members[c.State.Primary.Node]
	goingDown := old.Want == model.WantMaintenance || old.Want == model.WantLeaving && old.LeaveOnTerminate
	if goingDown && connected >= max(1, c.State.Primary.SyncReplicas) {
		return upgrade.Gate{}
	}
	return failure
}

// futureReplicas returns the nodes that have the primary's writes now, and would have to replicate
// from to. That includes the primary.
func futureReplicas(c *facts.Cluster, to model.NodeID) []upgrade.Node {
	return facts.Filter(c.Serving, func(n *upgrade.Node) bool {
		return n.ID() != to && (n.Primary || c.ServiceOn(*n).Current().Streaming)
	})
}

// checkFenceIsDue returns whether the other nodes are ready to follow the switchover's candidate.
// Each must have tried to connect to it since the switchover began, if it is able to report that.
func checkFenceIsDue(c *facts.Cluster) upgrade.Gate {
	sw, in := c.State.Switchover, c.PrimaryService().LastKnown()
	if sw == nil || !in.Writable || in.Refuses != "" {
		return upgrade.Gate{}
	}
	for _, n := range c.Serving {
		if gate := checkReconfigurable(c, n.ID()); !gate.Open() && n.ID() != sw.To {
			return gate
		}
	}
	for _, n := range futureReplicas(c, sw.To) {
		if check := c.ServiceOn(n).Peers; check != nil && !check.Switchover.Equal(sw.Began) && c.Elapsed(sw.Began) < facts.ReportGrace {
			return upgrade.Closed("switchover-candidate", "%s is checking that it can connect to the database on %s",
				n.Name(), c.Name(sw.To))
		}
	}
	return checkDNSIsReady(c, sw.To)
}
