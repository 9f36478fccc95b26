package model

import (
	"fmt"
	"slices"
	"strings"
	"time"
)

// FormatSlots is the first state format that records the primary's logical replication slots.
const FormatSlots = 6

// TransitionSlots replaces State.Slots with Transition.Slots, and adds the gaps in it to those that
// are known. It requires FormatSlots.
const TransitionSlots TransitionKind = "slots"

// ProtectsLogicalSlots returns Database.ProtectLogicalSlots, which is on by default.
func (s State) ProtectsLogicalSlots() bool {
	return s.Accepted != nil && !s.Accepted.Document.Database.DeclinesSlotProtection()
}

// AsksForSlotProtection reports whether ProtectLogicalSlots is explicitly true.
func (d Database) AsksForSlotProtection() bool {
	return d.ProtectLogicalSlots != nil && *d.ProtectLogicalSlots
}

// DeclinesSlotProtection reports whether ProtectLogicalSlots is explicitly false.
func (d Database) DeclinesSlotProtection() bool {
	return d.ProtectLogicalSlots != nil && !*d.ProtectLogicalSlots
}

// LogicalSlot is a logical replication slot of a primary, or its copy on a replica.
type LogicalSlot struct {
	Name string `json:"name"`
	// Usable reports that a consumer could continue from here without missing a change: now on a
	// primary, and after a promotion on a replica.
	Usable bool `json:"usable,omitempty"`
	// Protected reports that Database.ProtectLogicalSlots makes replicas copy the primary's slot.
	// On a replica it marks such a copy, which is dropped when the original is.
	Protected bool `json:"protected,omitempty"`
	// HeldBack reports that the consumer gets no change before LogicalSlots.Ahead have it.
	HeldBack bool `json:"heldBack,omitempty"`
	// Overdue reports that a replica has tried for too long to get a usable copy, so that planned
	// actions should not wait for it any more.
	Overdue bool `json:"overdue,omitempty"`
}

// LogicalSlots are the logical replication slots of one server.
type LogicalSlots struct {
	All []LogicalSlot `json:"all,omitempty"`
	// Ahead are the addresses of the replicas that a primary keeps ahead of consumers.
	Ahead []string `json:"ahead,omitempty"`
}

// List returns the slots. l may be nil.
func (l *LogicalSlots) List() []LogicalSlot {
	if l == nil {
		return nil
	}
	return l.All
}

// Find returns the slot with the given name, or the zero value. l may be nil.
func (l *LogicalSlots) Find(name string) LogicalSlot {
	if i := slices.IndexFunc(l.List(), func(s LogicalSlot) bool { return s.Name == name }); i >= 0 {
		return l.All[i]
	}
	return LogicalSlot{}
}

// SlotRecord has the slots that the primary Node of Epoch was last seen to have, so that any leader
// can report those that a promotion loses.
type SlotRecord struct {
	Epoch uint64       `json:"epoch"`
	Node  NodeID       `json:"node"`
	Slots LogicalSlots `json:"slots,omitzero"`
	// Gaps has the latest gap of each slot, oldest first.
	Gaps []SlotGap `json:"gaps,omitempty"`
}

// SlotGap says why the consumer of a slot may have missed committed changes.
type SlotGap struct {
	Slot   string    `json:"slot"`
	Reason string    `json:"reason"`
	At     time.Time `json:"at,omitzero"`
}

// slotGapsMatter is how long a gap is shown in the cluster's status.
const slotGapsMatter = 24 * time.Hour

// RecentGaps returns the gaps that an operator should still be told of. r may be nil.
func (r *SlotRecord) RecentGaps(now time.Time) []SlotGap {
	if r == nil {
		return nil
	}
	return slices.DeleteFunc(slices.Clone(r.Gaps), func(g SlotGap) bool { return now.Sub(g.At) >= slotGapsMatter })
}

// String returns the gap as a sentence with its remedy.
func (g SlotGap) String() string { return "logical replication slot " + g.Slot + " " + g.Reason }

// MergeGaps returns gaps for display. Those with the same reason become one that names all of their
// slots, so that a hundred of them displace nothing else.
func MergeGaps(gaps []SlotGap) (all []SlotGap) {
	const perSentence = 50
	for len(gaps) > 0 {
		first, others := gaps[0], []string(nil)
		gaps = slices.DeleteFunc(slices.Clone(gaps[1:]), func(g SlotGap) bool {
			alike := g.Reason == first.Reason && g.At.Equal(first.At) && len(others) < perSentence-1
			if alike {
				others = append(others, g.Slot)
			}
			return alike
		})
		if len(others) > 0 {
			first.Reason += fmt.Sprintf("; the same applies to %d more: %s", len(others), strings.Join(others, ", "))
		}
		all = append(all, first)
	}
	return all
}
