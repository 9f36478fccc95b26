package plan

import (
	"cmp"
	"maps"
	"slices"

	"ferryman"
	"ferryman/agent/plan/internal/facts"
	"ferryman/upgrade"
)

// updateQueue chooses the nodes whose updates begin in this pass.
type updateQueue struct {
	c *facts.Cluster
	r facts.Rollout

	remaining []upgrade.Node                       // the units that have not reached the goal
	due       []upgrade.Node                       // those whose turn it may be, in order
	open      map[ferryman.NodeID]ferryman.Passage // includes the updates begun in this pass

	// At most two versions may run among the units in running; fallback counts as one of them.
	running  []upgrade.Node
	fallback ferryman.Target
}

// beginUpdates begins as many node updates as the rollout's gates and the budget allow.
func beginUpdates(c *facts.Cluster, p *proposal, r facts.Rollout, remaining []upgrade.Node) {
	if w := whyNoUpdateBegins(c, r, p.steps); w != nil {
		p.add(w)
		return
	}
	if r.Part == ferryman.PartDatabase && c.HasRoles() {
		beginPlacedUpdate(c, p, r, remaining)
		return
	}
	upgrade.Order(r.Part, c.Tiers, remaining)
	due := remaining
	if r.Part == ferryman.PartDatabase {
		primaryDue := slices.ContainsFunc(remaining, func(n upgrade.Node) bool { return n.Primary })
		if query, ok := rollbackOrderQuery(c, r); ok && primaryDue {
			p.attempt(c, query, r.FirstStep)
			return
		}
		if (primaryDue || c.IsUpdating(c.State.Primary.Node)) && r.PrimaryFirst() {
			p.wait("primary-first", c.State.Primary.Node, "the new parameters must be applied on the primary %s "+
				"first, which will be restarted without a switchover", c.PrimaryName())
			// A replica that is down does not wait: updating it may be what frees the budget.
			due = slices.DeleteFunc(slices.Clone(remaining), func(n upgrade.Node) bool {
				return isRunningReplica(c, n)
			})
		}
	}
	newUpdateQueue(c, r, remaining, due).begin(p)
}

// whyNoUpdateBegins returns why no node update may begin at all, or nil.
func whyNoUpdateBegins(c *facts.Cluster, r facts.Rollout, proposed []ferryman.Step) *ferryman.Wait {
	if gate := upgrade.Gates(c.State, r.Part, r.PartProgress, r.Nodes(), c.Now); !gate.Open() {
		return wait(gate.Code, "", "%s", gate.Reason)
	}
	for _, n := range c.Nodes {
		if r.Part == ferryman.PartDatabase && !c.HasRoles() && isBeingTornDown(c, n, proposed) {
			return wait("leave", n.ID(), "the rollout is waiting for %s to leave the cluster", n.Name())
		}
	}
	if change := c.RoleChangeBeforeUpdates(); change != "" {
		return wait(change, "", "the rollout is waiting for the %s to finish", change)
	}
	if w := whyBackupsHoldRollout(c, r); w != nil {
		return w
	}
	return awaitNodeRequests(c)
}

func newUpdateQueue(c *facts.Cluster, r facts.Rollout, remaining, due []upgrade.Node) updateQueue {
	q := updateQueue{
		c: c, r: r, remaining: remaining, due: due, open: map[ferryman.NodeID]ferryman.Passage{},
		running: r.Units(c.Nodes), fallback: r.From.Target,
	}
	maps.Copy(q.open, c.Updates())
	if r.Status != ferryman.PartOpen {
		return q
	}
	if r.Part == ferryman.PartAgents {
		// An agent that cannot keep the old version goes first, straight to the new one.
		q.running = slices.DeleteFunc(q.running, q.rejectedOldVersion)
		q.due = slices.Clone(due)
		slices.SortStableFunc(q.due, preferring(q.rejectedOldVersion))
		return q
	}
	if !r.OldVersionCrashes() {
		return q
	}
	// No node may return to the old version, so those go first whose update leaves two versions.
	q.fallback = ferryman.Target{}
	q.running = slices.DeleteFunc(q.running, c.StaysDownUntilUpdated)
	safeFirst := preferring(func(n upgrade.Node) bool {
		return r.KeepsTwoVersions(q.running, q.fallback, r.To.Target, n)
	})
	slices.SortStableFunc(q.due, func(a, b upgrade.Node) int {
		return cmp.Or(cmp.Compare(q.tier(a), q.tier(b)), safeFirst(a, b))
	})
	return q
}

// preferring returns an order in which the nodes that match come first.
func preferring(match func(upgrade.Node) bool) func(a, b upgrade.Node) int {
	rank := map[bool]int{true: 0, false: 1}
	return func(a, b upgrade.Node) int { return rank[match(a)] - rank[match(b)] }
}

// rejectedOldVersion reports whether n's host has tried the last complete agent version and has
// fallen back to another one.
func (q updateQueue) rejectedOldVersion(n upgrade.Node) bool {
	r := q.r
	return r.Part == ferryman.PartAgents && r.Status == ferryman.PartOpen && upgrade.PutBack(n, r.From) &&
		!n.At(r.Part, r.From.Target) && !n.At(r.Part, r.To.Target)
}

func (q updateQueue) tier(n upgrade.Node) int { return upgrade.TierOf(q.c.Tiers, n) }

func (q updateQueue) isOpen(n upgrade.Node) bool {
	_, ok := q.open[n.ID()]
	return ok
}

// verdict is what the queue does with a unit.
type verdict int

const (
	updateNow verdict = iota
	skipUnit          // later units may go ahead
	stopQueue         // later units wait too
)

func (q updateQueue) begin(p *proposal) {
	r, limit := q.r, q.c.Policy.MaxUnavailable
	if r.Part == ferryman.PartAgents {
		limit = 1 // each may be a voter, and the quorum is judged again once it is back
	}
	for _, n := range q.due {
		if len(q.open) >= limit {
			return
		}
		goal, peers := r.Goal(), q.due
		if !r.First && !r.KeepsTwoVersions(q.running, q.fallback, goal.Target, n) {
			if stray, ok := q.strayVersion(); ok {
				n, goal = stray, r.From
				peers = slices.DeleteFunc(slices.Clone(q.due), func(o upgrade.Node) bool {
					return o.At(r.Part, goal.Target)
				})
			} else if !q.addsNoVersion(n) {
				p.wait("versions", n.ID(), "node %s cannot be updated to %s yet: the cluster would run "+
					"three different versions, and no other node can be rolled back now",
					n.Name(), describe(goal.Target))
				return
			}
		}
		v, w := q.check(n, peers)
		p.add(w)
		switch v {
		case stopQueue:
			return
		case updateNow:
			q.open[n.ID()] = ferryman.Passage{Part: r.Part, Service: n.Slot}
			p.move(ferryman.Transition{
				Kind: ferryman.MoveBeginPassage, Node: n.ID(), Slot: n.Slot, Part: r.Part, Goal: goal,
				BootID: n.View.Status.BootID, Voter: n.Suffrage == ferryman.Voter,
			})
		}
	}
}

// strayVersion returns a unit that runs the version of a superseded rollout and can be rolled back
// now. That must happen first, so that no more than two versions ever run.
func (q updateQueue) strayVersion() (upgrade.Node, bool) {
	r, from := q.r, q.r.From.Target
	if !q.fallback.Equal(from) {
		return upgrade.Node{}, false
	}
	for _, n := range q.remaining {
		available := !q.isOpen(n) && n.View.Reachable && n.Member.Want == ferryman.WantActive &&
			!awaitsReclone(q.c, n, r.From) && !q.rejectedOldVersion(n)
		if available && !n.At(r.Part, from) && r.KeepsTwoVersions(r.Units(q.c.Nodes), from, from, n) {
			return n, true
		}
	}
	return upgrade.Node{}, false
}

// addsNoVersion reports whether a unit has reached the goal already, and n can join it although the
// last complete version no longer runs anywhere. A rollback would then add a third version.
func (q updateQueue) addsNoVersion(n upgrade.Node) bool {
	goal := q.r.To.Target
	return slices.ContainsFunc(q.running, func(o upgrade.Node) bool { return o.At(q.r.Part, goal) }) &&
		q.r.KeepsTwoVersions(q.running, goal, goal, n)
}

// check returns whether n's update may begin. peers are the units that have the same goal.
func (q updateQueue) check(n upgrade.Node, peers []upgrade.Node) (verdict, *ferryman.Wait) {
	c, r := q.c, q.r
	database := r.Part == ferryman.PartDatabase
	waiting := func(gate upgrade.Gate) *ferryman.Wait {
		return wait(gate.Code, n.ID(), "the update of %s is waiting: %s", n.Name(), gate.Reason)
	}
	switch first := q.otherTier(n, peers); {
	case q.isOpen(n):
		return skipUnit, nil
	case database && first != "":
		return stopQueue, wait("tier", n.ID(), "service %s on %s will be updated after %s", n.Slot, n.Name(), first)
	case database && facts.NothingInstalled(n): // repair installs all new nodes at once
		return skipUnit, wait("installing", n.ID(), "%s is new and is not running its database yet", n.Name())
	case n.Member.Want != ferryman.WantActive || !n.View.Reachable:
		return skipUnit, wait("unreachable", n.ID(), "%s cannot be updated now: %s", n.Name(), n.Down)
	case database && awaitsReclone(c, n, r.Goal()):
		return skipUnit, wait("superseded", n.ID(), "%s will be updated once the primary accepts writes", n.Name())
	case n.Primary && len(q.open) > 0:
		return stopQueue, nil
	case database && isReconnecting(c, r, n):
		return skipUnit, wait("primary-first", n.ID(), "%s will be updated once it has reconnected to "+
			"the restarted primary", n.Name())
	}
	if gate := upgrade.Budget(c.Policy.MaxUnavailable, r.Part, r.Nodes(), q.open, n.ID()); !gate.Open() {
		return stopQueue, waiting(gate)
	}
	if gate := r.CheckPlacement(n, q.open); !gate.Open() {
		return skipUnit, waiting(gate)
	}
	if database {
		if other, gate := upgrade.Settled(c.Policy, c.Serving, n, c.Now); !gate.Open() && !c.AllNodesFailing() {
			return stopQueue, wait(gate.Code, other, "%s", gate.Reason)
		}
		return updateNow, nil
	}
	if leaver, ok := leavingVoter(c); ok {
		return stopQueue, wait("quorum", n.ID(), "the update of %s is waiting for %s, which is leaving, "+
			"to give up its Raft vote", n.Name(), leaver.Name())
	}
	if gate := upgrade.Quorum(c.Nodes, n.ID()); !gate.Open() {
		return stopQueue, waiting(gate)
	}
	return updateNow, nil
}

// otherTier names a service of another tier that must be updated before n, or returns "". Dead
// nodes are updated when they return.
func (q updateQueue) otherTier(n upgrade.Node, peers []upgrade.Node) string {
	for _, other := range peers {
		if !q.c.IsDead(other) && other.Member.Want != ferryman.WantLeaving && q.tier(other) < q.tier(n) {
			return other.Slot + " on " + other.Name()
		}
	}
	for _, other := range q.c.Nodes {
		update := q.open[other.ID()]
		if update.Part == ferryman.PartDatabase && q.tier(q.c.Unit(other, update.Service)) != q.tier(n) {
			return update.Service + " on " + other.Name()
		}
	}
	return ""
}
