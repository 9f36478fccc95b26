package ancestry

import (
	"slices"

	"ferryman/model"
)

// Tree is what a state shows about the histories of its database and the promotions between them.
type Tree struct {
	// Promotions are the known attempts to promote a node, oldest first and without gaps, except
	// that only the first and the last of a series of equal failures are kept.
	Promotions []model.Promotion

	state *model.State
}

// New returns the tree of s. It reads the promotions that s has not stored from its step history:
// open ones, and all of them in a format that stores none.
//
// state.Apply stores the result, so a change to it needs a new state format.
func New(s *model.State) Tree {
	t := Tree{Promotions: slices.Clip(s.Promotions), state: s}
	stored := t.Last().Step
	for i := range s.Steps { // by index, because steps are large
		st := &s.Steps[i]
		if st.Op != model.OpPromote || st.ID <= stored {
			continue
		}
		p, n := t.describe(st, s.Steps[:i]), len(t.Promotions)
		if n >= 2 && repeats(p, t.Promotions[n-1]) && repeats(p, t.Promotions[n-2]) {
			t.Promotions = slices.Clip(t.Promotions[:n-1])
		}
		t.Promotions = append(t.Promotions, p)
	}
	return t
}

func repeats(p, earlier model.Promotion) bool {
	earlier.Step, earlier.At = p.Step, p.At
	return p == earlier && !p.Done()
}

// describe returns the record of the promotion st, which follows the steps in earlier.
func (t Tree) describe(st *model.Step, earlier []model.Step) model.Promotion {
	p := model.Promotion{Step: st.ID, Node: st.Node, Epoch: st.Args.Epoch, At: st.Since, From: st.Args.Place()}
	if !st.Open() {
		p.Status, p.To = st.Outcome.Status, st.Outcome.Result.Place()
	}
	previous := t.Find(model.Promotion.Done)
	newest := func(match func(*model.Step) bool) *model.Step {
		for i := len(earlier) - 1; i >= 0 && earlier[i].ID > previous.Step; i-- {
			if match(&earlier[i]) {
				return &earlier[i]
			}
		}
		return nil
	}
	check := newest(func(o *model.Step) bool {
		return o.Node == st.Node && o.Service == st.Service && (o.Op != model.OpPromote || o.Outcome.Done())
	})
	verified := check != nil && check.Op == model.OpVerify && check.Rule == model.RulePrimary && check.Outcome.Done()
	if verified {
		p.Verified = check.Args.Place()
	}
	fence := newest(func(o *model.Step) bool {
		return o.Op == model.OpFence && o.Outcome.Done() && (!previous.Done() || o.Node == previous.Node)
	})
	switch {
	case !previous.Done() && p.Epoch == 1 && t.state.Steps[0].ID == 1: // there was no primary before
		p.Complete = true
	case previous.Done() && p.Epoch > previous.Epoch+1: // the primary in between may have accepted writes
	case newest(func(o *model.Step) bool { return o.Op == model.OpPreflight && o.Args.Alone }) != nil:
		p.Complete = t.state.KeptByFailover(p.Epoch, p.From.History).Proven()
	case fence == nil:
	case newest(func(o *model.Step) bool { return o.Op == model.OpStart && o.Node == fence.Node && o.ID < fence.ID }) != nil:
	case p.From.History == "":
		p.Complete = verified && check.ID > fence.ID
	default: // a primary that has passed its own fence has accepted writes since
		final := fence.Outcome.Result.Place()
		p.Complete = p.From == final || p.Node != fence.Node && Reaches(p.From, final)
	}
	return p
}

// Find returns the newest promotion that matches, or the zero value.
func (t Tree) Find(match func(model.Promotion) bool) model.Promotion {
	for _, p := range slices.Backward(t.Promotions) {
		if match(p) {
			return p
		}
	}
	return model.Promotion{}
}

// Last returns the newest promotion, or the zero value.
func (t Tree) Last() model.Promotion { return t.Find(func(model.Promotion) bool { return true }) }

// Unreported returns the newest promotion if it has not succeeded as far as is known. It may still
// have started a history, at the earliest at the lowest place of its node's consecutive attempts.
func (t Tree) Unreported() (last model.Promotion, earliest model.Place, ok bool) {
	last = t.Last()
	earliest = last.From
	for _, p := range slices.Backward(t.Promotions) {
		if p.Node != last.Node || p.Done() {
			break
		}
		if ok = true; p.From.History != "" && p.From.Position < earliest.Position {
			earliest = p.From
		}
	}
	return last, earliest, ok
}

// IsRecorded reports whether a primary of this cluster is known to have written on history.
func (t Tree) IsRecorded(history string) bool { return t.state.Order(history) > 0 }

// IsUnrecorded reports whether history is known, but not recorded. Anyone may have started it.
func (t Tree) IsUnrecorded(history string) bool { return history != "" && !t.IsRecorded(history) }

// IsNewer reports whether history a was recorded after b. An unrecorded history is the oldest.
func (t Tree) IsNewer(a, b string) bool { return t.state.Order(a) > t.state.Order(b) }

// Discarded returns the promotion that branched off before held, a place that some node had
// reached, and so discarded that node's last writes. current is the node's present history.
func (t Tree) Discarded(held model.Place, current string) (model.Promotion, bool) {
	for i, p := range slices.Backward(t.Promotions) {
		switch {
		case p.From.History == "" || p.To.History == p.From.History || t.failedWithoutBranching(i):
		case p.Status == "" && (current == held.History || !t.IsUnrecorded(current)): // no sign of its effect
		case held.History == p.From.History:
			return p, held.Position > p.From.Position
		case !t.IsRecorded(p.From.History) && i > 0 && !t.Promotions[i-1].Done() && t.Promotions[i-1].Status != model.StatusFailed:
			// After a lost outcome, the unrecorded history that it left may be the newest.
		case t.IsNewer(held.History, p.From.History) && t.leadsPast(i, held.History, current) && !t.isStart(held, p.From):
			return p, true
		}
	}
	return model.Promotion{}, false
}

// leadsPast reports whether the first recorded history that descends from the promotion at index i
// is newer than history. If that promotion's outcome was lost, its own is unrecorded, and appears
// only as the next promotion's starting point or as current, a replica's present history.
func (t Tree) leadsPast(i int, history, current string) bool {
	for j, p := range t.Promotions[i:] {
		if j > 0 && t.IsRecorded(p.From.History) {
			return false
		} else if t.IsRecorded(p.To.History) {
			return t.IsNewer(p.To.History, history)
		}
	}
	return t.IsUnrecorded(current)
}

// failedWithoutBranching reports whether the promotion at index i started no history: it reported
// none, and a later promotion shows that the history which it began from was still the newest.
func (t Tree) failedWithoutBranching(i int) bool {
	p, s := t.Promotions[i], t.state
	return p.Status != "" && p.To.History == "" && slices.ContainsFunc(t.Promotions[i+1:], func(later model.Promotion) bool {
		if later.Status == "" {
			return s.Primary.History == p.From.History || s.Primary.History == "" && s.Primary.Before == p.From.History
		}
		return later.To.History == p.From.History || s.Preceding(later.To.History) == p.From.History
	})
}

// start returns the first place of the history that a promotion began exactly at origin, or the
// zero value. The two places have the same writes.
func (t Tree) start(origin model.Place) model.Place {
	return t.Find(func(p model.Promotion) bool { return t.beganAt(p, origin) }).To
}

// isStart reports whether at is the first place of any history that began exactly at origin. A
// crash can undo a promotion, so there may be several.
func (t Tree) isStart(at, origin model.Place) bool {
	return slices.ContainsFunc(t.Promotions, func(p model.Promotion) bool { return p.To == at && t.beganAt(p, origin) })
}

func (t Tree) beganAt(p model.Promotion, origin model.Place) bool {
	return p.Done() && p.From == origin && p.To.Position == origin.Position && t.IsRecorded(p.To.History)
}
