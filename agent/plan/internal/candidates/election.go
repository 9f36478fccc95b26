package candidates

import (
	"cmp"
	"fmt"
	"slices"

	"ferryman/agent/plan/election"
	"ferryman/agent/plan/internal/facts"
	"ferryman/agent/state/ancestry"
	"ferryman/agent/state/proof"
	"ferryman/model"
	"ferryman/upgrade"
)

// Election chooses a failover's new primary from the positions that the nodes reported after the
// old primary was fenced.
type Election struct {
	c *facts.Cluster
	f *model.Failover
	// Answers has the newest answer of each node, the most advanced first.
	Answers []proof.Answer
}

// NewElection returns the election of the failover in progress.
func NewElection(c *facts.Cluster) Election {
	return Election{c: c, f: c.State.Failover, Answers: proof.Survey(c.State)}
}

// answered returns an answer as an instance, for comparisons.
func answered(h proof.Answer) model.Instance {
	return model.Instance{Initialised: h.History != "", History: h.History, Position: h.Position}
}

func (e Election) hasAnswered(id model.NodeID) bool {
	return slices.ContainsFunc(e.Answers, func(h proof.Answer) bool { return h.Node == id })
}

// Verdict returns the node to promote, or why there is none.
func (e Election) Verdict() election.Verdict {
	if e.f.Cause == model.CauseForced { // the old primary keeps its role only if no replica can take it
		if v := e.decide(e.f.From); v.Outcome == election.Promote || v.Outcome == election.CatchUp {
			return v
		}
	}
	return e.decide("")
}

// decide holds the election without the answer of the node except.
func (e Election) decide(except model.NodeID) election.Verdict {
	c, last := e.c, e.c.PrimaryService().LastKnown()
	evidence, policy := election.Evidence{Reached: facts.Reached(c)}, facts.ElectionPolicy(c)
	for _, h := range e.Answers {
		if n, ok := c.Node(h.Node); ok && h.Node != except {
			evidence.Nodes = append(evidence.Nodes, e.contender(n, h))
		}
	}
	policy.Named, policy.Consent = e.f.To, e.f.By != ""
	policy.Head = primaryHead(c)
	v := election.Decide(e.withoutUnknown(evidence), policy)
	if v.Outcome != election.Promote { // a replica that may take over can be behind one that may not
		v = election.Decide(evidence, policy)
	}
	// Another attempt with the old primary is better than waiting for consent to lose its writes,
	// even if it would reject new ones: once it is promoted, the replicas can catch up.
	failed := c.Steps.PromotionFailures(e.f.From)
	if v.Lag > 0 && c.PrimaryReachable() && last.Running && len(failed) > 0 {
		policy.Named = e.f.From
		switch again, pause := election.Decide(evidence, policy), facts.Backoff(len(failed)-1); {
		case again.Outcome != election.Promote:
		case pause == 0 || c.Elapsed(failed.Last().Outcome.Ended) >= pause:
			return again
		default:
			v.Reason = fmt.Sprintf("its own promotion has failed %d times and will be retried within %s; %s", len(failed), pause, v.Reason)
		}
	}
	const unsynchronized = "the primary's latest commits may not have been synchronous although durability is required"
	switch unprotected := policy.Unconfirmed && !policy.Consent; {
	case v.Node == "":
		v.Reason = "no replica is responding"
	case v.Lag > 0 && unprotected:
		v.Reason += ", and " + unsynchronized
	case v.Lag > 0:
		v.Reason += fmt.Sprintf(", which exceeds maxLagBytes (%s)", policy.MaxLag)
	case v.Outcome == election.Promote && unprotected && v.Node != e.f.From && !c.PrimaryReachable() && last.History == "":
		v.Outcome, v.Reason = election.NeedsConsent, "the last position of "+c.PrimaryName()+" is unknown, and "+unsynchronized
	}
	return v
}

// primaryHead returns the last known place of the primary's data in its history, if any. A server
// that is loading reports none, and neither does a stopped or hung one after its agent's restart.
func primaryHead(c *facts.Cluster) model.Place {
	p, in := c.State.Primary, c.PrimaryService().LastKnown()
	head := in.Place()
	if head.History == "" && (in.Initialised || !c.View.Nodes[p.Node].Known) {
		head = c.Copies.ElectedAt()
		for _, w := range []model.Written{c.State.Head, c.View.Written} {
			if w.Epoch == p.Epoch && w.History != "" {
				head = w.Place()
			}
		}
	}
	if head.History != cmp.Or(p.History, p.Before) {
		return model.Place{}
	}
	return head
}

// contender returns n, whose answer is h, as a node of the election.
func (e Election) contender(n upgrade.Node, h proof.Answer) election.Node {
	c := e.c
	in, live := c.LiveInstance(n)
	node := facts.Contender(c, n, facts.PositionOf(c, answered(h)))
	if h.Rank == proof.RankUnreported || e.f.By != "" && e.isFromUnreportedPromotion(h) {
		node.Order = ancestry.Newest
	} else {
		node.Inconclusive = e.whyInconclusive(h, in)
	}
	node.Candidate = n.Member.Want != model.WantMaintenance && !n.Member.Lost
	node.Ineligible, node.Failed = e.objection(n, h), n.Primary
	node.Replicates = live && !n.Primary && node.Order > 0 && len(h.Blockers) == 0 && (node.Excluded || !in.Diverged)
	node.Supplies = e.isUnavailable(n, node) || node.Excluded && e.doubtsCandidates()
	// State.CannotReplace decides whether the extra writes of a broken node may be given up.
	switch {
	case len(h.Blockers) > 0 && !node.Excluded:
		node.Dispensable = true
	case n.Primary && e.f.By == "":
		node.Dispensable = !n.View.Reachable || !in.Running || c.Steps.LastPromotionFailed(n.ID())
	case n.Primary:
		node.Dispensable = in.Refuses != ""
	}
	return node
}

// isUnavailable reports whether n cannot be promoted for a reason that concerns neither its data
// nor its settings. Unlike an excluded node's, its extra writes must not be given up.
func (e Election) isUnavailable(n upgrade.Node, node election.Node) bool {
	lacksLease := e.c.State.Primary.Lease != nil && e.c.ServiceOn(n).Unit.Unfit != ""
	return n.Incompatible != "" || !node.Excluded && (!node.Candidate || e.c.IsDeparting(n) || lacksLease)
}

// withoutUnknown returns the evidence with every replica ranked below the old primary if that could
// resume, its answer is a lower bound, and their comparison is unknown.
func (e Election) withoutUnknown(evidence election.Evidence) election.Evidence {
	c := e.c
	old, _ := c.Node(e.f.From)
	own, live := c.LiveInstance(old)
	i := slices.IndexFunc(e.Answers, func(h proof.Answer) bool { return h.Node == e.f.From && h.LowerBound && len(h.Blockers) == 0 })
	if i < 0 || !live || e.f.By != "" || c.Steps.LastPromotionFailed(e.f.From) {
		return evidence
	}
	evidence.Nodes = slices.Clone(evidence.Nodes)
	for j, node := range evidence.Nodes {
		if n, _ := c.Node(node.ID); !n.Primary && !facts.MayReplace(c, c.ServiceOn(n).LastKnown(), own) {
			evidence.Nodes[j].Rank = node.Below(e.Answers[i].Place())
		}
	}
	return evidence
}

// doubtsCandidates reports whether every promotable replica has restarted, and so may have lost
// writes that it confirmed. That is rare, so fetching them is given up after MaxAttempts.
func (e Election) doubtsCandidates() bool {
	return proof.RequiredAnswers(e.c.State) > 0 && !slices.ContainsFunc(e.Answers, func(h proof.Answer) bool {
		n, _ := e.c.Node(h.Node)
		fetches := e.c.Steps.Attempts(h.Node, e.f.Slot, model.OpFollow, e.f.Survey)
		return n.Settings.Promotable() && e.KeptRunning(h.Node) || len(fetches) >= facts.MaxAttempts && !fetches.Last().Open()
	})
}

// isFromUnreportedPromotion reports whether h is on an unrecorded history that the last promotion,
// which has no outcome, must have started: the promoted node is on it, or a replica that streamed
// from that node, or no other history can be the promotion's. State.CannotReplace cannot see that,
// so it takes an operator's consent to promote this node.
func (e Election) isFromUnreportedPromotion(h proof.Answer) bool {
	last, _, unreported := e.c.Copies.Unreported()
	if !unreported || !e.c.Copies.IsUnrecorded(h.History) {
		return false
	}
	// A Redis server gets a new ID when it restarts, and a replica before it has caught up.
	behind := slices.ContainsFunc(e.Answers, func(o proof.Answer) bool {
		return ancestry.Lead(o.Place(), h.Place()) > 0 && (o.Rank > proof.RankOther || h.Node == last.Node && o.History != h.History)
	})
	onlyOne := !slices.ContainsFunc(e.Answers, func(o proof.Answer) bool {
		// A promoted node that is behind may have lost its new history in a crash.
		neverPromoted := o.Node == last.Node &&
			(ancestry.Lead(h.Place(), o.Place()) == 0 || !e.c.Steps.RestartedSince(e.c.Steps.ByID(last.Step)))
		return o.History != "" && o.History != h.History && (!e.c.Copies.IsRecorded(o.History) || neverPromoted)
	})
	return !behind && slices.ContainsFunc(e.Answers, func(o proof.Answer) bool {
		n, _ := e.c.Node(o.Node)
		wasReplica := e.c.ServiceOn(n).LastKnown().Role != model.RolePrimary && !e.c.Steps.MayHaveOwnHistory(o.Node)
		followed := e.KeptRunning(o.Node) || onlyOne && wasReplica
		return o.History == h.History && e.promotedByHand(o) == "" && (o.Node == last.Node || last.Node == e.f.From && followed)
	})
}

// objection returns why n, whose answer is h, must not be promoted, or "".
func (e Election) objection(n upgrade.Node, h proof.Answer) string {
	if n.Incompatible != "" {
		return n.WhyNotPromotable()
	}
	if e.c.IsDeparting(n) && !n.Primary {
		return n.Name() + " is being removed from the cluster, which stops its agent"
	}
	objection := cmp.Or(
		proof.CannotReplace(e.c.State, h.Node),
		e.promotedByHand(h),
		e.regressedSinceAnswer(n, h),
		e.lastOfLeavingReplicas(n),
		e.beforePromotionPoint(h),
		e.behindUnansweredReplica(h),
	)
	if objection == "" && e.c.State.Primary.Lease != nil {
		return e.c.ServiceOn(n).Unit.Unfit // it would wait for a lease that it never requests
	}
	return objection
}

// promotedByHand returns an objection to a replica that was promoted by hand and then fenced, and
// is still on that history, or "". An operator who wants its data must name the node.
func (e Election) promotedByHand(h proof.Answer) string {
	if h.Node == e.f.From || h.Node == e.f.To || !e.c.Copies.IsUnrecorded(h.History) ||
		e.c.Steps.FencedAt(h.Node).History != h.History {
		return ""
	}
	return fmt.Sprintf("%s has diverged: its data are from %s, which no primary of this cluster created",
		e.c.Name(h.Node), model.HistoryText(h.History))
}

// isReloading reports whether n is loading its data again since its answer h, which is then only an
// upper limit. An engine with TellsDown answers from its disk, so a restart changes nothing.
func (e Election) isReloading(n upgrade.Node, h proof.Answer) bool {
	svc := e.c.ServiceOn(n)
	return h.History != "" && len(h.Blockers) == 0 && !svc.Traits.TellsDown &&
		svc.Current().Running && facts.IsLoading(svc.LastKnown())
}

// MayWinAfterReload reports whether n might beat best once it has loaded its data again.
func (e Election) MayWinAfterReload(n upgrade.Node, best model.NodeID) bool {
	avoided := e.f.Cause == model.CauseForced || e.f.Cause == model.CauseIsolated
	if e.f.To != "" && e.f.To != n.ID() || n.Primary && avoided || !n.Primary && !n.Settings.Promotable() {
		return false
	}
	return slices.ContainsFunc(e.Answers, func(h proof.Answer) bool {
		return h.Node == n.ID() && e.isReloading(n, h) && (h.Node == best || e.MayBeAheadOf(best, answered(h)))
	})
}

// regressedSinceAnswer returns an objection if n crashed after answering and may have lost data, or
// "".
func (e Election) regressedSinceAnswer(n upgrade.Node, h proof.Answer) string {
	if e.isReloading(n, h) {
		return n.Name() + " was restarted after it reported its replication position, and is loading its data"
	}
	in, live := e.c.LiveInstance(n)
	live = live || in.Running && e.c.IsReportLate(n) // one missed report does not bring the data back
	if !live || !facts.IsAhead(e.c, answered(h), in) {
		return ""
	}
	for _, st := range e.c.Steps.Attempts(h.Node, e.f.Slot, model.OpPreflight, e.f.Survey) {
		if st.Args.Alone && st.Outcome.Done() && !e.c.Steps.RestartedSince(&st) {
			return ""
		}
	}
	return fmt.Sprintf("%s was restarted (now with %s) after it reported its replication position, so "+
		"the failover is waiting for a new report",
		n.Name(), facts.DataText(in))
}

// whyInconclusive returns why the answer h does not show which writes its node confirmed, or "".
func (e Election) whyInconclusive(h proof.Answer, in model.Instance) string {
	switch name := e.c.Name(h.Node); {
	case in.Initialised && h.History == "" && len(h.Blockers) > 0:
		return name + " may have acknowledged writes and cannot report its replication position yet: " + h.Blockers[0]
	case in.Initialised && h.Rank == proof.RankOther && e.c.Copies.IsUnrecorded(h.History):
		return fmt.Sprintf("%s may have acknowledged writes, but has diverged: its data are from %s, "+
			"which no primary of this cluster created", name, model.HistoryText(h.History))
	}
	return ""
}

// lastOfLeavingReplicas objects to an automatic failover if all synchronous replicas are leaving. A
// dead replica may then have been removed, although only it had some acknowledged writes.
func (e Election) lastOfLeavingReplicas(n upgrade.Node) string {
	s := &e.c.State
	stays := func(id model.NodeID) bool { return s.Members[id].Want != model.WantLeaving }
	if e.f.By != "" || n.ID() == e.f.From || proof.RequiredAnswers(*s) == 0 || slices.ContainsFunc(proof.Holders(*s), stays) {
		return ""
	}
	return n.Name() + " is leaving the cluster, as are all synchronous replicas, and may lack acknowledged writes"
}

// beforePromotionPoint objects if h reports the newest history without having reached its start,
// and another candidate is further along in the parent history. Consent overrides this, as it does
// for a replica that reports the parent history, which would otherwise win with less data.
func (e Election) beforePromotionPoint(h proof.Answer) string {
	if e.f.By != "" || e.c.Copies.EffectiveHistory(h.Place()) == h.History {
		return ""
	}
	for _, other := range e.Answers {
		n, _ := e.c.Node(other.Node)
		promotable := len(other.Blockers) == 0 && (n.Primary || n.Settings.Promotable())
		if promotable && facts.IsAhead(e.c, answered(other), answered(h)) {
			return fmt.Sprintf("replica %s has not caught up to the point where %s began, and node %s has more data",
				e.c.Name(h.Node), model.HistoryText(h.History), e.c.Name(other.Node))
		}
	}
	return ""
}

// behindUnansweredReplica objects to the old primary, which may have restarted with less than it
// acknowledged, while a replica that is seen to be ahead of it has yet to answer.
func (e Election) behindUnansweredReplica(h proof.Answer) string {
	if h.Node != e.f.From || e.f.By != "" {
		return ""
	}
	old := facts.InstanceAt(h.Place())
	for _, n := range e.c.Nodes {
		in, live := e.c.LiveInstance(n)
		if live && !e.hasAnswered(n.ID()) && !n.Member.Witness && !n.Member.Lost && facts.IsAhead(e.c, in, old) {
			return fmt.Sprintf("%s restarted with data up to %s; node %s may be further ahead, but has "+
				"not confirmed its replication position yet",
				e.c.Name(h.Node), old.Place(), n.Name())
		}
	}
	return ""
}

// AwaitsPreferredNode reports whether a running node that would win a tie with best has yet to
// answer. An asynchronous replica counts too, because it is often ahead of a distant one.
func (e Election) AwaitsPreferredNode(best model.NodeID) bool {
	winner, _ := e.c.Node(best)
	chosen := facts.Contender(e.c, winner, ancestry.Rank{})
	return slices.ContainsFunc(e.c.Serving, func(n upgrade.Node) bool {
		_, live := e.c.LiveInstance(n)
		return live && !n.Primary && n.Settings.Promotable() && !e.hasAnswered(n.ID()) &&
			(n.Settings.FailoverPriority > chosen.Priority || chosen.Unapplied || chosen.Unfit || chosen.WrongVersion ||
				chosen.Uncertified || slices.Contains(e.c.State.Asynchronous, n.ID()))
	})
}

// MayBeAheadOf reports whether in is ahead of the answer of best, the leading candidate so far, or
// one of the two is on an unrecorded history. The primary may have started that just before it was
// lost, but so may an earlier one.
func (e Election) MayBeAheadOf(best model.NodeID, in model.Instance) bool {
	if e.c.Copies.IsUnrecorded(in.History) {
		return true
	}
	return !slices.ContainsFunc(e.Answers, func(h proof.Answer) bool {
		ranked := in.History == "" || h.Rank > proof.RankOther || e.c.Copies.IsRecorded(h.History)
		return h.Node == best && ranked && !facts.IsAhead(e.c, in, facts.InstanceAt(h.Place()))
	})
}

// Positions describes each answer.
func (e Election) Positions() (texts []string) {
	for _, h := range e.Answers {
		if h.History == "" {
			texts = append(texts, e.c.Name(h.Node)+" reported no position")
		} else {
			texts = append(texts, fmt.Sprintf("%s is at %s", e.c.Name(h.Node), h.Place()))
		}
	}
	return texts
}

// Unanswered describes each member that may have acknowledged writes and has not answered.
func (e Election) Unanswered() (texts []string) {
	for _, id := range proof.Holders(e.c.State) {
		switch n, _ := e.c.Node(id); {
		case e.hasAnswered(id):
		case e.c.State.IsSuperseded(id):
			texts = append(texts, e.c.Name(id)+" does not count until it has been re-cloned")
		default:
			texts = append(texts, e.c.Name(id)+" has not reported its replication position"+upgrade.Detail(n.Down))
		}
	}
	return texts
}
