package plan

import (
	"cmp"
	"slices"
	"time"

	"ferryman"
	"ferryman/upgrade"
)

// begin opens passages as far as gates and budget allow.
func (x *situation) begin(p *proposal, part ferryman.Part, pp ferryman.PartProgress, left []upgrade.Node) {
	if g := upgrade.Gates(x.s, part, pp, x.of(part), x.now); !g.Open() {
		p.wait(g.Code, "", "%s", g.Reason)
		return
	}
	for _, n := range x.nodes {
		if part == ferryman.PartDatabase && x.tornDown(n, p) {
			p.wait("leave", n.ID(), "the next node waits until %s has left", n.Name())
			return
		}
	}
	if what := x.changing(); what != "" {
		p.wait(what, "", "the next node waits for the end of the %s", what)
		return
	}
	if x.yieldToRequests(p) {
		return
	}
	upgrade.Order(part, x.tiers, left)
	all := left // who has to go back first does not wait for its turn
	if part == ferryman.PartDatabase {
		left = x.inTurn(p, pp, left)
	}
	open := map[ferryman.NodeID]ferryman.Passage{}
	for id, pg := range x.passages() {
		open[id] = pg
	}
	budget := x.policy.MaxUnavailable
	if part == ferryman.PartAgents {
		budget = 1 // each is a vote: the next one's quorum is judged once this one is back
	}
	from, runs := pp.From.Target, x.units(part, x.nodes)
	if part == ferryman.PartDatabase && pp.Status == ferryman.PartOpen && x.unsound(from) {
		from = ferryman.Target{} // nothing is carried there: those go first that leave two versions
		runs = slices.DeleteFunc(slices.Clone(runs), x.givenUp)
		rank := func(n upgrade.Node) int {
			if x.two(part, runs, from, pp.To.Target, n) {
				return 0
			}
			return 1
		}
		slices.SortStableFunc(left, func(a, b upgrade.Node) int {
			return cmp.Or(cmp.Compare(upgrade.TierOf(x.tiers, a), upgrade.TierOf(x.tiers, b)), cmp.Compare(rank(a), rank(b)))
		})
	}
	for _, n := range left {
		if len(open) >= budget {
			return
		}
		goal, before := pp.Goal(), left
		if !pp.First && !x.two(part, runs, from, goal.Target, n) {
			back, ok := x.collapse(part, pp, all, open)
			ok = ok && from.Equal(pp.From.Target)
			if !ok {
				p.wait("versions", n.ID(), "%s waits: carrying it to %s would make three versions, and those that run another cannot be carried back now", n.Name(), version(goal.Target))
				return
			}
			n, goal = back, pp.From
			before = slices.DeleteFunc(slices.Clone(left), func(o upgrade.Node) bool { return o.At(part, goal.Target) })
		}
		if _, already := open[n.ID()]; already {
			continue
		}
		if first := x.earlier(n, before, open); part == ferryman.PartDatabase && first != "" {
			p.wait("tier", n.ID(), "%s of %s is carried after %s", n.Slot, n.Name(), first)
			return
		}
		if part == ferryman.PartDatabase && fresh(n) {
			p.wait("installing", n.ID(), "%s is new and does not run its database yet", n.Name())
			continue
		}
		if n.Member.Want != ferryman.WantActive || !n.View.Reachable {
			p.wait("unreachable", n.ID(), "%s is to be carried and cannot be: %s", n.Name(), n.Down)
			continue
		}
		if n.Primary && len(open) > 0 {
			return
		}
		if g := upgrade.Budget(x.policy.MaxUnavailable, part, x.of(part), open, n.ID()); !g.Open() {
			p.wait(g.Code, n.ID(), "%s waits: %s", n.Name(), g.Reason)
			return
		}
		if g := x.apart(part, n, open); !g.Open() {
			p.wait(g.Code, n.ID(), "%s waits: %s", n.Name(), g.Reason)
			continue
		}
		if part == ferryman.PartAgents {
			if leaver, ok := x.votingLeaver(); ok {
				p.wait("quorum", n.ID(), "%s waits until %s has given up its vote", n.Name(), leaver.Name())
				return
			}
			if g := upgrade.Quorum(x.nodes, n.ID()); !g.Open() {
				p.wait(g.Code, n.ID(), "%s waits: %s", n.Name(), g.Reason)
				return
			}
		} else if o, g := upgrade.Settled(x.policy, x.serve, n, x.now); !g.Open() {
			p.wait(g.Code, o, "%s", g.Reason)
			return
		}
		open[n.ID()] = ferryman.Passage{Part: part, Service: n.Slot}
		p.move(ferryman.Transition{Kind: ferryman.MoveBeginPassage, Node: n.ID(), Slot: n.Slot, Part: part, Goal: goal,
			BootID: n.View.Status.BootID, Voter: n.Suffrage == ferryman.Voter})
	}
}

// apart says whether n may be taken down beside what is down, and beside those that are carried.
func (x *situation) apart(part ferryman.Part, n upgrade.Node, open map[ferryman.NodeID]ferryman.Passage) upgrade.Gate {
	if part == ferryman.PartAgents {
		return upgrade.Gate{}
	}
	nodes := slices.Clone(x.of(part))
	for i, o := range nodes {
		pg, carried := open[o.ID()]
		if nodes[i].Carried = carried; !carried {
			continue
		}
		services := slices.Clone(o.View.Status.Services)
		for j := range services {
			if pg.Service == "" || pg.Service == services[j].Slot {
				services[j].Instance.Healthy = false
			}
		}
		nodes[i].View.Status.Services = services
	}
	return upgrade.Apart(nodes, n)
}

// earlier names what comes before n, as it is of another tier: one goes after the other. What is
// dead is carried when it comes back.
func (x *situation) earlier(n upgrade.Node, left []upgrade.Node, open map[ferryman.NodeID]ferryman.Passage) string {
	for _, o := range left {
		if !x.dead(o) && o.Member.Want != ferryman.WantLeaving && upgrade.TierOf(x.tiers, o) < upgrade.TierOf(x.tiers, n) {
			return o.Slot + " of " + o.Name()
		}
	}
	for id, pg := range open {
		if o, ok := x.node(id); ok && pg.Part == ferryman.PartDatabase && upgrade.TierOf(x.tiers, x.unit(o, pg.Service)) != upgrade.TierOf(x.tiers, n) {
			return pg.Service + " of " + o.Name()
		}
	}
	return ""
}

// votingLeaver is a member on its way out that still has its vote.
func (x *situation) votingLeaver() (upgrade.Node, bool) {
	for _, n := range x.nodes {
		if n.Member.Want == ferryman.WantLeaving && n.Suffrage == ferryman.Voter {
			return n, true
		}
	}
	return upgrade.Node{}, false
}

// collapse finds a node that runs neither the last complete version nor the
// goal, after one rollout superseded another: it goes back first, so that
// never three versions of one thing run.
func (x *situation) collapse(part ferryman.Part, pp ferryman.PartProgress, left []upgrade.Node, open map[ferryman.NodeID]ferryman.Passage) (upgrade.Node, bool) {
	for _, n := range left {
		if _, already := open[n.ID()]; !already && !n.At(part, pp.From.Target) && n.View.Reachable && n.Member.Want == ferryman.WantActive &&
			x.two(part, x.units(part, x.nodes), pp.From.Target, pp.From.Target, n) {
			return n, true
		}
	}
	return upgrade.Node{}, false
}

// unsound tells that a version does not hold: a database was started with it three times
// within ten minutes, and none runs it well.
func (x *situation) unsound(t ferryman.Target) bool {
	if t.Version == "" {
		return false
	}
	for _, n := range x.serve {
		for _, s := range n.View.Status.Services {
			if s.Launched.Version == t.Version && s.Instance.Running && s.Instance.Healthy {
				return false
			}
		}
	}
	for _, n := range x.serve {
		for _, svc := range n.Member.Services {
			starts := x.tried(n.ID(), svc.Slot, ferryman.OpStart, 0)
			starts = slices.DeleteFunc(starts, func(st ferryman.Step) bool { return st.Args.Version != t.Version || !st.Outcome.Done() })
			for i := 2; i < len(starts); i++ {
				if starts[i].Since.Sub(starts[i-2].Since) < 10*time.Minute {
					return true
				}
			}
		}
	}
	return false
}

// givenUp tells that a node's database ended with a last complete version that does not hold,
// where the rollout's and that of others would make three. It is not started any more until it
// is carried, so that its version is none that runs. Without a primary each may be needed.
func (x *situation) givenUp(n upgrade.Node) bool {
	r := x.s.Rollout
	if !r.Open() {
		return false
	}
	pp := r.Parts[ferryman.PartDatabase]
	if !r.Parts[ferryman.PartAgents].Status.Done() || pp.Status != ferryman.PartOpen || pp.First || x.carried(n.ID()) {
		return false // it is not the next to be carried
	}
	if n.Primary || !n.View.Reachable || len(n.View.Status.Services) == 0 || !x.primaryService().Instance.Writable || x.changing() != "" {
		return false
	}
	for _, s := range n.View.Status.Services {
		last := x.lastClosed(n.ID(), s.Slot, ferryman.OpStart, 0)
		if !ended(s) || last != nil && last.Open() || s.Selected.Version != pp.From.Target.Version {
			return false
		}
	}
	return x.unsound(pp.From.Target) && !x.two(ferryman.PartDatabase, x.units(ferryman.PartDatabase, x.nodes), pp.From.Target, pp.To.Target, n)
}

// fresh tells that nothing was ever installed on a node: the rule of repair
// does that, on all newcomers at a time.
func fresh(n upgrade.Node) bool {
	for _, s := range n.View.Status.Services {
		if s.Up() || !s.Selected.Equal(ferryman.Target{}) {
			return false
		}
	}
	return n.View.Known
}
