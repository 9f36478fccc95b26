package ferryman

import (
	"cmp"
	"fmt"
	"slices"
	"time"
)

// Failover replaces a primary that is lost. Until the next epoch is committed
// it can go back.
type Failover struct {
	From NodeID `json:"from"`
	Slot string `json:"slot"`
	// Why says what was seen of the old primary.
	Why   string    `json:"why"`
	Began time.Time `json:"began"`
	// FirstStep is the first step id that can belong to it.
	FirstStep uint64 `json:"firstStep"`
	// By is the person who asked for it; empty when the cluster decided by itself.
	By string `json:"by,omitempty"`
	// To is the node that a person chose; empty leaves the choice to the plan.
	To NodeID `json:"to,omitempty"`
	// Dead tells that the person vouches for the old primary's end.
	Dead bool `json:"dead,omitempty"`
	// Proof says how it is known that the old primary accepts no writes; empty
	// while it is not. Survey is the first step id of the questions that were
	// asked after that.
	Proof  string `json:"fenced,omitempty"`
	Survey uint64 `json:"survey,omitempty"`
	// Fenced is a read-only copy of Proof.
	//
	// Deprecated: Use Proof.
	Fenced string `json:"-"`
}

// Held is what an instance holds, as it said after the old primary was fenced.
type Held struct {
	Node NodeID
	Result
	// Rank orders histories: 3 is what the old primary began last and could not tell
	// before it was lost, 2 the old primary's, 1 the one before it, which is all that
	// there is when nobody followed it yet, 0 any other.
	Rank int
}

// Survey returns the answers of a failover that there are, the one that holds
// most first. Positions compare within one history only.
func (s State) Survey() []Held {
	f := s.Failover
	if f == nil || f.Proof == "" {
		return nil
	}
	var all []Held
	for _, st := range s.Ledger {
		if st.ID < f.Survey || st.Op != OpPreflight || !st.Args.Alone || !st.Outcome.Done() {
			continue
		}
		h := Held{Node: st.Node, Result: st.Outcome.Result}
		if s.IsSuperseded(st.Node) {
			h.Result = Result{Blockers: []string{"its data were superseded and will be re-cloned"}}
		}
		switch {
		case h.History == "":
		case h.History == s.Primary.History:
			h.Rank = 2
		case h.History == s.Primary.Before:
			h.Rank = 1
		}
		all = append(slices.DeleteFunc(all, func(o Held) bool { return o.Node == h.Node }), h)
	}
	begun := s.begun(all)
	for i := range all {
		if begun != "" && all[i].History == begun {
			all[i].Rank = 3
		}
	}
	slices.SortStableFunc(all, func(a, b Held) int {
		return cmp.Or(cmp.Compare(b.Rank, a.Rank), cmp.Compare(b.Position, a.Position), cmp.Compare(a.Node, b.Node))
	})
	return all
}

// begun is the history that the old primary began and could not tell of before it was lost,
// as it answers itself; empty where there is none. Agents of before FormatKeys count it as any.
func (s State) begun(survey []Held) string {
	for _, h := range survey {
		if h.Node == s.Failover.From && h.Rank == 0 && s.Order(h.History) == 0 && s.promoting() && s.Format >= FormatKeys {
			return h.History
		}
	}
	return ""
}

// Order says how new a history is among those that are committed: the primary's
// is the newest. Zero is one that is not known, or none.
func (s State) Order(history string) int {
	if history == "" {
		return 0
	}
	return 1 + slices.Index(append(slices.Clone(s.Histories), s.Primary.Before, s.Primary.History), history)
}

// Preceding is the history that was recorded before that one; empty where none is known.
func (s State) Preceding(history string) string {
	all := append(slices.Clone(s.Histories), s.Primary.Before, s.Primary.History)
	if i := slices.Index(all, history); i > 0 && history != "" {
		return all[i-1]
	}
	return ""
}

// Holders returns the members that an acknowledged write may depend on: all that have services,
// except the primary and those that are committed to be outside the synchronous set.
func (s State) Holders() (ids []NodeID) {
	for id, m := range s.Members {
		excluded := s.Primary.SyncReplicas > 0 && slices.Contains(s.Asynchronous, id)
		if id != s.Primary.Node && !m.Witness && !m.Lost && len(m.Services) > 0 && !excluded {
			ids = append(ids, id)
		}
	}
	slices.Sort(ids)
	return ids
}

// Required is how many of the Holders must answer so that at least one of
// them holds every write that was acknowledged; zero while replication is
// asynchronous, when none need.
func (s State) Required() int {
	n := s.Primary.SyncReplicas
	if n == 0 {
		return 0
	}
	return max(1, len(s.Holders())-n+1)
}

// CannotReplace says why a member cannot become the primary in the place of the
// one that is lost; empty when it can. The cluster by itself takes only one
// that holds all that the mode of replication promises; a person may take less.
func (s State) CannotReplace(id NodeID) string {
	f, name := s.Failover, s.Members[id].Name
	if f == nil {
		return "no failover is in progress"
	}
	if f.Proof == "" {
		return s.Members[f.From].Name + " is not fenced, and its lease may not have expired"
	}
	survey := s.Survey()
	i := slices.IndexFunc(survey, func(h Held) bool { return h.Node == id })
	switch {
	case i < 0:
		return name + " has not reported its replication position since " + s.Members[f.From].Name + " was fenced"
	case len(survey[i].Blockers) > 0:
		return name + ": " + survey[i].Blockers[0]
	case s.barred(id):
		return name + " is never promoted (nodeSettings)"
	case f.By != "":
		return ""
	}
	return s.holdsLess(survey, i)
}

// barred reports whether a member's settings exclude it from the current failover. The old primary
// may keep its role, and an operator may name any member.
func (s State) barred(id NodeID) bool {
	f := s.Failover
	return s.Format >= FormatControls && !s.Settings(id).Promotable() && id != f.From && id != f.To
}

// promoting tells that the newest promotion of the primary has not told how it
// went: it may have begun a history that is not recorded, and taken writes in it.
func (s State) promoting() bool {
	unknown := false
	for _, st := range s.Ledger {
		if st.Op == OpPromote && st.Node == s.Primary.Node && st.Args.Epoch == s.Primary.Epoch {
			unknown = !st.Outcome.Done()
		}
	}
	return unknown
}

// stranded tells that an answer is the old primary's, of what it wrote itself, and that it does not
// come up. What it had not sent then counts as if its host were lost: under load there is always
// some. That takes as many sound answers as hold all that it acknowledged. Agents of before
// FormatKeys make no difference.
func (s State) stranded(h Held, survey []Held) bool {
	holders, sound := s.Holders(), 0
	for _, o := range survey {
		if slices.Contains(holders, o.Node) && o.Rank > 0 && len(o.Blockers) == 0 {
			sound++
		}
	}
	if h.Node != s.Failover.From || s.Format < FormatKeys || sound < s.Required() {
		return false
	}
	// A primary that was chosen and never became writable is still on the previous history. If
	// that history's synchronous count did not carry over, only all holders together are safe.
	neverWrote := s.Format >= FormatControls && h.Rank == 1 && s.Primary.History == "" &&
		(s.Required() > 0 || sound == len(holders))
	if h.Rank != 2 && !neverWrote {
		return false
	}
	// Count since the last promotion. A successful start may still have exited during recovery.
	starts, promotions, failed := 0, 0, false
	for _, st := range s.Ledger {
		switch {
		case st.Node != h.Node || st.Service != s.Failover.Slot || st.Open():
		case st.Op == OpStart:
			starts, failed = starts+1, !st.Outcome.Done()
		case st.Op == OpPromote && st.Outcome.Done():
			starts, promotions, failed = 0, 0, false
		case st.Op == OpPromote && st.Outcome.Status != StatusCancelled && s.Format >= FormatControls:
			promotions++
		}
	}
	return failed || starts >= 2 || promotions >= 2
}

// holdsLess says why the i-th of the survey may lack a write that was
// acknowledged.
func (s State) holdsLess(survey []Held, i int) string {
	best, sync := survey[i], s.Primary.SyncReplicas > 0
	name := func(h Held) string { return s.Members[h.Node].Name }
	holders, passedOver := s.Holders(), 0
	for _, h := range survey[:i] {
		if s.stranded(h, survey) {
			continue
		}
		switch ahead := h.Rank != best.Rank || h.Position != best.Position; {
		case ahead && s.barred(h.Node):
			// It counts as if it had not answered: the others must make the quorum.
			if slices.Contains(holders, h.Node) {
				passedOver++
			}
		case ahead && (sync || len(h.Blockers) == 0):
			return name(h) + " is ahead of " + name(best)
		}
	}
	switch {
	case best.Rank == 0:
		return fmt.Sprintf("%s is on %s, but the primary was on %s",
			name(best), HistoryText(best.History), HistoryText(s.Primary.History))
	case best.Rank == 1 && s.Primary.History != "":
		return fmt.Sprintf("%s has not replicated anything from the primary's %s",
			name(best), HistoryText(s.Primary.History))
	}
	if best.Rank == 1 || best.Rank == 2 && s.promoting() { // it is not known which history was begun, if any
		for _, h := range survey {
			if h.Rank == 0 && h.History != "" && !slices.Contains(s.Histories, h.History) {
				return fmt.Sprintf("%s is on %s, which may contain the primary's latest writes",
					name(h), HistoryText(h.History))
			}
		}
	}
	if best.Node == s.Failover.From && passedOver == 0 {
		return "" // it holds all that it acknowledged itself
	}
	answers := 0
	for _, h := range survey {
		if slices.Contains(holders, h.Node) {
			answers++
		}
	}
	if need := s.Required(); answers < need {
		return fmt.Sprintf("only %d of %d synchronous replicas have reported their position; "+
			"%d are required to rule out data loss", answers, len(holders), need)
	}
	if answers-passedOver < s.Required() {
		return "a synchronous replica that is never promoted is ahead of " + name(best)
	}
	return ""
}
