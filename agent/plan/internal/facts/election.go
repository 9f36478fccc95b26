package facts

import (
	"cmp"
	"fmt"
	"slices"

	"ferryman"
	"ferryman/agent/plan/internal/steplog"
	"ferryman/upgrade"
)

// Election chooses a failover's new primary from the positions that the nodes reported after the
// old primary was fenced.
type Election struct {
	c *Cluster
	f *ferryman.Failover
	// Answers has the newest answer of each node, the most advanced first.
	Answers []ferryman.Held
}

// Election returns the election of the failover in progress.
func (c *Cluster) Election() Election {
	return Election{c: c, f: c.State.Failover, Answers: c.State.Survey()}
}

// answered returns an answer as an instance, for comparisons.
func answered(h ferryman.Held) ferryman.Instance {
	return ferryman.Instance{Initialised: h.History != "", History: h.History, Position: h.Position}
}

func (e Election) hasAnswered(id ferryman.NodeID) bool {
	return slices.ContainsFunc(e.Answers, func(h ferryman.Held) bool { return h.Node == id })
}

// Winner returns the node to promote, or why there is none.
func (e Election) Winner() (winner ferryman.NodeID, why string) {
	best, why := e.BestCandidate()
	if why == "" {
		why = e.excessiveLag(best)
	}
	return best, why
}

// BestCandidate returns the best node that may be promoted, ignoring maxLagBytes, or why there is
// none. The reason is that of the most advanced node.
func (e Election) BestCandidate() (best ferryman.NodeID, why string) {
	var bestScore []int
	var neverPromoted string
	for _, h := range e.Answers {
		n, ok := e.c.Node(h.Node)
		if !ok || e.f.To != "" && h.Node != e.f.To || n.Member.Want == ferryman.WantMaintenance || n.Member.Lost {
			continue
		}
		if objection := e.objection(n, h); objection != "" {
			if n.Settings.Promotable() {
				why = cmp.Or(why, objection)
			} else {
				neverPromoted = objection
			}
			continue
		}
		_, live := e.c.LiveInstance(n) // a stopped server may come up with less than it reported
		score := []int{rank(n.Member.Want == ferryman.WantActive), rank(live), rank(h.Node != e.f.From),
			n.Settings.FailoverPriority, rank(!n.Carried), rank(!n.Leader)}
		if slices.Compare(score, bestScore) > 0 {
			best, bestScore = h.Node, score
		}
		if e.f.By != "" {
			break // an operator may accept data loss, so take the most advanced node
		}
	}
	if best != "" {
		return best, ""
	}
	return "", cmp.Or(why, neverPromoted, "no replica is responding")
}

// objection returns why n, whose answer is h, must not be promoted, or "".
func (e Election) objection(n upgrade.Node, h ferryman.Held) string {
	objection := cmp.Or(
		e.c.State.CannotReplace(h.Node),
		e.promotedByHand(h),
		e.regressedSinceAnswer(n, h),
		e.inconclusiveAnswers(h),
		e.lastOfLeavingReplicas(n),
		e.behindRunningPrimary(h),
		e.beforePromotionPoint(h),
		e.behindUnansweredReplica(h),
	)
	if svc, _ := n.View.Status.Service(e.f.Slot); objection == "" && e.c.State.Primary.Lease != nil {
		return svc.Unit.Unfit // it would wait for a lease that it never requests
	}
	return objection
}

// promotedByHand objects to a replica that is on a history on which it was fenced as a stray
// primary. An operator who wants its data has to name it.
func (e Election) promotedByHand(h ferryman.Held) string {
	if h.Node == e.f.From || h.Node == e.f.To || h.History == "" || e.c.State.Order(h.History) > 0 {
		return ""
	}
	if at, ok := e.c.Steps.FencedAt(h.Node, e.f.Slot); !ok || at.History != h.History {
		return ""
	}
	return fmt.Sprintf("%s has diverged: its data are from %s, which no primary of this cluster created",
		e.c.Name(h.Node), ferryman.HistoryText(h.History))
}

// regressedSinceAnswer objects to a node that crashed after it answered and came up with less.
func (e Election) regressedSinceAnswer(n upgrade.Node, h ferryman.Held) string {
	in, live := e.c.LiveInstance(n)
	if !live || !e.c.IsAhead(answered(h), in) {
		return ""
	}
	started := e.c.Steps.StartID(h.Node, e.f.Slot)
	for _, st := range e.c.Steps.Attempts(h.Node, e.f.Slot, ferryman.OpPreflight, e.f.Survey) {
		if st.Args.Alone && st.Outcome.Done() && st.ID >= started {
			return ""
		}
	}
	return fmt.Sprintf("%s was restarted (now with %s) after it reported its replication position, so "+
		"the failover is waiting for a new report",
		n.Name(), DataText(in))
}

// inconclusiveAnswers objects if too few synchronous replicas have reported a usable position to be
// sure that h has every acknowledged write.
func (e Election) inconclusiveAnswers(h ferryman.Held) (why string) {
	c := e.c
	holders, conclusive := c.State.Holders(), 0
	for _, other := range e.Answers {
		svc, _ := c.View.Nodes[other.Node].Status.Service(e.f.Slot)
		hasData := svc.Instance.Initialised
		switch {
		case !slices.Contains(holders, other.Node):
		case hasData && other.History == "" && len(other.Blockers) > 0:
			why = c.Name(other.Node) + " may have acknowledged writes and cannot report its replication " +
				"position yet: " + other.Blockers[0]
		case hasData && other.History != "" && other.Rank == 0 && c.State.Order(other.History) == 0:
			// Its position does not show how much it had confirmed before it branched off.
			why = fmt.Sprintf("%s may have acknowledged writes, but has diverged: its data are from %s, "+
				"which no primary of this cluster created",
				c.Name(other.Node), ferryman.HistoryText(other.History))
		case !c.State.Settings(other.Node).Promotable() && c.IsAhead(answered(other), answered(h)):
		default:
			conclusive++
		}
	}
	if e.f.By != "" || h.Node == e.f.From || conclusive >= c.State.Required() {
		return ""
	}
	return why
}

// lastOfLeavingReplicas objects to an automatic failover if all synchronous replicas are leaving.
// A dead one may then have been removed although the others lack the writes that it confirmed.
func (e Election) lastOfLeavingReplicas(n upgrade.Node) string {
	s := &e.c.State
	stays := func(id ferryman.NodeID) bool { return s.Members[id].Want != ferryman.WantLeaving }
	if e.f.By != "" || n.ID() == e.f.From || s.Required() == 0 || slices.ContainsFunc(s.Holders(), stays) {
		return ""
	}
	return n.Name() + " is leaving the cluster, as are all synchronous replicas, and may lack acknowledged writes"
}

// behindRunningPrimary objects to an automatic failover to h while the old primary is running, can
// be promoted again, and has more.
func (e Election) behindRunningPrimary(h ferryman.Held) string {
	from, _ := e.c.Node(e.f.From)
	if e.f.By != "" || e.unreplicatedWrites(h) == "" || !from.View.Reachable ||
		!e.c.PrimaryService().Instance.Running || e.c.Steps.LastPromotionFailed(e.f.From) {
		return ""
	}
	return "the old primary " + from.Name() + " is running and is ahead of " + e.c.Name(h.Node)
}

// beforePromotionPoint objects if h reports the newest history without having reached its start,
// and another node is further along in the parent history. Naming a node overrides this.
func (e Election) beforePromotionPoint(h ferryman.Held) string {
	if e.f.To != "" || e.c.Steps.EffectiveHistory(h.History, h.Position) == h.History {
		return ""
	}
	for _, other := range e.Answers {
		if len(other.Blockers) == 0 && e.c.IsAhead(answered(other), answered(h)) {
			return fmt.Sprintf("replica %s has not caught up to the point where %s began, and node %s has more data",
				e.c.Name(h.Node), ferryman.HistoryText(h.History), e.c.Name(other.Node))
		}
	}
	return ""
}

// behindUnansweredReplica objects to the old primary, which may have restarted with less than it
// acknowledged, while a replica that is seen to be ahead of it has yet to answer.
func (e Election) behindUnansweredReplica(h ferryman.Held) string {
	if h.Node != e.f.From || e.f.By != "" {
		return ""
	}
	old := instanceAt(h.Result)
	for _, n := range e.c.Nodes {
		in, live := e.c.LiveInstance(n)
		if live && !e.hasAnswered(n.ID()) && !n.Member.Witness && !n.Member.Lost && e.c.IsAhead(in, old) {
			return fmt.Sprintf("%s restarted with data up to %s; node %s may be further ahead, but has "+
				"not confirmed its replication position yet",
				e.c.Name(h.Node), old.Place(), n.Name())
		}
	}
	return ""
}

// excessiveLag objects if replication is asynchronous and best lacks more than maxLagBytes. An
// operator who requests the failover accepts that.
func (e Election) excessiveLag(best ferryman.NodeID) string {
	c, primary := e.c, e.c.State.Primary
	if e.f.By != "" || primary.SyncReplicas > 0 || c.State.Accepted == nil {
		return ""
	}
	// The primary's last position is known only to a leader that has observed it.
	if best != e.f.From && c.requiresDurability() && !c.PrimaryReachable() && c.PrimaryService().Instance.History == "" {
		return fmt.Sprintf("the last position of %s is unknown, and its latest commits may not have "+
			"been synchronous although durability is required", c.Name(e.f.From))
	}
	var most, has uint64
	history := cmp.Or(primary.History, primary.Before)
	if last := c.PrimaryService().Instance; last.History == history && best != e.f.From {
		most = last.Position
	}
	for _, h := range e.Answers {
		if h.Node == best {
			has = h.Position
		} else if h.History == history && !c.State.Settings(h.Node).Promotable() {
			most = max(most, h.Position)
		}
	}
	if limit := c.maxLag(); most > has && most-has > uint64(limit) {
		why := fmt.Sprintf("which exceeds maxLagBytes (%s)", limit)
		if limit == 0 {
			why = "whose latest commits may not have been synchronous although durability is required"
		}
		return fmt.Sprintf("%s is %s behind the last known position of %s, %s",
			c.Name(best), ferryman.DistanceText(history, most-has), c.Name(e.f.From), why)
	}
	return ""
}

// CatchUpPair returns the most advanced replica and the best candidate, if a synchronous failover
// has its quorum and is blocked only because that replica is never promoted.
func (e Election) CatchUpPair() (source, target upgrade.Node, ok bool) {
	c := e.c
	if c.State.Required() == 0 || e.synchronousAnswers() < c.State.Required() {
		return source, target, false
	}
	var newest *ferryman.Held
	for _, h := range e.Answers {
		n, _ := c.Node(h.Node)
		in, live := c.LiveInstance(n)
		switch {
		case h.Node == e.f.From || !live || h.Rank == 0 || len(h.Blockers) > 0:
		case n.Settings.Promotable():
			if !in.Diverged && n.Member.Want != ferryman.WantMaintenance {
				return source, n, newest != nil && c.IsAhead(answered(*newest), answered(h))
			}
		case newest == nil && slices.Contains(c.State.Holders(), h.Node):
			source, newest = n, &h
		}
	}
	return source, target, false
}

// synchronousAnswers counts the answers that are from the synchronous set.
func (e Election) synchronousAnswers() (count int) {
	holders := e.c.State.Holders()
	for _, h := range e.Answers {
		if slices.Contains(holders, h.Node) {
			count++
		}
	}
	return count
}

// AwaitsHigherPriority reports whether a running node that outranks best has yet to answer.
func (e Election) AwaitsHigherPriority(best ferryman.NodeID) bool {
	return slices.ContainsFunc(e.c.Serving, func(n upgrade.Node) bool {
		_, live := e.c.LiveInstance(n)
		return live && !n.Primary && n.Settings.Promotable() && !e.hasAnswered(n.ID()) &&
			n.Settings.FailoverPriority > e.c.State.Settings(best).FailoverPriority
	})
}

// MayBeAheadOfAnswers reports whether in is ahead of every answer so far, or is on an unrecorded
// history, which the primary may have started just before it was lost.
func (e Election) MayBeAheadOfAnswers(in ferryman.Instance) bool {
	if in.History != "" && e.c.State.Order(in.History) == 0 {
		return true
	}
	return !slices.ContainsFunc(e.Answers, func(h ferryman.Held) bool {
		return !e.c.IsAhead(in, instanceAt(h.Result))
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
	for _, id := range e.c.State.Holders() {
		switch n, _ := e.c.Node(id); {
		case e.hasAnswered(id):
		case e.c.State.IsSuperseded(id):
			texts = append(texts, e.c.Name(id)+" does not count until it has been re-cloned")
		default:
			texts = append(texts, e.c.Name(id)+" has not reported its replication position"+Detail(n.Down))
		}
	}
	return texts
}

// WhyNoFailoverCandidate returns why a failover would not promote another node now, or "". It
// rehearses the election on a copy of the state, with each node's last status as its answer.
func (c *Cluster) WhyNoFailoverCandidate() string {
	e := c.rehearsedElection()
	best, why := e.BestCandidate()
	if why != "" {
		if _, _, ok := e.CatchUpPair(); ok {
			return ""
		}
		return why
	}
	n, _ := c.Node(best)
	switch _, live := c.LiveInstance(n); {
	case n.Primary:
		return "no replica that is eligible for promotion is known to have all of the primary's data"
	case !live && c.PrimaryService().Up():
		return "the most advanced replica, " + n.Name() + ", is not running"
	}
	return e.excessiveLag(best)
}

func (c *Cluster) rehearsedElection() Election {
	primary := c.State.Primary
	var answers []ferryman.Step
	for _, n := range c.Nodes {
		in, live := c.LiveInstance(n)
		svc, _ := n.View.Status.Service(primary.Slot)
		fromSession := live && (in.Unobservable == "" || svc.Traits.TellsDown)
		fromDisk := n.View.Reachable && !svc.Up() && svc.Traits.TellsDown && in.History != ""
		if !fromSession && !fromDisk || n.Member.Lost || n.Suffrage == "" {
			continue
		}
		result := ferryman.Result{History: in.History, Position: in.Position}
		if !in.Initialised {
			result.Blockers = []string{"it has no data"}
		}
		answers = append(answers, ferryman.Step{
			Op: ferryman.OpPreflight, Node: n.ID(), Service: primary.Slot,
			Args:    ferryman.Args{Alone: true},
			Outcome: &ferryman.Outcome{Status: ferryman.StatusDone, Result: result},
		})
	}
	first := c.State.LastStep + 1
	trial := *c
	trial.State = steplog.WithCompleted(c.State, answers)
	trial.State.Failover = &ferryman.Failover{
		From: primary.Node, Slot: primary.Slot, Proof: "assumed", FirstStep: first, Survey: first,
	}
	trial.Steps = steplog.Of(&trial.State)
	return trial.Election()
}
