package model

import "time"

// FormatOutages is the first state format that has State.Outages.
const FormatOutages = 7

// KeepOutages is the number of finished outages that the state retains.
const KeepOutages = 50

// Outage is a period in which writes were unavailable or their availability was unknown.
type Outage struct {
	From time.Time `json:"from"`
	// To is zero while the outage lasts.
	To     time.Time   `json:"to,omitzero"`
	Status WriteStatus `json:"status"`
	// Code is a Writes.Code, or "stale" for a period in which the api-server got no reports.
	Code   string `json:"code"`
	Reason string `json:"reason,omitempty"`
	// OrEarlier reports that no node observed the beginning, so From is an upper bound.
	OrEarlier bool `json:"orEarlier,omitempty"`
}

// OutagesUntil returns the end of the last finished outage, or zero.
func (s State) OutagesUntil() time.Time {
	if len(s.Outages) == 0 {
		return time.Time{}
	}
	return s.Outages[len(s.Outages)-1].To
}
