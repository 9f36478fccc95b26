package model

import (
	"fmt"
	"slices"
	"strings"
)

// This is the only code that reads an event's text. It serves events that lack structured fields:
// those stored by older agents, and those recorded before the state's format had the field.

func legacyDataLoss(e Event) bool { return strings.Contains(e.Text, "MISSING") }

// legacyKeptWrites returns Event.Kept for a failover that was committed before FormatConsents.
func legacyKeptWrites(e Event, history string) KeptWrites {
	rest, ok := strings.CutSuffix(e.Text, "every synchronous commit on "+HistoryText(history)+" is on the new primary")
	if !ok {
		return KeptWrites{}
	}
	return KeptWrites{History: history, DeclaredDead: strings.HasSuffix(rest, "if the old primary is really down, ")}
}

// legacyMemberName returns the name with which older agents began a "member" event.
func legacyMemberName(e Event) string {
	name, _, _ := strings.Cut(e.Text, " ")
	return name
}

// legacyDescribesLoss reports whether e is a data-loss event whose text names the node and the
// positions in l, in either the current format or that of older agents.
func legacyDescribesLoss(e Event, node string, l Loss) bool {
	if e.Kind != "data" || !e.ReportsDataLoss() {
		return false
	}
	words := func(text string) string {
		return " " + strings.Join(strings.FieldsFunc(text, func(r rune) bool {
			return strings.ContainsRune(" ,;:()'", r)
		}), " ") + " "
	}
	has := func(phrases ...string) bool {
		return slices.ContainsFunc(phrases, func(p string) bool { return strings.Contains(words(e.Text), words(p)) })
	}
	mentions := func(p Place) bool {
		if p.Position == 0 {
			return p.History == "" || has(HistoryText(p.History), "history "+p.History)
		}
		return has(p.String(), fmt.Sprintf("%d of history %s", p.Position, p.History))
	}
	return has(node) && mentions(l.Held) && mentions(l.Kept)
}
