package candidates

import (
	"cmp"
	"fmt"
	"slices"

	"ferryman/agent/plan/internal/facts"
	"ferryman/agent/state/ancestry"
	"ferryman/agent/state/proof"
	"ferryman/model"
	"ferryman/upgrade"
)

// This file describes the writes that a new primary lacks. Every description contains the word
// MISSING, on which users' alerts rely.

// DataLoss describes the writes that are or may be lost if winner is promoted, or returns "".
func (e Election) DataLoss(winner model.NodeID) string {
	i := slices.IndexFunc(e.Answers, func(h proof.Answer) bool { return h.Node == winner })
	h := e.Answers[i]
	var recorded string
	for _, w := range []model.Written{e.c.State.Written, e.c.State.Head} {
		if recorded == "" && facts.IsAhead(e.c, facts.InstanceAt(w.Place()), answered(h)) {
			recorded = lossSince(e.c, w, h.Place())
		}
	}
	return cmp.Or(
		ObservedLoss(e.c, h.Place()),
		recorded,
		e.unreplicatedWrites(h),
		e.writesOnPassedOverReplica(h),
		e.unobservedWrites(h),
		e.writesBeyondLowerBound(h),
	)
}

// MayLoseWrites reports whether a promotion of winner can lose acknowledged writes.
func (e Election) MayLoseWrites(winner model.NodeID) bool {
	return !e.KeepsAcknowledgedWrites(winner).Proven() && e.DataLoss(winner) != ""
}

// KeepsAcknowledgedWrites returns a statement that winner has every acknowledged write, if
// synchronous replication proves that, or else the zero value. What the old primary wrote beyond
// winner is then no loss.
func (e Election) KeepsAcknowledgedWrites(winner model.NodeID) model.KeptWrites {
	c := e.c
	h := e.Answers[slices.IndexFunc(e.Answers, func(h proof.Answer) bool { return h.Node == winner })]
	at := facts.PositionOf(c, answered(h))
	// A replica that has restarted may have come back with less than it confirmed.
	witnesses := facts.Tally(e.Answers, func(o proof.Answer) bool {
		return slices.Contains(proof.Holders(c.State), o.Node) && (e.neverReplicated(o) || len(o.Blockers) == 0 &&
			c.Copies.ComparePlaces(o.Place(), h.Place()).Contained() && e.KeptRunning(o.Node))
	})
	required := proof.RequiredAnswers(c.State)
	if !facts.ConfirmsEveryWrite(c) || required == 0 || witnesses < required || h.History != c.State.Primary.History || e.gaveUpReplica() ||
		slices.ContainsFunc(facts.Replicated(c), func(p ancestry.Rank) bool { return p.Ahead(at) }) {
		return model.KeptWrites{}
	}
	return model.KeptWrites{History: h.History, DeclaredDead: e.f.Dead}
}

// gaveUpReplica reports whether a replica was declared lost after the old primary was last seen, as
// by a revocation or `ferryman recover`. The answers that remain then prove nothing: that replica
// may have been alone in confirming the last writes.
func (e Election) gaveUpReplica() bool {
	s := &e.c.State
	if s.Recovered != nil && s.Members[e.f.From].Lost {
		return true
	}
	seen := facts.Later(s.Primary.Since, facts.Later(s.Written.At, e.c.View.Written.At))
	return slices.ContainsFunc(s.Events, func(event model.Event) bool {
		return event.Code == model.EventMemberLeaving && event.Bad && event.Node != e.f.From && event.Time.After(seen)
	})
}

// neverReplicated reports whether h is the answer of a new node whose first clone has not finished.
// It has confirmed no write.
func (e Election) neverReplicated(h proof.Answer) bool {
	c := e.c
	n, _ := c.Node(h.Node)
	clones := c.Steps.Attempts(h.Node, e.f.Slot, model.OpClone, 0)
	return h.History == "" && !c.ServiceOn(n).LastKnown().Initialised && c.Steps.Covers(n.Member.Joined) &&
		len(clones) > 0 && !clones[0].Args.Force && !clones.AnyDone() &&
		len(c.Steps.Attempts(h.Node, e.f.Slot, model.OpFollow, 0)) == 0 && len(c.Steps.Attempts(h.Node, e.f.Slot, model.OpPromote, 0)) == 0
}

// KeptRunning reports whether a replica still runs the process that streamed from the old primary.
// Steps cannot show that, because servers also start at boot, by Restart= and by hand.
func (e Election) KeptRunning(id model.NodeID) bool {
	svc, _ := e.c.View.Nodes[id].Status.Service(e.f.Slot)
	return svc.LastKnown().Running && slices.ContainsFunc(e.c.State.Members[e.f.From].Services, func(old model.Service) bool {
		return old.Slot == e.f.Slot && svc.StreamedFrom != nil && *svc.StreamedFrom == old.Address
	})
}

// ObservedLoss describes the writes that the leader saw on the primary and that a successor at the
// given place lacks, or returns "".
func ObservedLoss(c *facts.Cluster, at model.Place) string { return lossSince(c, c.View.Written, at) }

func lossSince(c *facts.Cluster, w model.Written, at model.Place) string {
	if w.Epoch == 0 || w.Epoch != c.State.Primary.Epoch || c.Copies.ComparePlaces(w.Place(), at).Contained() {
		return ""
	}
	lost := fmt.Sprintf("the writes that %s made up to %s", c.PrimaryName(), w.Place())
	if w.History == at.History {
		lost = fmt.Sprintf("%s that %s wrote after %s",
			model.DistanceText(at.History, ancestry.Lead(w.Place(), at)), c.PrimaryName(), at)
	}
	return fmt.Sprintf("data loss: %s (last seen at %s) are MISSING on the new primary; "+
		"any that %s still has will be preserved on its host when it rejoins", lost, facts.Clock(w.At), c.PrimaryName())
}

// UnknownLoss describes a possible loss of writes that this leader never observed.
func UnknownLoss(c *facts.Cluster) string {
	return fmt.Sprintf("possible data loss: the last writes of %s may be MISSING; the amount is unknown "+
		"because the current Raft leader, elected at %s, never saw that node accept writes",
		c.PrimaryName(), facts.Clock(c.View.Since))
}

// CrashLoss describes the loss that facts.MayHaveLostLastWrites cannot rule out.
func CrashLoss(c *facts.Cluster) string {
	return fmt.Sprintf("possible data loss: the exact position of the primary %s is unknown after its crash, so its last "+
		"writes may be MISSING", c.PrimaryName())
}

// unreplicatedWrites describes what the old primary reported beyond h.
func (e Election) unreplicatedWrites(h proof.Answer) string {
	for _, old := range e.Answers {
		if old.Node == e.f.From && len(old.Blockers) == 0 && e.c.Copies.ComparePlaces(old.Place(), h.Place()) == ancestry.Ahead {
			return fmt.Sprintf("data loss: %s that %s wrote after %s are MISSING on the new primary; "+
				"they will be preserved on its host when the old primary rejoins",
				model.DistanceText(h.History, ancestry.Lead(old.Place(), h.Place())), e.c.Name(old.Node), h.Place())
		}
	}
	return ""
}

// writesBeyondLowerBound describes a possible loss if another node's answer is only a lower bound.
func (e Election) writesBeyondLowerBound(h proof.Answer) string {
	winner, _ := e.c.Node(h.Node)
	for _, other := range e.Answers {
		n, _ := e.c.Node(other.Node)
		if loss := UnknownExcess(e.c, n, winner); loss != "" {
			return loss
		}
	}
	return ""
}

// UnknownExcess describes the writes that n may have beyond its lower bound and that next, the next
// primary, may lack. Otherwise it returns "".
func UnknownExcess(c *facts.Cluster, n, next upgrade.Node) string {
	if n.ID() == next.ID() || !ancestry.MayExceed(c.ServiceOn(n).LastKnown(), c.ServiceOn(next).LastKnown()) {
		return ""
	}
	return fmt.Sprintf("possible data loss: the exact position of %s is unknown after its crash, so its last "+
		"writes may be MISSING on %s; they will be preserved on its host when it rejoins", n.Name(), next.Name())
}

// writesOnPassedOverReplica describes what a replica that is never promoted has beyond h.
func (e Election) writesOnPassedOverReplica(h proof.Answer) string {
	for _, other := range e.Answers {
		n, _ := e.c.Node(other.Node)
		if !n.Settings.Promotable() && facts.IsAhead(e.c, answered(other), answered(h)) {
			return "data loss: writes that reached only " + e.c.Name(other.Node) +
				" (excluded from promotion) are MISSING"
		}
	}
	return ""
}

// unobservedWrites describes the possible loss of writes that this leader has not seen. The answers
// rule a loss out if they include the old primary's, or enough synchronous replicas.
func (e Election) unobservedWrites(h proof.Answer) string {
	c := e.c
	mostAdvanced := !slices.ContainsFunc(e.Answers, func(o proof.Answer) bool { return facts.IsAhead(c, answered(o), answered(h)) })
	primaryAnswered := slices.ContainsFunc(e.Answers, func(o proof.Answer) bool {
		return o.Node == c.State.Primary.Node && c.Copies.ComparePlaces(h.Place(), o.Place()) == ancestry.Equal
	})
	synchronous := facts.Tally(proof.Holders(c.State), e.hasAnswered)
	if required := proof.RequiredAnswers(c.State); mostAdvanced && required > 0 && synchronous >= required && !e.gaveUpReplica() {
		return ""
	}
	if mostAdvanced && primaryAnswered {
		if ancestry.MayHaveLostItsEnd(c.PrimaryService().LastKnown()) && facts.MayHaveLostLastWrites(c) {
			return CrashLoss(c)
		}
		return ""
	}
	if seen := c.View.Written; seen.Epoch == c.State.Primary.Epoch {
		return fmt.Sprintf("possible data loss: any writes that %s acknowledged after it was last seen, at %s, may be "+
			"MISSING; those that it still has will be preserved on its host when it rejoins", c.PrimaryName(), facts.Clock(seen.At))
	}
	return UnknownLoss(c)
}
