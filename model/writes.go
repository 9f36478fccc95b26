package model

import (
	"time"
)

// WriteStatus says whether clients can commit writes.
type WriteStatus string

// The status is unknown if the primary may be serving but cannot be observed.
const (
	WritesAvailable   WriteStatus = "available"
	WritesUnavailable WriteStatus = "unavailable"
	WritesUnknown     WriteStatus = "unknown"
)

// CodeReadOnlyDefault is the Writes.Code of a healthy primary whose sessions are read-only unless
// they ask otherwise. See Instance.ReadOnly.
const CodeReadOnlyDefault = "read-only-default"

// CodeSaturated is the Writes.Code of a database that serves existing sessions, but refuses new
// ones. See Instance.Saturated.
const CodeSaturated = "no-new-sessions"

// CodeSlowCommits is the Writes.Code of a primary with an Instance.CommitDelay.
const CodeSlowCommits = "slow-commits"

// Writes says whether clients can write and, if not, since when and why.
type Writes struct {
	Status WriteStatus `json:"status"`
	// On names the nodes that accept writes, separated by commas.
	On string `json:"on,omitempty"`
	// Code is a short, stable name for Reason.
	Code   string `json:"code,omitempty"`
	Reason string `json:"reason,omitempty"`
	// Since is zero while writes are available, and if the time is not known.
	Since time.Time `json:"since,omitzero"`
	// OrEarlier reports that no leader observed the beginning, so Since is an upper bound.
	OrEarlier bool `json:"orEarlier,omitempty"`
}

// CanCommit reports whether the database is able to commit, even if its settings or its load keep
// some clients from doing so.
func (w Writes) CanCommit() bool {
	return w.Status == WritesAvailable || w.Code == CodeReadOnlyDefault || w.Code == CodeSaturated ||
		w.Code == CodeSlowCommits
}
