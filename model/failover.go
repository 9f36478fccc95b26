package model

import (
	"slices"
	"time"
)

// FormatCauses is the first state format that has a FailoverCause.
const FormatCauses = 5

// FormatLossConsent is the first state format that has Failover.KeepsWrites.
const FormatLossConsent = 8

// FailoverCause marks a failover that avoids electing the old primary again.
type FailoverCause string

// The causes of such failovers.
const (
	CauseLeaseExpired FailoverCause = "lease-expired"
	CauseIsolated     FailoverCause = "isolated" // no replica can reach the primary's database
	CauseForced       FailoverCause = "forced"   // an operator is replacing a running primary
)

// Failover is the replacement of a failed primary. It can be cancelled until the old primary is
// fenced.
type Failover struct {
	From NodeID `json:"from"`
	Slot string `json:"slot"`
	// Why describes how the old primary failed.
	Why   string    `json:"why"`
	Began time.Time `json:"began"`
	// FirstStep is the lowest step ID that can belong to the failover.
	FirstStep uint64 `json:"firstStep"`
	// By is the operator who requested it; empty for an automatic failover.
	By string `json:"by,omitempty"`
	// To is the node that the operator named; if it is empty, the planner chooses.
	To NodeID `json:"to,omitempty"`
	// Dead reports that the operator confirmed that the old primary is down.
	Dead bool `json:"dead,omitempty"`
	// KeepsWrites reports that the operator has not accepted CostLostWrites, so the failover waits
	// until a node is proven to have every acknowledged write. It requires FormatLossConsent.
	KeepsWrites bool `json:"keepsWrites,omitempty"`
	// Proof says how the old primary is known to be fenced, and is empty until then. Survey is the
	// ID of the first step after that; only the positions reported from that step on count.
	Proof  string `json:"fenced,omitempty"`
	Survey uint64 `json:"survey,omitempty"`
	// Cause is empty for any other cause, and before FormatCauses.
	Cause FailoverCause `json:"cause,omitempty"`
}

// Order returns the rank of a recorded history; the primary's is the highest. It returns zero for
// an unknown or empty history.
func (s State) Order(history string) int {
	if history == "" {
		return 0
	}
	switch i := slices.Index(s.Histories, history); {
	case i >= 0:
		return 1 + i
	case history == s.Primary.Before:
		return 1 + len(s.Histories)
	case history == s.Primary.History:
		return 2 + len(s.Histories)
	}
	return 0
}

// Preceding returns the history recorded before the given one, or "" if none is known.
func (s State) Preceding(history string) string {
	all := append(slices.Clone(s.Histories), s.Primary.Before, s.Primary.History)
	if i := slices.Index(all, history); i > 0 && history != "" {
		return all[i-1]
	}
	return ""
}
