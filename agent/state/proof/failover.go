package proof

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"ferryman/agent/state/ancestry"
	"ferryman/model"
)

// Answer is the position that an instance reported after the old primary was fenced.
type Answer struct {
	Node model.NodeID
	model.Result
	// Rank orders histories. It is one of the Rank constants.
	Rank int
}

// The values of Held.Rank, lowest first.
const (
	RankOther      = iota // an older or unknown history, or none
	RankPrevious          // the history before the old primary's
	RankCurrent           // the old primary's recorded history
	RankUnreported        // a history that it started, but could not report before it failed
)

// Survey returns the positions reported in the current failover, most advanced first. Positions are
// comparable only within one history.
func Survey(s model.State) []Answer {
	f := s.Failover
	if f == nil || f.Proof == "" {
		return nil
	}
	var all []Answer
	for _, st := range s.Steps {
		if st.ID < f.Survey || st.Op != model.OpPreflight || !st.Args.Alone || !st.Outcome.Done() {
			continue
		}
		h := Answer{Node: st.Node, Result: st.Outcome.Result}
		if s.IsSuperseded(st.Node) {
			// A superseded node that is on the primary's history may have resynchronized by itself
			// and confirmed writes. Treat it as if it had not responded.
			if h.History != "" && h.History == s.Primary.History {
				continue
			}
			h.Result = model.Result{Blockers: []string{"this node will be re-cloned, because a restore or `ferryman resume " +
				"--authoritative` chose other data"}}
		}
		switch {
		case h.History == "":
		case h.History == s.Primary.History:
			h.Rank = RankCurrent
		case h.History == s.Primary.Before:
			h.Rank = RankPrevious
		}
		all = append(slices.DeleteFunc(all, func(o Answer) bool { return o.Node == h.Node }), h)
	}
	begun := unrecordedHistory(s, all)
	for i := range all {
		if begun != "" && all[i].History == begun {
			all[i].Rank = RankUnreported
		}
	}
	slices.SortStableFunc(all, func(a, b Answer) int {
		return cmp.Or(cmp.Compare(b.Rank, a.Rank), cmp.Compare(b.Position, a.Position), cmp.Compare(a.Node, b.Node))
	})
	return all
}

// unrecordedHistory returns the history (timeline) that the old primary's promotion started, if the
// primary failed before it was recorded. Otherwise, and always before FormatKeys, it returns "".
func unrecordedHistory(s model.State, survey []Answer) string {
	for _, h := range survey {
		if h.Node == s.Failover.From && h.Rank == RankOther && s.Order(h.History) == 0 && promoting(s) && s.Format >= model.FormatKeys {
			return h.History
		}
	}
	return ""
}

// After maxFailovers automatic failovers within failoverWindow, the next one needs an operator.
const (
	maxFailovers   = 3
	failoverWindow = 10 * time.Minute
)

// FailoverSuspension describes why there can be no automatic failover at the given time because of
// earlier ones, or returns "".
func FailoverSuspension(s model.State, now time.Time) string {
	recent := slices.DeleteFunc(slices.Clone(s.Failovers), func(at time.Time) bool {
		return now.Sub(at) >= failoverWindow
	})
	if len(recent) < maxFailovers {
		return ""
	}
	until := recent[len(recent)-maxFailovers].Add(failoverWindow)
	return fmt.Sprintf("automatic failover is suspended after %d failovers within %s, until %s",
		len(recent), failoverWindow, until.UTC().Format("15:04:05 MST"))
}

// Holders returns the members that may have the only surviving copy of an acknowledged write. These
// are all members with services, except the primary, lost members, those in State.Asynchronous, and
// those whose data a major upgrade has not converted to the cluster's version.
func Holders(s model.State) (ids []model.NodeID) {
	for id, m := range s.Members {
		excluded := s.Primary.SyncReplicas > 0 && slices.Contains(s.Asynchronous, id) ||
			s.Major.Holds(id) && s.IsSuperseded(id)
		if id != s.Primary.Node && !m.Witness && !m.Lost && len(m.Services) > 0 && !excluded {
			ids = append(ids, id)
		}
	}
	slices.Sort(ids)
	return ids
}

// RequiredAnswers returns how many of the Holders must report their position so that at least one
// has every acknowledged write. It is zero with asynchronous replication.
func RequiredAnswers(s model.State) int {
	n := s.Primary.SyncReplicas
	if n == 0 {
		return 0
	}
	return max(1, len(Holders(s))-n+1)
}

// CannotReplace returns why a member cannot replace the failed primary, or "" if it can. An
// automatic failover requires all writes that the replication mode guarantees; an operator may
// accept less.
func CannotReplace(s model.State, id model.NodeID) string {
	f, name := s.Failover, s.Members[id].Name
	if f == nil {
		return "no failover is in progress"
	}
	if f.Proof == "" {
		return s.Members[f.From].Name + " is not fenced, and its lease may not have expired"
	}
	survey := Survey(s)
	i := slices.IndexFunc(survey, func(h Answer) bool { return h.Node == id })
	switch {
	case i < 0:
		return name + " has not reported its replication position since " + s.Members[f.From].Name + " was fenced"
	case len(survey[i].Blockers) > 0:
		return name + ": " + survey[i].Blockers[0]
	case barred(s, id):
		return name + " may not be promoted (its nodeSettings have neverPromote or applyDelay)"
	case f.By != "":
		return ""
	}
	return mayLackWrites(s, survey, i)
}

// barred reports whether a member's settings exclude it from the current failover. The old primary
// may keep its role, and an operator may name any member.
func barred(s model.State, id model.NodeID) bool {
	f := s.Failover
	return s.Format >= model.FormatControls && !s.Settings(id).Promotable() && id != f.From && id != f.To
}

// promoting reports whether the primary's latest promotion has no successful outcome, so that it
// may have started an unrecorded history and accepted writes in it.
func promoting(s model.State) bool {
	unknown := false
	for _, st := range s.Steps {
		// Earlier epochs count too: a failover may since have chosen the same node again.
		if st.Op == model.OpPromote && (st.Args.Epoch == s.Primary.Epoch || s.Format >= model.FormatOperations) {
			unknown = !st.Outcome.Done() && st.Node == s.Primary.Node
		}
	}
	return unknown
}

// stranded reports whether h is the position of an old primary that cannot be started. The writes
// that only it has are then given up as if its host were lost, provided that enough replicas have
// reported to cover all acknowledged writes. It is always false before FormatKeys.
func stranded(s model.State, h Answer, survey []Answer) bool {
	holders, sound := Holders(s), 0
	for _, o := range survey {
		if slices.Contains(holders, o.Node) && o.Rank > RankOther && len(o.Blockers) == 0 {
			sound++
		}
	}
	if h.Node != s.Failover.From || s.Format < model.FormatKeys || sound < RequiredAnswers(s) {
		return false
	}
	// A primary that was chosen but never became writable is still on the previous history. If no
	// synchronous replica count is recorded, every holder must report to cover all writes.
	neverWrote := s.Format >= model.FormatControls && h.Rank == RankPrevious && s.Primary.History == "" &&
		(RequiredAnswers(s) > 0 || sound == len(holders))
	if h.Rank != RankCurrent && !neverWrote {
		return false
	}
	// Count the starts since the last promotion. Even after a successful start, the server may have
	// exited during recovery.
	starts, promotions, failed := 0, 0, false
	for _, st := range s.Steps {
		switch {
		case st.Node != h.Node || st.Service != s.Failover.Slot || st.Open():
		case st.Op == model.OpStart:
			starts, failed = starts+1, !st.Outcome.Done()
		case st.Op == model.OpPromote && st.Outcome.Done():
			starts, promotions, failed = 0, 0, false
		case st.Op == model.OpPromote && st.Outcome.Status != model.StatusCancelled && s.Format >= model.FormatControls:
			promotions++
		}
	}
	return failed || starts >= 2 || promotions >= 2
}

// mayLackWrites returns why survey[i] may lack an acknowledged write, or "".
func mayLackWrites(s model.State, survey []Answer, i int) string {
	best, sync := survey[i], s.Primary.SyncReplicas > 0
	name := func(h Answer) string { return s.Members[h.Node].Name }
	holders, passedOver := Holders(s), 0
	for _, h := range survey[:i] {
		// A higher position does not show that a node is ahead of one with a lower bound.
		unknown := best.LowerBound && h.History == best.History && !sync
		if unknown || stranded(s, h, survey) {
			continue
		}
		switch ahead := !hasAllOf(s, best, h, h.Rank == best.Rank && h.Position == best.Position); {
		case ahead && barred(s, h.Node):
			// This node is ahead but may not be promoted. The others must form the quorum without
			// it.
			if slices.Contains(holders, h.Node) {
				passedOver++
			}
		case ahead && (sync || len(h.Blockers) == 0):
			return name(h) + " is ahead of " + name(best)
		}
	}
	answers, alike := 0, 0
	for _, h := range survey {
		if slices.Contains(holders, h.Node) {
			answers++
			order := s.Order(h.History)
			earlier := s.Format >= model.FormatCauses && order > 0 && order < s.Order(best.History)
			if h.History == "" || hasAllOf(s, best, h, (h.History == best.History || earlier) && h.Position <= best.Position) {
				alike++
			}
		}
	}
	coversOld := best.Node == s.Failover.From || s.Format >= model.FormatCauses && best.Rank > RankOther &&
		slices.ContainsFunc(survey[i:], func(h Answer) bool {
			return h.Node == s.Failover.From && h.History == best.History && len(h.Blockers) == 0
		})
	switch {
	case coversOld && alike == len(holders) && s.Format >= model.FormatOperations:
		return "" // whatever the old primary has lost, no other copy has it
	case best.Rank == RankOther:
		return fmt.Sprintf("%s has data from %s, but the primary was writing on %s",
			name(best), model.HistoryText(best.History), model.HistoryText(cmp.Or(s.Primary.History, s.Primary.Before)))
	case best.Rank == RankPrevious && s.Primary.History != "":
		return fmt.Sprintf("%s has not replicated anything from the primary's %s",
			name(best), model.HistoryText(s.Primary.History))
	}
	if best.Rank == RankPrevious || best.Rank == RankCurrent && promoting(s) { // the primary may have started an unknown history
		for _, h := range survey {
			if h.Rank == RankOther && h.History != "" && !slices.Contains(s.Histories, h.History) {
				return fmt.Sprintf("%s has data from %s, which may contain the primary's latest writes",
					name(h), model.HistoryText(h.History))
			}
		}
	}
	if best.Node == s.Failover.From && passedOver == 0 {
		return "" // the old primary has all its own writes
	}
	if !sync && s.ForbidsLoss() && !hasAllOfOldPrimary(s, survey, best) {
		return fmt.Sprintf("%s was committing without a synchronous replica, and %s is not known to have all its writes",
			s.Members[s.Failover.From].Name, name(best))
	}
	if need := RequiredAnswers(s); answers < need {
		return fmt.Sprintf("only %d of %d synchronous replicas have reported their position; "+
			"%d are required to rule out data loss", answers, len(holders), need)
	}
	if answers-passedOver < RequiredAnswers(s) {
		return "a synchronous replica that may not be promoted (its nodeSettings have neverPromote or " +
			"applyDelay) is ahead of " + name(best)
	}
	return ""
}

// hasAllOfOldPrimary reports whether the old primary has reported a position that h has reached.
func hasAllOfOldPrimary(s model.State, survey []Answer, h Answer) bool {
	return slices.ContainsFunc(survey, func(old Answer) bool {
		exact := !old.LowerBound || s.Format < model.FormatLossConsent
		return old.Node == s.Failover.From && old.History != "" && exact &&
			hasAllOf(s, h, old, old.History == h.History && old.Position <= h.Position)
	})
}

// hasAllOf reports whether a is proven to have every write up to the place of b. The logs of older
// formats must replay with the result of their time, which the caller supplies.
func hasAllOf(s model.State, a, b Answer, beforeFormat8 bool) bool {
	if s.Format < model.FormatLossConsent {
		return beforeFormat8
	}
	return b.History == "" || ancestry.New(&s).ComparePlaces(a.Place(), b.Place()).Contains()
}

// FencedByFailover reports whether a failover has proven that the primary accepts no writes. An
// expired lease is proof only once some node has reported its position to the failover, because
// until then the primary may have extended the lease without a quorum.
func FencedByFailover(s model.State) bool {
	f := s.Failover
	return f != nil && f.Proof != "" && (f.Dead || fencedSince(s, f.FirstStep) || len(Survey(s)) > 0)
}

func fencedSince(s model.State, first uint64) bool {
	return slices.ContainsFunc(s.Steps, func(st model.Step) bool {
		return st.ID >= first && st.Op == model.OpFence && st.Node == s.Primary.Node &&
			st.Args.Epoch == s.Primary.Epoch && st.Outcome.Done()
	})
}

// FencedForRestore reports whether the primary is proven to accept no writes, by the restore's own
// fence or by a failover.
func FencedForRestore(s model.State) bool {
	return FencedByFailover(s) || s.Restore.In(model.RestoreFencing) && fencedSince(s, s.Restore.FirstStep)
}
