package plan

import (
	"cmp"
	"maps"
	"slices"
	"strings"
	"time"

	"ferryman/agent/plan/internal/disruption"
	"ferryman/agent/plan/internal/facts"
	"ferryman/model"
	"ferryman/model/remedy"
	"ferryman/upgrade"
)

// preflightLifetime is how long before its node's update a preflight may have run.
const preflightLifetime = time.Minute

// updateQueue chooses the units to which a rollout assigns its goal in this pass.
type updateQueue struct {
	c    *facts.Cluster
	r    facts.Rollout
	due  []upgrade.Node                    // the units that have not reached the goal, in order
	open map[model.NodeID]model.NodeUpdate // includes the updates begun in this pass
}

// beginUpdates begins as many node updates as the rollout's gates and the budget allow.
func beginUpdates(c *facts.Cluster, p *proposal, r facts.Rollout, remaining []upgrade.Node) {
	if w := whyNoUpdateBegins(c, r, p.steps); w != nil {
		p.add(w)
		return
	}
	q := updateQueue{c, r, remaining, map[model.NodeID]model.NodeUpdate{}}
	maps.Copy(q.open, c.Updates())
	if upgrade.Order(r.Part, c.Tiers, q.due); r.Part == model.PartDatabase && c.HasRoles() {
		q.due = dueByRole(c, r, q.due)
	}
	limit, waves := c.Policy.MaxUnavailable, formsWaves(c, q.due[0])
	if r.Part == model.PartAgents || c.HasRoles() && !waves {
		limit = 1 // an agent may be a voter, and the quorum is judged again once it is back
	}
	for _, n := range q.due {
		// Check the budget before n joins a wave; an update may set parameters long before its
		// stop.
		cannotJoin := waves && len(q.open) > 0 &&
			!disruption.Preview(c, disruption.Action{Kind: disruption.Change, Node: n.ID(), Slot: n.Slot, Purpose: disruption.Update}, q.stops()...).Open()
		if _, open := q.open[n.ID()]; open || len(q.open) >= limit || cannotJoin {
			continue
		}
		u := newUpdate(c, n, model.NodeUpdate{Part: r.Part, Service: n.Slot, Goal: r.Goal(), FirstStep: c.State.LastStep + 1})
		if w, othersWait := q.check(u); w != nil {
			if p.add(w); othersWait {
				return
			}
			continue
		}
		var outdated []preparation
		for _, o := range q.due { // the first of a wave would not wait for the preflights of the others
			if o.ID() == n.ID() && o.Slot == n.Slot || waves && len(q.open) == 0 && facts.Serves(c, o) {
				outdated = append(outdated, preflights(c, r, o, c.Now.Add(-preflightLifetime))...)
			}
		}
		if len(outdated) > 0 && facts.Serves(c, n) {
			prepare(c, p, r, outdated)
			return
		}
		q.open[n.ID()] = u.NodeUpdate
		p.transition(model.Transition{
			Kind: model.TransitionBeginUpdate, Node: n.ID(), Slot: n.Slot, Part: r.Part, Goal: r.Goal(),
			BootID: n.View.Status.BootID, Voter: n.Suffrage == model.Voter,
		})
		if n.Primary {
			return
		}
	}
}

// stops returns what the open updates will take down.
func (q updateQueue) stops() (all []disruption.Action) {
	for _, id := range slices.Sorted(maps.Keys(q.open)) {
		all = append(all, disruption.Action{Node: id, Slot: q.open[id].Service})
	}
	return all
}

// whyNoUpdateBegins returns why no node update may begin at all, or nil.
func whyNoUpdateBegins(c *facts.Cluster, r facts.Rollout, proposed []model.Step) *model.Wait {
	if gate := upgrade.Gates(c.State, r.Part, r.PartProgress, r.Updated(), c.Now); !gate.Open() {
		return gate.Wait("")
	}
	for _, n := range c.Nodes {
		if r.Part == model.PartDatabase && !c.HasRoles() && isBeingTornDown(c, n, proposed) {
			return wait("leave", n.ID(), "the rollout is waiting for %s to leave the cluster", n.Name())
		}
	}
	if change := facts.RoleChangeBeforeUpdates(c); change != "" {
		return wait(change, "", "the rollout is waiting for the %s to finish", change)
	}
	return cmp.Or(whyBackupsHoldRollout(c, r), awaitNodeRequests(c), awaitHosts(c))
}

// check returns why u may not begin, or nil, and whether the units after it must wait too.
func (q updateQueue) check(u nodeUpdate) (w *model.Wait, othersWait bool) {
	c, r, n := q.c, q.r, u.n
	switch first := q.otherTier(n); {
	case n.Member.Want != model.WantActive || !n.View.Reachable:
		return wait("unreachable", n.ID(), "%s cannot be updated now: %s", u.name(), n.Down).With(n.Recovery()), false
	case r.Part == model.PartAgents:
		w = q.checkAgent(u)
		return w, w != nil
	case c.HasRoles():
		return cmp.Or(whyTopologyHoldsUpdate(c, r, n), u.blocker(u.next(), q.stops()...)), false
	case first != "":
		return wait("tier", n.ID(), "service %s on %s will be updated after %s", n.Slot, n.Name(), first), true
	case facts.NothingInstalled(n): // repair installs all new nodes at once
		return wait("installing", n.ID(), "%s is new and is not running its database yet", n.Name()), false
	case n.Primary && (len(q.open) > 0 || q.awaitsReplicas(u)):
		return wait("budget", n.ID(), "the primary %s will be updated after its replicas%s",
			n.Name(), upgrade.Detail(n.Down)), true
	case isReconnecting(c, r, n):
		return wait("primary-first", n.ID(), "%s will be updated once it has reconnected to "+
			"the restarted primary", n.Name()), false
	}
	if w := cmp.Or(u.blocker(u.next(), q.stops()...), q.checkVersions(n)); w != nil {
		return w, w.Code == "budget"
	}
	if u.onlyReloadsAccess() {
		return nil, false
	}
	if other, gate := upgrade.Settled(c.Policy, disruption.ExcuseLaterTiers(c, c.Serving, n), n, c.Now); !gate.Open() {
		return gate.Wait(other), true
	}
	return nil, false
}

// awaitsReplicas reports whether the primary's update u must wait for those of working replicas.
// A primary that is down goes first only once it has failed to restart on its current version.
func (q updateQueue) awaitsReplicas(u nodeUpdate) bool {
	c, svc := q.c, q.c.PrimaryService()
	if !svc.Up() {
		return q.r.Status == model.PartOpen && !keepsFailing(c, u.n, svc) && !c.IsFailing(u.n.ID())
	}
	inPlace := svc.LastKnown().Writable && upgrade.RestartsInPlace(c.Policy, svc)
	return (u.n.Down == "" || inPlace) && !primaryGoesFirst(c, q.r) && u.replicasRemain()
}

func (q updateQueue) checkAgent(u nodeUpdate) *model.Wait {
	c, n := q.c, u.n
	gate := upgrade.Budget(c.Policy.MaxUnavailable, u.Part, q.r.Nodes(), q.open, n.ID())
	if leaver := leavingVoter(c); leaver != nil && gate.Open() {
		return wait("quorum", n.ID(), "the update of %s is waiting for %s, which is leaving, "+
			"to give up its Raft vote", n.Name(), leaver.Name())
	}
	if gate = cmp.Or(gate, upgrade.Quorum(c.Nodes, n.ID())); !gate.Open() {
		return gate.Prefixed("the update of %s is waiting: ", n.Name()).Wait(n.ID())
	}
	for _, o := range q.r.Updated() { // the budget has judged those that are unreachable
		if q.r.Status == model.PartOpen && o.View.Reachable && !o.HealthyFor(u.Part, c.Policy.MinHealthy, c.Now) {
			return wait("min-healthy", o.ID(), "%s will be updated after the agent on %s has run for %s",
				n.Name(), o.Name(), c.Policy.MinHealthy)
		}
	}
	return u.blocker(u.next(), q.stops()...)
}

// checkVersions returns a wait if updating n would add a third version to the cluster, and no
// preflight has confirmed that it works with each version that is already there. A service that
// cannot start does not count, because only the rollout may be able to repair it.
func (q updateQueue) checkVersions(n upgrade.Node) *model.Wait {
	goal, compared := q.r.Goal().Target.Version, map[string]bool{}
	if q.r.Status != model.PartOpen || q.r.Continue || goal == "" || !facts.Serves(q.c, n) {
		return nil
	}
	for o, svc := range facts.Services(q.r.Units(q.r.Nodes())) {
		if v := svc.Selected.Version; v == goal {
			return nil
		} else if v != "" && (o.ID() != n.ID() || o.Slot != n.Slot) && !cannotStart(q.c, *o, *svc) {
			compared[v] = compared[v] || hasPassed(q.c.Steps.LastClosed(o.ID(), svc.Slot, model.OpPreflight, q.r.FirstStep))
		}
	}
	if len(compared) < 2 || !slices.Contains(slices.Collect(maps.Values(compared)), false) {
		return nil
	}
	return wait("versions", n.ID(), "version %s on %s would run beside versions %s, and no preflight check "+
		"has confirmed that they work together",
		goal, n.Name(), strings.Join(slices.Sorted(maps.Keys(compared)), " and ")).
		With(remedy.Run(model.RequestContinue).If("they do"))
}

// cannotStart reports whether a service is seen to be down after MaxAttempts crashes or failed
// starts.
func cannotStart(c *facts.Cluster, n upgrade.Node, svc model.ServiceStatus) bool {
	if restarts, _ := facts.CrashLoop(c, n.ID(), svc); restarts >= facts.MaxAttempts {
		return n.View.Reachable && !svc.LastKnown().Healthy && !facts.IsMakingProgress(c, n)
	}
	starts := c.Steps.Starts(n.ID(), svc.Slot)
	return n.View.Reachable && !svc.Up() && len(starts) >= facts.MaxAttempts &&
		!slices.ContainsFunc(starts[len(starts)-facts.MaxAttempts:], func(st model.Step) bool {
			return st.Open() || st.Outcome.Status != model.StatusFailed
		})
}

// otherTier names a service of another tier that must be updated before n, or returns "". Dead
// nodes are updated when they return.
func (q updateQueue) otherTier(n upgrade.Node) string {
	tier := func(n upgrade.Node) int { return upgrade.TierOf(q.c.Tiers, n) }
	for _, other := range q.due {
		if !q.c.IsDead(other) && tier(other) < tier(n) {
			return other.Slot + " on " + other.Name()
		}
	}
	for _, other := range q.c.Nodes {
		update := q.open[other.ID()]
		if update.Part == model.PartDatabase && tier(q.c.Unit(other, update.Service)) != tier(n) {
			return update.Service + " on " + other.Name()
		}
	}
	return ""
}
