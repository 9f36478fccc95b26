package plan

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"ferryman/agent/plan/internal/disruption"
	"ferryman/agent/plan/internal/facts"
	"ferryman/agent/state/operation"
	"ferryman/model"
	"ferryman/model/remedy"
	"ferryman/upgrade"
)

// census classifies the nodes that run services.
type census struct {
	all         []upgrade.Node
	live        []upgrade.Node
	replaceable []upgrade.Node // dead, and may be replaced
	kept        int            // the number of live nodes and of dead ones that may not be replaced
	roles       map[string]int // the services for which there is no host, by role
	waits       []*model.Wait  // why dead nodes may not be replaced
	temporary   bool           // the next host is for a verification
}

func takeCensus(c *facts.Cluster) census {
	nodes := census{all: c.Serving}
	if c.HasRoles() {
		nodes.all, nodes.roles = facts.TopologyHosts(c), nextTopology(c).missing
	} else if reserve := firstNode(c.Staying, func(n upgrade.Node) bool { return c.IsClaimed(n.ID(), operation.Service) }); reserve != nil {
		nodes.all = append(slices.Clone(nodes.all), *reserve)
	}
	for _, n := range nodes.all {
		switch {
		case !c.IsDead(n):
			nodes.live = append(nodes.live, n)
		case c.HasRoles() && isHostNeeded(c, n):
		case !c.HasRoles() && whyNotReplaceable(c, n) != nil:
			nodes.waits = append(nodes.waits, whyNotReplaceable(c, n))
		default:
			nodes.replaceable = append(nodes.replaceable, n)
		}
	}
	nodes.kept = len(nodes.all) - len(nodes.replaceable)
	return nodes
}

// resize adds, replaces and removes nodes until there are as many as the desired state asks for.
func resize(c *facts.Cluster, p *proposal) {
	for _, n := range c.Staying {
		if n.Member.Witness && !n.Member.IsTemporary() && c.IsDead(n) {
			p.add(wait("dead", n.ID(), "the witness %s has been unreachable for %s", n.Name(), c.UnreachableFor(n).Round(time.Second)).
				With(remedy.BringBack(n.Name()), remedy.Other("start a new witness").Then(remedy.Leave(n.Name()))))
		}
	}
	nodes := takeCensus(c)
	for _, w := range nodes.waits {
		p.add(w)
	}

	// A dead host is removed only once the topology no longer uses it and others run its services.
	replaced := firstNode(nodes.replaceable, func(n upgrade.Node) bool {
		return !facts.IsInTopology(c, n) && (c.HasRoles() || facts.UncoveredService(c, n, nodes.live) == "")
	})
	want := c.State.Accepted.Document.Nodes
	switch more := want + len(nodes.replaceable); {
	case nodes.kept < want:
		grow(c, p, want, nodes)
	case replaced != nil:
		removeDeadNode(c, p, *replaced, nodes)
	case len(nodes.replaceable) > 0 && c.HasRoles():
		if len(nodes.roles) > 0 && nodes.kept < more && !slices.ContainsFunc(nodes.live, func(n upgrade.Node) bool { return facts.MayOfferSpares(c, n) }) {
			grow(c, p, more, nodes)
		}
	case len(nodes.replaceable) > 0: // new hosts may run other services; the surplus leaves later
		n := nodes.replaceable[0]
		p.add(wait("swap", n.ID(), "the unreachable node %s will not be removed yet: no other node has "+
			"taken over its service %s", n.Name(), facts.UncoveredService(c, n, nodes.live)).
			With(n.Recovery(), remedy.AddNode("add a node that runs this service")))
		if len(nodes.live) < more {
			grow(c, p, more, nodes)
		}
	case nextOutdated(c) != nil:
		replaceOutdated(c, p, *nextOutdated(c), nodes)
	case wantsTemporaryHost(c):
		nodes.temporary = true
		grow(c, p, want+1, nodes)
	case len(nodes.all) <= want:
		removeRetiredHosts(c, p, want, nodes)
	case c.HasRoles():
		shrinkUnused(c, p, nodes)
	default: // a dead node that must be kept postpones this like any other that is down
		shrink(c, p, nodes.all)
	}
}

// whyNotReplaceable returns why the dead node n must not be replaced, or nil.
func whyNotReplaceable(c *facts.Cluster, n upgrade.Node) *model.Wait {
	switch away := c.UnreachableFor(n).Round(time.Second); {
	case n.Primary:
		return adviseOnLostPrimary(c, wait("primary-lost", n.ID(), "the primary %s has been unreachable for %s; its host will not be "+
			"replaced until another node is the primary", n.Name(), away))
	case c.State.Standby != nil && facts.HasOnlyDatabase(c, n):
		return awaitStandbyCopy(c, n)
	case facts.HasOnlyDatabase(c, n):
		return wait("no-primary", n.ID(), "%s has been unreachable for %s and has the only copy of the database",
			n.Name(), away).With(remedy.BringBack(n.Name()))
	case facts.IsConnected(c, n) && c.PrimaryReachable():
		return wait("agent-lost", n.ID(), "the agent on %s has been unreachable for %s, but its database is still "+
			"replicating from the primary", n.Name(), away).
			With(remedy.Manual(model.ActionBringBack, n.Name(), "restart the agent on that host"))
	case whyDeadCopiesMatter(c) != "": // a minimal server may destroy the host
		return keepDeadNode(c, n, whyDeadCopiesMatter(c))
	}
	return nil
}

// removeDeadNode removes a dead node whose replacement has joined.
func removeDeadNode(c *facts.Cluster, p *proposal, dead upgrade.Node, nodes census) {
	if why, fix := whyDeadNodeStays(c, dead, nodes); why != "" {
		p.add(keepDeadNode(c, dead, why).With(fix))
		return
	}
	reason := fmt.Sprintf("the node was unreachable for %s and has been replaced", c.UnreachableFor(dead).Round(time.Second))
	p.transition(model.Transition{Kind: model.TransitionWant, Node: dead.ID(), Want: model.WantLeaving, Lost: true, Reason: reason})
}

func keepDeadNode(c *facts.Cluster, n upgrade.Node, why string) *model.Wait {
	return wait("swap", n.ID(), "the unreachable node %s will not be removed yet: %s", n.Name(), why).
		With(remedy.Repair("", "resolve that"), remedy.BringBack(n.Name()), remedy.Revoke(n.Name()).To("give up its data"))
}

// whyDeadCopiesMatter returns why the data of a dead replica may still be needed, or "".
func whyDeadCopiesMatter(c *facts.Cluster) string {
	if why := facts.WhyAllCopiesNeeded(c); why != "" {
		return why
	}
	switch in := c.PrimaryService().LastKnown(); {
	case !c.SinglePrimary || c.State.Primary.Epoch == 0:
	case in.Unobservable != "":
		return "the primary " + c.PrimaryName() + " cannot be queried, so the unreachable node may still be its replica"
	case !in.Running || !in.Writable:
		return "the primary " + c.PrimaryName() +
			" is not accepting writes and may have less data than the unreachable node"
	}
	return ""
}

func whyDeadNodeStays(c *facts.Cluster, dead upgrade.Node, nodes census) (why string, fix model.Remedy) {
	lost := firstNode(c.Nodes, func(n upgrade.Node) bool { return n.Member.Lost && n.Suffrage != "" })
	lagging := firstNode(nodes.live, func(n upgrade.Node) bool { return !n.View.CaughtUp })
	needed := facts.WhyCopyNeeded(c, dead)
	copying := facts.LaggingReplacement(c, nodes.live, len(nodes.replaceable))
	switch ungrouped := facts.UnknownGroup(c, dead, nodes.live); {
	case lost != nil:
		return "node " + lost.Name() + " must be removed first", fix
	case needed != "":
		return needed, fix
	case lagging != nil:
		return lagging.Name() + " has not caught up with the Raft log", fix
	case copying != "" && facts.ServerHasHosts(c) && !c.HasRoles():
		return "the database on " + copying + " has not caught up", fix
	case ungrouped != "":
		return ungrouped + " has not reported its node group, so it is unknown whether it can replace the " +
			"unreachable node", remedy.Leave(dead.Name()).If(dead.Name() + " is permanently lost")
	}
	return "", fix
}

// previewLeave returns whether the planner may have a node leave, or any node if id is empty.
func previewLeave(c *facts.Cluster, id model.NodeID) upgrade.Gate {
	verdict := disruption.Preview(c, disruption.Action{Kind: disruption.Leave, Node: id})
	var consent model.Consent
	for _, harm := range verdict.Harms {
		if harm.Cost != "" {
			consent = consent.With(harm.Cost)
		}
	}
	switch {
	case verdict.Code == "switchover-candidate":
		return verdict.With(findReplica, switchOverAnyway(c))
	case consent != "":
		return verdict.With(remedy.Send(model.Request{Kind: model.RequestLeave, Node: c.Name(id), Consent: consent}).To("accept that"))
	}
	return verdict.Gate
}

// shrink removes one surplus node. If the API server chooses which host to stop, it is asked to do
// so only when every node could be removed; the chosen node leaves when it is stopped.
func shrink(c *facts.Cluster, p *proposal, hosts []upgrade.Node) {
	postpone := func(w *model.Wait) {
		p.add(explained("shrink", *w).Prefixed("the cluster has more nodes than desired, but none can be removed now: ").Wait(w.Node))
	}
	grace := c.View.Limits.ProvisionTimeout.Std()
	// Spare a node that has just joined: the operator may be about to raise the node count.
	newcomer := firstNode(hosts, func(n upgrade.Node) bool {
		return n.Member.Joined.After(c.State.Accepted.At) && c.Now.Sub(n.Member.Joined) < grace
	})
	staying := firstNode(hosts, func(n upgrade.Node) bool { return !n.Member.LeaveOnTerminate })
	surplus, serverChooses := slices.MinFunc(hosts, func(a, b upgrade.Node) int { return compareForRemoval(c, a, b) }).ID(),
		c.View.Hosts.Minimal && whyNoProvisioning(c) == ""
	if serverChooses {
		surplus = ""
	}
	switch gate := previewLeave(c, surplus); {
	case newcomer != nil && c.State.HostRequest == nil && len(c.Staying) == len(c.Nodes):
		postpone(wait("shrink", newcomer.ID(), "%s has just joined", newcomer.Name()).
			With(remedy.Publish("nodes", "publish a higher number of nodes before "+facts.Clock(newcomer.Member.Joined.Add(grace))+
				" and before any other change").To("keep it"), remedy.Leave(newcomer.Name())))
	case !gate.Open():
		postpone(gate.With(moreNodes).Wait(surplus))
	case serverChooses && staying != nil:
		postpone(wait("shrink", staying.ID(), "cannot scale down: the API server might stop the host of node %s, "+
			"which would then remain a member", staying.Name()).
			With(remedy.Other("set leave_on_terminate in that node's agent.yaml"), remedy.Leave(model.AnyNode)))
	case serverChooses:
		requestHosts(c, p, model.Args{Total: len(hosts) - 1})
	default:
		p.transition(model.Transition{Kind: model.TransitionWant, Node: surplus, Want: model.WantLeaving,
			Reason: "the desired state asks for fewer nodes"})
	}
}

// compareForRemoval orders first the node that is least needed, is neither the primary nor the Raft
// leader, and joined last.
func compareForRemoval(c *facts.Cluster, a, b upgrade.Node) int {
	weight := func(n upgrade.Node) []int {
		importance, _ := facts.ImportanceOf(c, n)
		return []int{int(importance), facts.NumberPlacements(n.Primary), facts.NumberPlacements(facts.IsNeededForCommits(c, n)),
			-len(c.ServiceOn(n).LastKnown().Lacks), facts.NumberPlacements(n.Leader)}
	}
	return cmp.Or(slices.Compare(weight(a), weight(b)),
		b.Member.Joined.Compare(a.Member.Joined), cmp.Compare(b.Name(), a.Name()))
}
