package txn

import (
	"cmp"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"time"
	"unicode"

	"ferryman/model"
)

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
func (tx *Tx) record(e model.Event) {
	if i := tx.replaced(e); i >= 0 {
		old := tx.State.Events[i]
		e.Count, e.First = max(1, old.Count)+1, cmp.Or(old.First, old.Time)
		tx.State.Events = slices.Delete(tx.State.Events, i, i+1)
	}
	tx.State.Events = append(tx.State.Events, e)
}

// replaced returns the index of the event that e replaces in a series of repeats, or -1. Requests,
// membership changes and reports of preserved data never replace one; role changes do so only when
// the history is filling up.
func (tx *Tx) replaced(e model.Event) int {
	events, length, window := tx.State.Events, 2, repeatWindow
	roleChange := e.Kind == "primary" && !e.Bad || e.Kind == "failover" || e.Kind == "switchover" || e.Kind == "lease"
	switch {
	case tx.State.Format < model.FormatControls || e.ReportsDataLoss():
		return -1
	case e.Kind == "step", e.Kind == "database", e.Kind == "hook", e.Kind == "node", e.Kind == "document" && e.Bad:
	case e.Kind == "backup": // an hourly schedule must not push everything else out of the history
		window = 2 * time.Hour
	case e.Kind == "writes", roleChange && len(events) >= keepEvents/2:
		length, window = loopLength, loopWindow
	default:
		return -1
	}
	latest := tx.lastRepeat(events, e, window)
	if latest < 0 || events[latest].Count > 0 {
		return latest
	}
	for i, n := latest, 1; n < length; n++ {
		if i = tx.lastRepeat(events[:i], events[i], window); i < 0 {
			return -1
		}
	}
	return latest
}

// lastRepeat returns the index of the latest of events that e repeats within window, or -1.
func (tx *Tx) lastRepeat(events []model.Event, e model.Event, window time.Duration) int {
	want := tx.pattern(e.Text)
	for i, old := range slices.Backward(events) {
		if e.Time.Sub(old.Time) > window {
			break
		}
		alike := old.Kind == e.Kind && old.Node == e.Node && old.Bad == e.Bad
		if alike && slices.Equal(tx.pattern(old.Text), want) {
			return i
		}
	}
	return -1
}

// objectName matches a name such as that of slot cdc_17. A long hexadecimal ID matches hexID too.
var (
	objectName = regexp.MustCompile(`^[a-z_][a-z0-9_]*$`)
	hexID      = regexp.MustCompile(`^[0-9a-f]{7,}$`)
)

// pattern returns the words of text without those that vary between repeats: attempt numbers,
// times, process IDs and positions. The names of nodes and other objects are kept.
func (tx *Tx) pattern(text string) []string {
	return slices.DeleteFunc(strings.Fields(model.Brief(text)), func(word string) bool {
		if !strings.ContainsFunc(word, unicode.IsDigit) {
			return false
		}
		word = strings.TrimFunc(word, unicode.IsPunct)
		_, isNode := tx.State.Member(word)
		isObject := tx.State.Format >= model.FormatSafeDefaults && objectName.MatchString(word) && !hexID.MatchString(word)
		return !isNode && !isObject
	})
}

func (tx *Tx) Event(
	kind string, code model.EventCode, node model.NodeID, step uint64, bad bool, format string, args ...any,
) {
	tx.Emit(model.Event{Kind: kind, Code: code, Node: node, Step: step, Bad: bad, Text: fmt.Sprintf(format, args...)})
}

// Emit completes e from the state and records it. A lease's serial number is taken from the event
// counter, so the number of events that a command emits is part of the state format.
func (tx *Tx) Emit(e model.Event) {
	tx.State.LastEvent++
	e.Seq, e.Time, e.Epoch = tx.State.LastEvent, tx.At, tx.State.Primary.Epoch
	e.NodeName = cmp.Or(e.NodeName, tx.State.Members[e.Node].Name)
	tx.record(e)
	tx.events = append(tx.events, e)
}
