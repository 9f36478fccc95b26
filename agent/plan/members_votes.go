package plan

import (
	"cmp"
	"slices"

	"ferryman/agent/plan/internal/facts"
	"ferryman/model"
	"ferryman/upgrade"
)

// seats classifies the staying nodes by their Raft vote.
type seats struct {
	voters     []upgrade.Node // live ones
	deadVoters []upgrade.Node
	candidates []upgrade.Node // non-voters that could be given a vote
	target     int            // the number of voters that there should be
}

func countSeats(c *facts.Cluster) (s seats) {
	for _, n := range c.Staying {
		update := c.Updates()[n.ID()]
		demotedForRestart := update.Part == model.PartAgents && update.Voter
		switch {
		case n.Suffrage == model.Voter && c.IsDead(n):
			s.deadVoters = append(s.deadVoters, n)
		case n.Suffrage == model.Voter || demotedForRestart:
			s.voters = append(s.voters, n)
		case n.Suffrage == model.Nonvoter && n.Member.Want == model.WantActive && !n.Member.IsTemporary() &&
			n.View.CaughtUp && n.View.Reachable && !n.Updating && !c.IsReportedLost(n.ID()):
			s.candidates = append(s.candidates, n)
		}
	}
	s.target = min(c.View.Limits.MaxVoters, len(s.voters)+len(s.candidates))
	if s.target%2 == 0 {
		s.target--
	}
	return s
}

// compareZones orders nodes by the number of voters in their zones.
func (s seats) compareZones(a, b upgrade.Node) int {
	voters := func(zone string) int {
		return facts.Tally(s.voters, func(n upgrade.Node) bool { return n.Member.Zone == zone })
	}
	return voters(a.Member.Zone) - voters(b.Member.Zone)
}

// canSpreadFurther reports whether moving a vote to a candidate would even out the zones, as it
// does if the last zone's host joined last. The move needs every voter.
func (s seats) canSpreadFurther() bool {
	all := slices.Concat(s.voters, s.candidates)
	if len(s.candidates) == 0 || len(s.voters) < 3 || slices.ContainsFunc(all, func(n upgrade.Node) bool {
		return n.Member.Zone == "" || !n.View.Reachable || n.Member.Want != model.WantActive
	}) {
		return false
	}
	return s.compareZones(slices.MaxFunc(s.voters, s.compareZones), slices.MinFunc(s.candidates, s.compareZones)) >= 2
}

// balanceVotes keeps an odd number of voters, at most maxVoters, spread over the zones. It makes
// one change at a time, and adds a voter before it removes a dead one.
func balanceVotes(c *facts.Cluster, p *proposal) {
	if c.View.Limits.MaxVoters == 0 {
		return
	}
	s := countSeats(c)
	settled := len(s.deadVoters) == 0 && leavingVoter(c) == nil && len(c.Updates()) == 0
	switch live, dead := len(s.voters), len(s.deadVoters); {
	case live < s.target:
		changeRaft(c, p, model.OpVote, slices.MinFunc(s.candidates, s.compareZones).ID())
	case settled && live == 1 && isOnlyVoteFor(c, s, s.candidates):
		changeRaft(c, p, model.OpVote, c.State.Primary.Node)
	case settled && live == 2 && isOnlyVoteFor(c, s, s.voters) && c.View.Self != c.State.Primary.Node:
		p.attempt(c, model.Step{
			Op: model.OpTransfer, Node: c.View.Self, Args: model.Args{To: c.State.Primary.Node}, Deadline: shortDeadline,
		}, 0)
	case settled && live > s.target:
		demoteSurplusVoter(c, p, s)
	case settled && s.canSpreadFurther() && len(c.State.Turns) == 0: // the surplus is demoted next
		changeRaft(c, p, model.OpVote, slices.MinFunc(s.candidates, s.compareZones).ID())
	case dead > 0 && live >= 3 && live+dead > s.target:
		if id := s.deadVoters[0].ID(); upgrade.WithoutVote(c.Nodes, id).Open() {
			changeRaft(c, p, model.OpDemote, id)
		}
	}
}

// isOnlyVoteFor reports whether the cluster can have only one voter, and a working primary is among
// nodes. The primary should be that voter: otherwise, losing the voter's host would leave a
// restarted primary read-only. Moving the vote takes a new vote, a leader transfer and a demotion.
func isOnlyVoteFor(c *facts.Cluster, s seats, nodes []upgrade.Node) bool {
	self, _ := c.Node(c.View.Self)
	return s.target == 1 && min(len(c.Staying), c.View.Limits.MaxVoters) < 3 && facts.PrimaryHealthy(c) &&
		self.Member.Want == model.WantActive && // a second voter that stops would cost the quorum
		slices.ContainsFunc(nodes, func(n upgrade.Node) bool { return n.Primary && n.Member.Want == model.WantActive })
}

// demoteSurplusVoter demotes the newest reachable follower of the zone with the most voters.
func demoteSurplusVoter(c *facts.Cluster, p *proposal, s seats) {
	followers := slices.DeleteFunc(slices.Clone(s.voters), func(n upgrade.Node) bool {
		return n.Leader || !n.View.Reachable
	})
	if len(followers) == 0 {
		return
	}
	surplus := slices.MaxFunc(followers, func(a, b upgrade.Node) int {
		return cmp.Or(facts.NumberPlacements(a.InTurn)-facts.NumberPlacements(b.InTurn), s.compareZones(a, b), a.Member.Joined.Compare(b.Member.Joined))
	})
	if gate := upgrade.WithoutVote(c.Nodes, surplus.ID()); !gate.Open() {
		p.add(wait(gate.Code, surplus.ID(), "%s cannot give up its Raft vote yet: %s", surplus.Name(), gate.Reason).
			With(bringVotersBack))
		return
	}
	changeRaft(c, p, model.OpDemote, surplus.ID())
}

// leavingVoter returns a leaving member that still has its vote, or nil.
func leavingVoter(c *facts.Cluster) *upgrade.Node {
	return firstNode(c.Nodes, func(n upgrade.Node) bool {
		return n.Member.Want == model.WantLeaving && n.Suffrage == model.Voter
	})
}
