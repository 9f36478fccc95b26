package model

import (
	"slices"
	"strings"
)

// CostKind names a harm that an action can do. An operator consents to it by this name.
type CostKind string

// The kinds of cost.
const (
	// CostLostWrites means that acknowledged writes can be lost.
	CostLostWrites CostKind = "lost-writes"
	// CostUnreplicatedData means that something that only one node has would be lost, such as the
	// rows of unlogged tables.
	CostUnreplicatedData CostKind = "unreplicated-data"
	// CostLogicalSlots means that the new primary would not have the same logical replication
	// slots, although its copies are expected to catch up or another replica's have.
	CostLogicalSlots CostKind = "logical-slots"
	// CostUnsavedSettings means that a restart would lose what was changed only in the running
	// server, such as Redis users.
	CostUnsavedSettings CostKind = "unsaved-settings"
	// CostDifferentPrimary means that the new primary would behave differently from the old one.
	CostDifferentPrimary CostKind = "different-primary"
	// CostInterruptedClone means that a clone or rewind would have to start over.
	CostInterruptedClone CostKind = "interrupted-clone"
	// CostBlockedCommits means that too few synchronous replicas would remain to commit.
	CostBlockedCommits CostKind = "blocked-commits"
	// CostUnreachablePrimary means that clients or replicas could not connect to the new primary.
	CostUnreachablePrimary CostKind = "unreachable-primary"
	// CostWeakQuorum means that the Raft quorum would no longer survive the failure of a host.
	CostWeakQuorum CostKind = "weak-quorum"
	// CostLostReserve means that a major upgrade could no longer be undone.
	CostLostReserve CostKind = "lost-reserve"
	// CostOpenTransactions means that transactions in the poolers would be ended, not awaited.
	CostOpenTransactions CostKind = "open-transactions"
	// CostNoRepair means that Ferryman would stop managing a cluster that accepts no writes.
	CostNoRepair CostKind = "no-repair"
	// CostSplitBrain means that nothing but the operator's care would prevent two primaries.
	CostSplitBrain CostKind = "split-brain"
)

// CostKinds returns all kinds of cost.
func CostKinds() []CostKind {
	return []CostKind{CostLostWrites, CostUnreplicatedData, CostUnsavedSettings, CostDifferentPrimary, CostInterruptedClone,
		CostBlockedCommits, CostUnreachablePrimary, CostWeakQuorum, CostLostReserve, CostNoRepair, CostSplitBrain, CostLogicalSlots,
		CostOpenTransactions}
}

// Cost is one harm that an action would do.
type Cost struct {
	Kind CostKind `json:"kind"`
	// Message describes the harm to an operator, with a way to avoid it if there is one.
	Message string `json:"message"`
}

// Consent is the set of costs that an operator accepts, as their names separated by commas. It is
// a string so that the structs that contain it stay comparable. The empty string means that the
// sender has not said; see Request.Consents.
type Consent string

// ConsentTo returns a consent to exactly the given costs. It is never the empty string.
func ConsentTo(kinds ...CostKind) Consent { return Consent("").With(kinds...) }

// With returns c extended by the given costs. It is never the empty string.
func (c Consent) With(kinds ...CostKind) Consent {
	var names []string
	for _, kind := range CostKinds() {
		if c.Covers(kind) || slices.Contains(kinds, kind) {
			names = append(names, string(kind))
		}
	}
	if len(names) == 0 {
		return "none"
	}
	return Consent(strings.Join(names, ","))
}

// Covers reports whether c includes the given cost.
func (c Consent) Covers(kind CostKind) bool {
	return slices.Contains(strings.Split(string(c), ","), string(kind))
}

// Consents returns the costs that r accepts. A request without a Consent accepts only those that
// are its purpose, or that lose nothing. Never add a cost to those.
func (r Request) Consents() Consent {
	switch {
	case r.Kind == RequestFailover && r.AcceptLoss: // each of its flags names a consent
		return r.Consent.With(CostLostWrites, CostSplitBrain)
	case r.Kind == RequestFailover && r.Dead:
		return r.Consent.With(CostSplitBrain)
	case r.Consent != "":
		return r.Consent
	case r.Kind == RequestSwitchover, r.Kind == RequestScheduleSwitchover, r.Kind == RequestRestartNode:
		return ConsentTo(CostInterruptedClone)
	case r.Kind == RequestLeave:
		return ConsentTo(CostWeakQuorum)
	case r.Kind == RequestUnmanage, r.Kind == RequestFreeze, r.Kind == RequestUnfreeze:
		return ConsentTo(CostNoRepair, CostSplitBrain)
	}
	return ConsentTo()
}
