package disruption

import (
	"slices"

	"ferryman/agent/plan/internal/facts"
	"ferryman/model"
	"ferryman/model/remedy"
	"ferryman/upgrade"
)

// Harm is something that the cluster has now and would lack after an action.
type Harm struct {
	upgrade.Gate
	// Cost is the name by which an operator can accept the harm, or empty if none can.
	Cost model.CostKind
}

// harms collects the closed gates among those that it is given.
type harms []Harm

func (h *harms) add(cost model.CostKind, gate upgrade.Gate) {
	if !gate.Open() {
		*h = append(*h, Harm{gate, cost})
	}
}

// harmsOf returns the harms that a would add to the cluster as it is, except for those that its
// purpose or consent covers. Unlike the limits, they do not depend on other admitted actions.
func harmsOf(c *facts.Cluster, a Action) []Harm {
	var all harms
	switch n, _ := c.Node(a.Node); {
	case a.Force, a.Kind == Regroup, a.Kind == Claim:
	case a.Kind == Destroy:
		for _, host := range a.Hosts {
			all.add("", checkDestruction(c, host))
		}
	case a.Kind == Replace:
		all.add("", checkReplacement(c, a))
	case a.Kind == Fence && a.Node == "": // the primary must start again, as a standby
		if svc := c.PrimaryService(); svc.Traits.FenceStops {
			a.Kind = Shutdown
			n, _ = c.Node(c.State.Primary.Node)
			all.add("", checkBlockers(a, n, svc))
			all.add("", CanRestart(c, a, n, svc))
		}
	case a.Node == "":
	case a.Kind == Leave:
		all = leaveHarms(c, n)
	case a.Kind == Switchover, a.Kind == Fence:
		all = switchoverHarms(c, a, n)
	case !c.State.AwaitsReclone(a.Node):
		n = c.Unit(n, a.Slot)
		for _, svc := range c.View.Nodes[a.Node].Status.Services { // includes those that are to go
			if svc.Slot != a.Slot && (a.Slot != "" || svc.Spare) {
				continue
			}
			all.add("", checkBlockers(a, n, svc))
			all.add("", CanRestart(c, a, n, svc))
			all.add(model.CostUnsavedSettings, checkVolatile(a, n, svc))
			all.add(model.CostUnreplicatedData, checkUnreplicated(c, a, svc))
		}
		all.add("", checkCopies(c, a, n))
		all.add("", checkClone(c, a))
	}
	return slices.DeleteFunc(all, func(h Harm) bool { return h.Cost != "" && a.Consent.Covers(h.Cost) })
}

// concerns reports whether a is refused for what would keep svc from starting again. A server that
// is down already loses nothing, but an update or a restart of it would be in vain.
func (a Action) concerns(svc model.ServiceStatus) bool {
	return svc.Current().Running || a.Purpose != Repair && a.Kind != Host && a.Kind != Shutdown
}

// checkBlockers returns whether the engine allows its server to be stopped. In a shutdown nothing
// depends on the server, so only what would prevent its next start counts.
func checkBlockers(a Action, n upgrade.Node, svc model.ServiceStatus) upgrade.Gate {
	blockers := svc.LastKnown().Blockers
	if a.Kind == Shutdown {
		blockers = facts.StandingBlockers(svc.LastKnown())
	}
	keepsRunning := a.Kind == Change || a.Kind == Wipe && (len(svc.Traits.Roles) == 0 || !svc.Up())
	mayOnlyBeSlow := svc.Up() && !svc.Stale // its agent keeps the blockers for a while after a timeout
	if len(blockers) == 0 || keepsRunning || !a.concerns(svc) && !mayOnlyBeSlow {
		return upgrade.Gate{}
	}
	return upgrade.Closed("blocked", "%s must not be stopped now: %s", n.Name(), blockers[0]).
		With(remedy.Repair(n.Name(), "fix that if it lasts"))
}

// CanRestart returns whether the server would come up again. A package may provide a missing
// systemd unit, and a wipe replaces damaged data.
func CanRestart(c *facts.Cluster, a Action, n upgrade.Node, svc model.ServiceStatus) upgrade.Gate {
	var why string
	switch in := svc.LastKnown(); {
	case !a.concerns(svc), a.Kind == Remove, a.Kind == Wipe && a.Purpose == Repair:
	case svc.Unit.Missing != "" && (svc.Unit.Active || in.Running || a.Release.Package == nil):
		why = svc.Unit.Missing // which also makes a running server look foreign
	case svc.Unit.Other != "":
		return upgrade.Closed("other-process", "Ferryman does not control the database process on %s%s",
			n.Name(), upgrade.Detail(svc.Unit.Unfit))
	case in.Damaged != "" && a.Kind != Wipe:
		why = in.Damaged
	case svc.Unit.Active && c.State.Primary.Lease != nil:
		why = svc.Unit.Unfit
	}
	if why == "" {
		return upgrade.Gate{}
	}
	return upgrade.Closed("preflight", "the database on %s could not be started again: %s", n.Name(), why)
}

// checkVolatile returns whether a restart keeps everything that the server has. The repair of an
// unavailable node is worth more than that.
func checkVolatile(a Action, n upgrade.Node, svc model.ServiceStatus) upgrade.Gate {
	lost := svc.Current().Volatile
	if len(lost) == 0 || a.Kind != Stop && a.Kind != Host && a.Kind != Shutdown || n.Down != "" && a.Purpose != Request {
		return upgrade.Gate{}
	}
	return upgrade.Closed("blocked", "on %s, %s", n.Name(), lost[0])
}

// checkCopies returns whether every write is still on a running node without n.
func checkCopies(c *facts.Cluster, a Action, n upgrade.Node) upgrade.Gate {
	fixPrimary := remedy.Repair(c.PrimaryName(), "repair the primary")
	switch placed, _ := c.PlacedAt(a.Node, a.Slot); {
	case a.Kind == Host && placed.Traits.Grouped && c.State.Topology.Replicas == 1:
		return upgrade.Closed("group", "%s has the only copy of its data", placed.Name()).
			With(remedy.Set("stopped", "true", "publish `stopped: true`, and work on the hosts while the cluster is stopped"))
	case a.Kind == Remove:
		return checkRemoval(c, n)
	case !c.SinglePrimary || n.Primary || len(n.Member.Services) == 0 || c.State.Standby != nil || a.Kind == Shutdown:
	case facts.IsAheadOfPrimary(c, n):
		force := remedy.ForceFailover(n.Name())
		if primary, _ := c.Node(c.State.Primary.Node); !primary.View.Reachable {
			force = remedy.ReplacePrimary(primary.Name(), n.Name())
		}
		return upgrade.Closed("no-primary", "%s has writes that the restarted primary lacks, and could lose them", n.Name()).
			With(remedy.Wait("wait for the switchover"), force.If("that keeps failing"))
	case a.Kind == Wipe && a.Purpose == Request && !c.PrimaryService().Current().Writable:
		return upgrade.Closed("no-primary", "the primary is not accepting writes, so the data on %s may be needed for a failover",
			n.Name()).With(fixPrimary)
	case a.Kind == Host:
		if why := facts.WhyAllCopiesNeeded(c); why != "" {
			return upgrade.Closed("budget", "%s", why).With(fixPrimary)
		}
	}
	return upgrade.Gate{}
}

// checkRemoval returns whether the cluster can do without the database of n permanently.
func checkRemoval(c *facts.Cluster, n upgrade.Node) upgrade.Gate {
	switch allNeeded := facts.WhyAllCopiesNeeded(c); {
	case allNeeded != "" && !n.Member.Lost:
		return upgrade.Closed("leave", "%s", allNeeded).With(remedy.Repair(c.PrimaryName(), "repair the primary"))
	case facts.PrimaryLacksDataOf(c, n):
		return upgrade.Closed("leave", "the primary %s restarted with less data than this node has; the removal "+
			"continues once the primary has those data", c.PrimaryName())
	case c.IsGone(n):
	case facts.LacksSuccessor(c, n):
		leave := model.Request{Kind: model.RequestLeave, Node: n.Name(), Consent: model.ConsentTo(model.CostBlockedCommits)}
		return commitsBlockWithout(n).With(remedy.Send(leave).To("accept that"))
	case facts.WhyLastReplica(c, n) != "":
		return upgrade.Closed("leave", "%s", facts.WhyLastReplica(c, n))
	}
	return upgrade.Gate{}
}
