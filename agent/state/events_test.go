package state_test

import (
	"fmt"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"ferryman/agent/state"
	"ferryman/model"
)

// outage records an outage of five seconds that begins at since.
func outage(t *testing.T, s model.State, since time.Time, orEarlier bool) model.State {
	t.Helper()
	for _, w := range []model.Writes{
		{Status: model.WritesUnavailable, Reason: "n1 is down", Since: since, OrEarlier: orEarlier},
		{Status: model.WritesAvailable, On: "n1"},
	} {
		var err error
		if s, _, err = state.Apply(s, command{At: since.Add(5 * time.Second), Writes: &w}); err != nil {
			t.Fatal(err)
		}
	}
	return s
}

func TestOutageEventsAreMergedOnlyWhenTheyRecur(t *testing.T) {
	t.Parallel()
	for _, tt := range []struct {
		name        string
		outages     int
		gap         time.Duration
		kept, count int
	}{
		{"ten outages are kept separately", 10, time.Minute, 10, 0},
		{"outages 15 minutes apart are kept separately", 20, 15 * time.Minute, 20, 0},
		{"frequently recurring outages are merged", 200, time.Minute, 10, 191},
	} {
		s := running(t)
		s.Format = model.FormatControls
		before, began := len(s.Events), s.Events[len(s.Events)-1].Time
		for i := range tt.outages {
			s = outage(t, s, began.Add(time.Duration(i)*tt.gap), false)
		}
		kept, last := (len(s.Events)-before)/2, s.Events[len(s.Events)-1]
		if kept != tt.kept || last.Count != tt.count {
			t.Errorf("%s: kept %d outages, the last with count %d; want %d and %d",
				tt.name, kept, last.Count, tt.kept, tt.count)
		}
	}
}

func TestOutageWithUnknownStartReportsAMinimumDuration(t *testing.T) {
	t.Parallel()
	s := running(t)
	s.Format = model.FormatControls
	s = outage(t, s, s.Events[len(s.Events)-1].Time, true)
	began, ended := s.Events[len(s.Events)-2].Text, s.Events[len(s.Events)-1].Text
	if !strings.Contains(began, "UTC or earlier: ") || !strings.HasSuffix(ended, "after at least 5s") {
		t.Errorf("got %q and %q", began, ended)
	}
}

func TestEventsNameEveryLostSlot(t *testing.T) {
	t.Parallel()
	for _, atOnce := range []int{1, 110} {
		s := running(t)
		s.Format = state.Format
		var gaps []model.SlotGap
		for i := range 110 {
			gaps = append(gaps, model.SlotGap{Slot: fmt.Sprint("cdc_", i), Reason: "was lost"})
		}
		before := len(s.Events)
		for batch := range slices.Chunk(gaps, atOnce) {
			record := &model.SlotRecord{Epoch: s.Primary.Epoch, Gaps: batch}
			var err error
			s, _, err = state.Apply(s, command{At: s.Events[0].Time,
				Transitions: []model.Transition{{Kind: model.TransitionSlots, Slots: record}}})
			if err != nil {
				t.Fatal(err)
			}
		}
		named := regexp.MustCompile(`cdc_\d+`).FindAllString(fmt.Sprint(s.Events), -1)
		if len(named) != len(gaps) || atOnce > 1 && (len(s.Events)-before > 3 || len(s.Slots.Gaps) != len(gaps)) {
			t.Errorf("%d at once: %d events name %d slots, and the state has %d", atOnce, len(s.Events)-before, len(named), len(s.Slots.Gaps))
		}
	}
}
