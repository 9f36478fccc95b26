package disruption

import (
	"cmp"
	"slices"
	"time"

	"ferryman/agent/plan/assess"
	"ferryman/agent/plan/internal/facts"
	"ferryman/agent/state/operation"
	"ferryman/model"
	"ferryman/model/remedy"
	"ferryman/upgrade"
)

// service identifies one service, or with an empty slot all services of a node.
type service struct {
	node model.NodeID
	slot string
}

// Budget decides which stops one planning pass may make.
type Budget struct {
	c *facts.Cluster
	// going are the services that are going down, whatever they last reported.
	going  []service
	starts []model.Step // open or admitted, with the switches that precede them
	// claimed are the nodes that Apply counts as taken down.
	claimed map[model.NodeID]bool
	// Whether an open or admitted step stops a service, or adds a group or redistributes data.
	stopping, regrouping bool
}

// New returns the budget that remains after the committed steps and operations.
func New(c *facts.Cluster) *Budget {
	b := &Budget{c: c, claimed: upgrade.Taken(c.State)}
	for st := range c.Steps.Open() {
		b.count(*st)
	}
	if sw := c.State.Switchover; sw != nil && !sw.Committed {
		b.countSwitchover()
	}
	for id, update := range c.Updates() {
		n, _ := c.Node(id)
		unverified := n.Only(update.Service).At(update.Part, update.Goal.Target)
		if update.Part == model.PartDatabase && (unverified || c.Steps.Disrupted(id, update.Service, update.FirstStep)) {
			b.take(id, update.Service)
		}
	}
	for id := range c.State.NodeRequests {
		if facts.RequestBegun(c, id) {
			b.take(id, "")
		}
	}
	if id := c.State.ActiveTurn(); c.State.Turns[id].Phase == model.TurnGranted {
		b.take(id, "")
	}
	return b
}

// take counts a service as down from now on.
func (b *Budget) take(node model.NodeID, slot string) {
	b.going = append(b.going, service{node, slot})
}

// count records the effect of an open or admitted step. A fence needs no admission, but counts.
func (b *Budget) count(st model.Step) {
	if slot, stops := Stops(st); stops || st.Op == model.OpFence && b.c.FenceStops {
		b.take(st.Node, slot)
		b.stopping = true
	}
	if st.Op.Disrupts() {
		b.claimed[st.Node] = true
	}
	if st.Op == model.OpStart || st.Op == model.OpSwitch {
		b.starts = append(b.starts, st)
	}
	b.regrouping = b.regrouping || st.Op == model.OpAddGroup || st.Op == model.OpRedistribute
}

// countSwitchover records that the primary is about to be fenced.
func (b *Budget) countSwitchover() {
	if primary := b.c.State.Primary; b.c.PrimaryService().Traits.FenceStops {
		b.take(primary.Node, primary.Slot)
	}
}

func (b *Budget) isGoing(node model.NodeID, slot string) bool {
	return slices.Contains(b.going, service{node, slot}) || slices.Contains(b.going, service{node, ""})
}

// admitFence returns whether a fence may shut the primary down. A primary that is not serving, or
// is going down anyway, costs nothing more; nor does a node whose agent alone is restarting.
func (b *Budget) admitFence(a Action) upgrade.Gate {
	primary, svc, fence := b.c.State.Primary.Node, b.c.PrimaryService(), FenceOf(b.c)
	serving := svc.LastKnown().Writable && svc.LastKnown().Refuses == ""
	want := b.c.State.Members[primary].Want
	// A stopping agent cannot wait for the budget once its switchover has begun. A demotion can.
	demotion := a.Kind == Fence && a.Node == ""
	hasChoice := want == model.WantActive ||
		want == model.WantMaintenance && (demotion || !isPrimaryGoingDown(b.c) && b.c.State.Switchover == nil)
	if !svc.Traits.FenceStops || !serving || !hasChoice {
		return upgrade.Gate{}
	}
	return b.admitStop(primary, fence.Slot, fence.Purpose)
}

// admitStop returns whether the other services can do without one, or with an empty slot without
// all services of a node.
func (b *Budget) admitStop(node model.NodeID, slot string, purpose Purpose) upgrade.Gate {
	c := b.c
	if c.State.AwaitsReclone(node) { // a restore has superseded its data
		return upgrade.Gate{}
	}
	n, _ := c.Node(node)
	n = c.Unit(n, slot)
	// Most checks, here and in the rules, let a server that looks down be stopped.
	if purpose != Repair && c.MayOnlyBeSlow(n) && !b.isGoing(node, slot) {
		return upgrade.Closed("no-answer", "the database on %s has just failed to respond, and may still be serving; "+
			"it can be stopped once it responds, or has been silent for %s", n.Name(), 2*facts.ReportGrace)
	}
	if c.State.Topology != nil {
		return b.admitPlaced(node, slot, purpose)
	}
	nodes, taken := b.beside(n, purpose)
	// A hung primary may resume, so an update may not stop it beside another node. A rollback may,
	// because the release that it removes can be the cause.
	mayResume := purpose == Update && c.Rollout(model.PartDatabase).Status != model.PartReverting &&
		n.Primary && c.PrimaryService().Up() && c.PrimaryService().LastKnown().Writable
	serves := facts.Serves(c, n)
	if gate := cmp.Or(upgrade.InGroup(nodes, n), b.checkCommits(n, nodes, purpose)); !gate.Open() || !serves && !mayResume {
		return gate
	}
	if purpose == Repair || !serves {
		return upgrade.Room(c.State, taken, node)
	}
	if purpose == Update {
		nodes = ExcuseLaterTiers(c, nodes, n, b.starts...)
		for _, o := range nodes {
			if o.Down == "" { // it is excused even if an earlier rollout left it down
				delete(taken, o.ID())
			}
		}
	}
	// The gates below take the stop of an unhealthy node for free, but n is known to serve.
	if i := slices.IndexFunc(nodes, func(o upgrade.Node) bool { return o.ID() == node }); i >= 0 && n.View.Reachable {
		n.Down, nodes[i].Down = "", ""
	}
	gate := upgrade.Budget(c.Policy.MaxUnavailable, model.PartDatabase, nodes, nil, node)
	return cmp.Or(gate, upgrade.Apart(nodes, n), upgrade.Room(c.State, taken, node))
}

// beside returns the nodes to consider when judging a stop of n, as they will be once the committed
// and admitted steps have taken effect. taken marks those that Ferryman has taken down.
func (b *Budget) beside(n upgrade.Node, purpose Purpose) (nodes []upgrade.Node, taken map[model.NodeID]bool) {
	c := b.c
	nodes, taken = slices.Clone(c.Rollout(model.PartDatabase).Nodes()), map[model.NodeID]bool{}
	for _, o := range c.Serving { // a rollout leaves them alone, but they are unavailable
		if c.IsClaimed(o.ID(), operation.Database) {
			nodes = append(nodes, o)
		}
	}
	if purpose == Repair { // it may rely on a node that is leaving
		nodes = slices.Clone(c.Nodes)
	}
	for i := range nodes {
		o := &nodes[i]
		o.Updating, o.View.Status.Services = false, slices.Clone(o.View.Status.Services)
		if !o.View.Known { // an earlier leader may have stopped its services
			for _, svc := range o.Member.Services {
				o.View.Status.Services = append(o.View.Status.Services,
					model.ServiceStatus{Service: svc, Traits: model.Traits{FenceStops: c.FenceStops}})
			}
		}
		for j := range o.View.Status.Services {
			svc := &o.View.Status.Services[j]
			if o.ID() != n.ID() && (b.isGoing(o.ID(), svc.Slot) || isLeftStopped(c, *o, *svc)) {
				taken[o.ID()], svc.Instance.Healthy = true, false
				o.Updating = o.Updating || b.isGoing(o.ID(), svc.Slot) // it needs no remedy
				o.Down = cmp.Or(o.Down, "Ferryman is restarting service "+svc.Slot)
			}
		}
	}
	return nodes, taken
}

// checkCommits returns whether enough synchronous replicas remain without n. It admits an update if
// no other node is down, or a cluster without a spare replica could never be upgraded.
func (b *Budget) checkCommits(n upgrade.Node, nodes []upgrade.Node, purpose Purpose) upgrade.Gate {
	c := b.c
	down := slices.IndexFunc(nodes, func(o upgrade.Node) bool { return o.ID() != n.ID() && o.Down != "" })
	applies := purpose == Request || purpose == Update && down >= 0 && facts.Serves(c, n) && facts.PrimaryHealthy(c)
	if !applies || n.Slot != c.State.Primary.Slot || c.State.Accepted == nil {
		return upgrade.Gate{}
	}
	primary, need := c.PrimaryService(), facts.RequiredReplicas(c)
	report := model.Report{State: c.State, View: c.View}
	now, _ := assess.SyncReplicas(report, primary, "")
	left := now
	if n.Primary {
		left-- // one replica is promoted
	}
	for _, o := range nodes {
		if o.ID() == n.ID() || b.isGoing(o.ID(), n.Slot) {
			without, _ := assess.SyncReplicas(report, primary, o.ID())
			left -= now - without
		}
	}
	switch svc, _ := n.View.Status.Service(n.Slot); {
	case need == 0, purpose == Request && c.MayBlockCommitsFor(n):
	case primary.LastKnown().Unobservable != "" && (n.Primary || svc.LastKnown().Streaming):
		return upgrade.Closed("budget", "the primary cannot be queried, so its synchronous replicas are unknown").
			With(remedy.Repair(c.PrimaryName(), "restore its agent's access to the server"))
	case left < need && left < now:
		advice := remedy.MoreReplicas()
		if purpose == Update {
			advice = nodes[down].Recovery()
		}
		return upgrade.Closed("budget", "commits would block without %s (synchronous replicas: %d left, %d required)",
			n.Name(), max(0, left), need).With(advice)
	}
	return upgrade.Gate{}
}

// ExcuseLaterTiers returns nodes, marking a failing node as healthy if only its services in tiers
// that the rollout updates after n are failing. Their update may repair them. A node is not excused
// while a start may still bring it back, including a start that this pass has admitted.
func ExcuseLaterTiers(c *facts.Cluster, nodes []upgrade.Node, n upgrade.Node, admitted ...model.Step) []upgrade.Node {
	if up := n.View.HealthySince; !up.IsZero() && c.Now.Sub(up) < facts.StallAfter {
		return nodes // the later tiers may only have been waiting for n
	}
	goal, tier := c.Rollout(model.PartDatabase).Goal().Target, upgrade.TierOf(c.Tiers, n)
	later := func(s model.ServiceStatus) bool {
		return slices.Index(c.Tiers, s.Tier) > tier && !upgrade.Selects(s, goal)
	}
	for i, o := range nodes {
		active := o.View.Reachable && o.Member.Want == model.WantActive
		if o.ID() != n.ID() && !o.Updating && active && c.IsFailing(o.ID()) && facts.AnyService(o, later) &&
			!facts.AnyService(o, func(s model.ServiceStatus) bool { return !s.LastKnown().Healthy && !later(s) }) &&
			!isRecovering(c, o, admitted) {
			nodes = slices.Clone(nodes)
			nodes[i].Down, nodes[i].View.HealthySince = "", c.Now.Add(-c.Policy.MinHealthy.Std())
		}
	}
	return nodes
}

// isRecovering reports whether a service of n is making progress, or has had less than StallAfter
// since its first start in this outage. A freeze can delay that start for any time. A start before
// the node was unreachable does not count, because it may have succeeded unseen.
func isRecovering(c *facts.Cluster, n upgrade.Node, admitted []model.Step) bool {
	justBack := c.Now.Sub(n.View.Returned) < facts.StallAfter // an older start may only now have run
	return justBack || facts.IsMakingProgress(c, n) || facts.AnyService(n, func(svc model.ServiceStatus) bool {
		for _, st := range c.Steps.Starts(n.ID(), svc.Slot) {
			if !st.Since.Before(facts.Later(n.View.DownSince, n.View.Returned)) {
				return c.Now.Sub(st.Since) < facts.StallAfter
			}
		}
		return slices.ContainsFunc(admitted, func(st model.Step) bool { return st.Node == n.ID() && st.Service == svc.Slot })
	})
}

// isLeftStopped reports whether Ferryman has stopped a service that is not running again yet.
func isLeftStopped(c *facts.Cluster, n upgrade.Node, svc model.ServiceStatus) bool {
	if svc.Up() && n.View.Reachable || n.Member.Want == model.WantLeaving {
		return false
	}
	var retriedSince time.Time // a partition or a pause can delay the next start for any time
	if svc.Up() || c.UnreachableFor(n) >= time.Minute ||
		len(c.Steps.FailuresSinceStart(n.ID(), svc.Slot, model.OpStart)) >= facts.MaxAttempts {
		retriedSince = c.Now.Add(-facts.StallAfter)
	}
	return c.Steps.StoppedOnPurpose(n.ID(), svc, retriedSince) || c.Steps.StoppedByRollout(n.ID(), svc.Slot)
}
