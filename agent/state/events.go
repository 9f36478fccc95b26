package state

import (
	"cmp"
	"slices"
	"strings"
	"time"
	"unicode"

	"ferryman/model"
)

// phrase is an event's code and the words that its text uses for it.
type phrase struct {
	code model.EventCode
	text string
}

// repeatWindow is the longest gap between two events that count as repeats of each other.
const repeatWindow = 30 * time.Minute

// Outages and role changes are incidents in their own right. They count as a loop only once
// loopLength similar ones have followed each other within loopWindow.
const (
	loopLength = 10
	loopWindow = 10 * time.Minute
)

// record appends e to the history. Of a series of repeats it keeps the first, which stands next to
// the cause, and the latest, which carries a count. Other events may lie between the repeats, so a
// cycle of several events collapses too. The latest has a new Seq, so that watchers see it.
func (a *applier) record(e model.Event) {
	if i := a.replaced(e); i >= 0 {
		old := a.s.Events[i]
		e.Count, e.First = max(1, old.Count)+1, cmp.Or(old.First, old.Time)
		a.s.Events = slices.Delete(a.s.Events, i, i+1)
	}
	a.s.Events = append(a.s.Events, e)
}

// replaced returns the index of the event that e replaces in a series of repeats, or -1. Requests,
// membership changes and reports of preserved data never replace one; role changes do so only when
// the history is filling up.
func (a *applier) replaced(e model.Event) int {
	events, length, window := a.s.Events, 2, repeatWindow
	roleChange := e.Kind == "primary" && !e.Bad || e.Kind == "failover" || e.Kind == "switchover" || e.Kind == "lease"
	switch {
	case a.s.Format < model.FormatControls || e.ReportsDataLoss():
		return -1
	case e.Kind == "step", e.Kind == "database", e.Kind == "hook", e.Kind == "node", e.Kind == "document" && e.Bad:
	case e.Kind == "backup": // an hourly schedule must not push everything else out of the history
		window = 2 * time.Hour
	case e.Kind == "writes", roleChange && len(events) >= keepEvents/2:
		length, window = loopLength, loopWindow
	default:
		return -1
	}
	latest := a.lastRepeat(events, e, window)
	if latest < 0 || events[latest].Count > 0 {
		return latest
	}
	for i, n := latest, 1; n < length; n++ {
		if i = a.lastRepeat(events[:i], events[i], window); i < 0 {
			return -1
		}
	}
	return latest
}

// lastRepeat returns the index of the latest of events that e repeats within window, or -1.
func (a *applier) lastRepeat(events []model.Event, e model.Event, window time.Duration) int {
	want := a.pattern(e.Text)
	for i, old := range slices.Backward(events) {
		if e.Time.Sub(old.Time) > window {
			break
		}
		alike := old.Kind == e.Kind && old.Node == e.Node && old.Bad == e.Bad
		if alike && slices.Equal(a.pattern(old.Text), want) {
			return i
		}
	}
	return -1
}

// pattern returns the words of text without those that vary between repeats: attempt numbers,
// times, process IDs and positions. Node names are kept.
func (a *applier) pattern(text string) []string {
	return slices.DeleteFunc(strings.Fields(model.Brief(text)), func(word string) bool {
		if !strings.ContainsFunc(word, unicode.IsDigit) {
			return false
		}
		_, isNode := a.s.Member(strings.TrimFunc(word, unicode.IsPunct))
		return !isNode
	})
}
