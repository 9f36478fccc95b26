package state

import (
	"time"

	"ferryman/model"
)

// recordWrites stores the beginning or the end of a write outage, for later leaders.
func (a *applier) recordWrites(w model.Writes) error {
	if a.s.Format < model.FormatControls {
		return refuse("write outages cannot be recorded until all agents are upgraded (the cluster "+
			"state must have format %d)", model.FormatControls)
	}
	old := a.s.Outage
	a.s.Outage = &w
	switch w.Status {
	case model.WritesUnavailable:
		since := formatTime(w.Since)
		if w.OrEarlier {
			since += " or earlier"
		}
		a.event("writes", model.EventWritesUnavailable, "", 0, false, "writes are unavailable since %s: %s",
			since, w.Reason)
	case model.WritesAvailable:
		a.s.Outage = nil
		if old != nil && old.Status == model.WritesUnavailable {
			lasted := max(0, a.at.Sub(old.Since)).Round(100 * time.Millisecond).String()
			if old.OrEarlier {
				lasted = "at least " + lasted
			}
			a.event("writes", model.EventWritesAvailable, "", 0, false,
				"writes are available again on %s after %s", w.On, lasted)
		}
	}
	return nil
}

func formatTime(t time.Time) string { return t.UTC().Format(time.DateTime + " MST") }
