package facts

import (
	"math"
	"slices"
	"time"

	"ferryman/internal/rules/election"
	"ferryman/model"
	"ferryman/upgrade"
)

// This file compares how much data the instances have. A "history" is a PostgreSQL timeline or a
// Redis replication ID; a "position" is an LSN or a replication offset.

// ReportGrace is how long a restarted primary waits for the positions of members that are expected
// back shortly. It is also the pause after a failed switchover before the next automatic one.
const ReportGrace = 5 * time.Second

// SurveyPatience is how long a promotion waits for a replica that has stopped responding.
const SurveyPatience = 2 * time.Second

// instanceAt returns an instance that has data up to a place, for comparisons.
func instanceAt(at model.Place) model.Instance {
	return model.Instance{Initialised: true, History: at.History, Position: at.Position}
}

func (c *Cluster) position(in model.Instance) election.Position {
	history := c.Steps.EffectiveHistory(in.History, in.Position)
	at := election.Position{HasData: in.Initialised, History: history, Offset: in.Position,
		Order: c.State.Order(history), Renumbered: c.Steps.RenumberedSince(history)}
	if at.Order == 0 && history != "" && c.mayBeFromLostPromotion(in) {
		at.Order = math.MaxInt
	}
	return at
}

// mayBeFromLostPromotion reports whether the unrecorded history of in may have been begun by a
// promotion that reported no result: its node has written on that history, or is the primary and
// has lost it in a crash. A history on which a node was fenced was begun by hand.
func (c *Cluster) mayBeFromLostPromotion(in model.Instance) bool {
	own := c.PrimaryService().Instance
	explained := c.Steps.LastPromotionFailed(c.State.Primary.Node) && c.State.Order(own.History) > 0 && in.Position > own.Position
	if last := c.Steps.LastPromotion(); last != nil && !last.Outcome.Done() && in.Position > last.Args.Position {
		promoted, _ := c.Node(last.Node)
		explained = explained || c.ServiceOn(promoted).Instance.History == in.History
	}
	return explained && c.State.Failover == nil && !slices.ContainsFunc(c.Nodes, func(n upgrade.Node) bool {
		at, _ := c.Steps.FencedAt(n.ID(), c.State.Primary.Slot)
		return !n.Primary && at.History == in.History
	})
}

// IsAhead reports whether a has more than b of what this cluster's primaries wrote.
func (c *Cluster) IsAhead(a, b model.Instance) bool { return c.position(a).Ahead(c.position(b)) }

// ServiceOn returns the last reported status of the replicated service on n.
func (c *Cluster) ServiceOn(n upgrade.Node) model.ServiceStatus {
	svc, _ := n.View.Status.Service(c.State.Primary.Slot)
	return svc
}

// LiveInstance returns the last reported instance of the replicated service on n. live is true if
// the report is current: n is reachable, and the instance is running and has loaded its data.
func (c *Cluster) LiveInstance(n upgrade.Node) (in model.Instance, live bool) {
	svc, ok := n.View.Status.Service(c.State.Primary.Slot)
	return svc.Instance, ok && n.View.Reachable && svc.Instance.Running && !IsLoading(svc.Instance)
}

// PrimaryInstance returns the primary's instance with the highest position that it is known to have
// reached. Unproven data count, so that a primary does not yield to a replica that lacks them.
func (c *Cluster) PrimaryInstance() model.Instance {
	in := c.PrimaryService().Instance
	in.Position += uint64(in.Unproven)
	in.Position = c.Steps.ProvenPosition(c.State.Primary.Node, in)
	return in
}

// IsAheadOfPrimary reports whether n has more data than a primary that is not writable. Such a node
// may replace the primary although it does not replicate from it.
func (c *Cluster) IsAheadOfPrimary(n upgrade.Node) bool {
	primary := c.PrimaryInstance()
	in, live := c.LiveInstance(n)
	// A fence may have stopped the primary; some engines then read the position from disk.
	known := primary.Running || c.PrimaryService().Traits.TellsDown && primary.History != ""
	return live && known && !primary.Writable && c.IsAhead(in, primary)
}

// AnyReplicaAheadOf reports whether a replica was last known to have data beyond a place.
func (c *Cluster) AnyReplicaAheadOf(at model.Place) bool {
	return slices.ContainsFunc(c.Nodes, func(n upgrade.Node) bool {
		return !n.Primary && !n.Member.Lost && c.IsAhead(c.ServiceOn(n).Instance, instanceAt(at))
	})
}

// contender returns n as a node of an election, at the position of in.
func (c *Cluster) contender(n upgrade.Node, in model.Instance) election.Node {
	svc := c.ServiceOn(n)
	_, live := c.LiveInstance(n)
	e := election.NewNode(n.Member, n.Settings, svc)
	e.Position, e.Primary, e.Excluded = c.position(in), n.Primary, e.Excluded && !n.Primary
	e.Synchronous = slices.Contains(c.State.Holders(), n.ID())
	e.Stopped, e.Updating, e.Leader = !live, n.Carried, n.Leader
	if r := c.State.Rollout; r.Open() { // its promotion would rule out a rollback
		part := r.Parts[model.PartDatabase]
		e.WrongVersion = svc.Selected.Version == part.To.Target.Version && c.State.NoReturn(part)
	}
	return e
}

// reached returns the positions that the primary or a replica was last known to have.
func (c *Cluster) reached() (all []election.Position) {
	if c.prefersAvailability() {
		return nil
	}
	// The very last position can lie inside a WAL record that an ordinary crash left unfinished.
	seen := c.View.Written
	seen.Position = seen.Previous
	for _, w := range []model.Written{c.State.Written, seen} {
		if w.Epoch == c.State.Primary.Epoch {
			all = append(all, c.position(instanceAt(w.Place())))
		}
	}
	for _, n := range c.Nodes {
		if !n.Primary && !n.Member.Lost {
			all = append(all, c.position(c.ServiceOn(n).Instance))
		}
	}
	return all
}

// compareWithReplicas holds an election between the running replicas and holder, which has the data
// of the read-only primary up to own. Unless those are intact, they may have regressed.
func (c *Cluster) compareWithReplicas(holder model.NodeID, own model.Instance, intact bool) election.Verdict {
	var e election.Evidence
	// The failover that chose the primary has already judged the nodes that it passed over.
	judged := c.State.Primary.History == "" && !c.Steps.PrimaryRestartedInEpoch()
	if !intact && !judged {
		e.Reached = c.reached()
	}
	for _, n := range c.Nodes {
		in, live := c.LiveInstance(n)
		node := c.contender(n, in)
		switch {
		case n.ID() == holder:
			node.Position, node.Primary, node.Candidate = c.position(own), true, true
		case !live || n.Primary || n.Member.Witness || n.Member.Lost || in.Unobservable != "" && in.History == "":
			continue
		case judged && (node.Excluded || c.Steps.LastPromotionFailed(n.ID())):
			node.Candidate, node.Excluded, node.Dispensable = false, false, true
		default:
			node.Candidate = node.Candidate && c.IsAhead(in, own)
		}
		node.Replicates = true
		e.Nodes = append(e.Nodes, node)
	}
	// A replica was chosen with enough evidence or with consent, so a better one needs neither
	// again.
	policy := c.electionPolicy()
	policy.Consent = judged && !c.Steps.PrimaryWasPromotedLast()
	if c.prefersAvailability() && !c.LeaseEnforced() {
		policy.Required = 0
	}
	return election.Decide(e, policy)
}

// ComparePrimary decides whether the read-only primary, or a replica that is ahead of it, may be
// made writable. A primary that was fenced and has kept running cannot have lost data.
func (c *Cluster) ComparePrimary() election.Verdict {
	in := c.PrimaryInstance()
	return c.compareWithReplicas(c.State.Primary.Node, in, in.Fenced && in.Role == model.RolePrimary)
}

// PrimaryMayReopen reports whether no replica has or may have data that the primary must wait for.
func (c *Cluster) PrimaryMayReopen() bool {
	_, absent := c.AbsentReplicaAhead()
	return !absent && c.ComparePrimary() == election.Verdict{Outcome: election.Promote, Node: c.State.Primary.Node}
}

// electionPolicy returns what a promotion may lose without an operator's consent. With required
// durability that is nothing, even while commits are not known to be synchronous.
func (c *Cluster) electionPolicy() election.Policy {
	var p election.Policy
	s := c.State
	switch required := c.requiresDurability(); {
	case required && s.Primary.SyncReplicas == 0: // the primary was promoted with the desired count
		s.Primary.SyncReplicas, s.Asynchronous, p.Unconfirmed = s.Accepted.Document.Database.Guarantees(), nil, true
	case !required && s.Accepted != nil:
		p.MaxLag = s.Accepted.Document.WithDefaults().Database.Failover.MaxLagBytes
	}
	p.Required = min(s.Required(), len(s.Holders()))
	return p
}

// prefersAvailability reports whether writes are meant to go on without absent replicas.
func (c *Cluster) prefersAvailability() bool {
	return c.State.Accepted != nil && c.State.Accepted.Document.Database.Durability == model.DurabilityPreferred
}

// requiresDurability reports whether durability is required and the engine can provide it. Any node
// can tell, because a new leader may never have heard from the primary.
func (c *Cluster) requiresDurability() bool {
	return c.State.Accepted != nil && c.State.Accepted.Document.Database.Guarantees() > 0 &&
		slices.ContainsFunc(c.Nodes, func(n upgrade.Node) bool { return c.ServiceOn(n).Traits.Can(model.OpSync) })
}

// ExpectedReplica returns the name of a member that has not reported its position and is likely to
// do so shortly, or "". Its host may be booting with the others, or its database may be starting.
func (c *Cluster) ExpectedReplica() string {
	for _, n := range c.Nodes {
		_, live := c.LiveInstance(n)
		if live || n.Primary || n.Member.Witness || n.Member.Lost || len(n.Member.Services) == 0 ||
			c.State.IsSuperseded(n.ID()) {
			continue
		}
		away := c.UnreachableFor(n)
		if n.View.Reachable {
			away = c.Elapsed(Later(outSince(n), n.Member.Joined))
		}
		if away < ReportGrace {
			return n.Name()
		}
	}
	return ""
}

// AbsentReplicaAhead returns a member that is known to be ahead of the primary and is expected to
// respond again.
func (c *Cluster) AbsentReplicaAhead() (upgrade.Node, bool) {
	for _, n := range c.Serving {
		in, live := c.LiveInstance(n)
		if live || n.Primary || !n.Settings.Promotable() {
			continue
		}
		if at, ok := c.Steps.FencedAt(n.ID(), c.State.Primary.Slot); ok && in.History == "" && n.View.Reachable {
			in.History, in.Position = at.History, at.Position
		}
		justSilent := !n.View.Reachable && in.Running && in.Role == model.RoleReplica &&
			c.UnreachableFor(n) < SurveyPatience
		if (justSilent || c.startsBesideRestartedPrimary(n)) && in.History != "" && c.IsAhead(in, c.PrimaryInstance()) {
			return n, true
		}
	}
	return upgrade.Node{}, false
}

// startsBesideRestartedPrimary reports whether the primary has restarted, and n is starting too
// and knows its position from disk.
func (c *Cluster) startsBesideRestartedPrimary(n upgrade.Node) bool {
	return c.Steps.PrimaryRestartedInEpoch() && n.View.Reachable && c.ServiceOn(n).Traits.TellsDown &&
		(c.IsUpdateRunning(n) || c.Elapsed(Later(outSince(n), n.View.Moved)) < StallAfter)
}

// IsUpdateRunning reports whether a rollout is updating n's database and will start it. That can
// take minutes.
func (c *Cluster) IsUpdateRunning(n upgrade.Node) bool {
	return c.Updates()[n.ID()].Part == model.PartDatabase && !c.Rollout(model.PartDatabase).HoldsUpdates()
}

// outSince returns since when n's database has been unable to report its position. A replica is
// unhealthy for as long as it has no primary, which can be long before it stops.
func outSince(n upgrade.Node) time.Time { return Later(n.View.DownSince, n.View.StoppedAt) }

// PrimaryOnForeignHistory reports whether the primary's data are on a history that no promotion by
// this cluster can have started. An engine that does not read its history from disk may invent one
// at every start, so it is not judged.
func (c *Cluster) PrimaryOnForeignHistory() bool {
	svc := c.PrimaryService()
	history := svc.Instance.History
	if !svc.Traits.TellsDown || c.State.Primary.History == "" || history == "" || c.State.Order(history) > 0 {
		return false
	}
	if end, ok := c.Steps.RestoredTo(c.State.Primary.Node); ok && end == svc.Instance.Place() {
		return false // a crash has undone the promotion of the restored copy
	}
	return !c.Steps.PromotionMayExplain(history)
}
