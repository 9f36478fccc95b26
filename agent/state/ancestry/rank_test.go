package ancestry

import (
	"testing"

	"ferryman/model"
)

func TestRankComparesHistoriesAndPositions(t *testing.T) {
	rank := func(history string, position uint64, order int) Rank {
		return Rank{HasData: true, History: history, Position: position, Order: order}
	}
	older, unrecorded, renumbered := rank("older", 50, 1), rank("unrecorded", 15, 0), rank("h", 20, 2)
	renumbered.Renumbered = true
	for _, tt := range []struct {
		name string
		a, b Rank
		want bool
	}{
		{"a higher position", rank("h", 11, 2), rank("h", 10, 2), true},
		{"the same position", rank("h", 10, 2), rank("h", 10, 2), false},
		{"any data is ahead of none", rank("h", 0, 2), Rank{}, true},
		{"a newer history", rank("h", 10, 2), older, true},
		{"beyond an unrecorded history", rank("h", 20, 2), unrecorded, true},
		{"behind an unrecorded history", rank("h", 10, 2), unrecorded, false},
		{"positions that are not comparable", renumbered, unrecorded, false},
	} {
		if got, reverse := tt.a.Ahead(tt.b), tt.b.Ahead(tt.a); got != tt.want || reverse {
			t.Errorf("%s: got %v, and %v in reverse; want %v and false", tt.name, got, reverse, tt.want)
		}
	}
}

// A promotion from position 100 of h1 has no outcome, and a failover has recorded its history.
func TestReplicaBeforeAnUnreportedPromotionIsOnTheOldHistory(t *testing.T) {
	t.Parallel()
	for _, tt := range []struct {
		elected, position uint64
		want              string
	}{
		{105, 90, "h1"},
		{105, 100, "h2"},
		{5, 3, "h2"}, // the history counts from zero
	} {
		s := model.State{
			Primary: model.Primary{Node: "n1", Epoch: 3, Before: "h2"}, Histories: []string{"h1"},
			Steps: []model.Step{
				{ID: 1, Op: model.OpPromote, Node: "n1", Args: model.Args{Epoch: 2, History: "h1", Position: 100},
					Outcome: &model.Outcome{Status: model.StatusCancelled}},
				{ID: 2, Op: model.OpPreflight, Node: "n1", Args: model.Args{Epoch: 3, Alone: true},
					Outcome: &model.Outcome{Status: model.StatusDone, Result: model.Result{History: "h2", Position: tt.elected}}},
			},
		}
		if got := New(&s).EffectiveHistory(model.Place{History: "h2", Position: tt.position}); got != tt.want {
			t.Errorf("%+v: got %s", tt, got)
		}
	}
}
