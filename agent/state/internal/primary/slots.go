package primary

import (
	"slices"

	"ferryman/agent/state/internal/txn"
	"ferryman/model"
)

// keepGaps is how many slots' gaps the state retains, unless more arise at once.
const keepGaps = 100

// RecordSlots stores the primary's logical replication slots, and reports each new gap.
func RecordSlots(tx *txn.Tx, t model.Transition) error {
	switch {
	case tx.State.Format < model.FormatSlots:
		return txn.Refuse("an older agent in this cluster does not record logical replication slots")
	case t.Slots == nil || t.Slots.Epoch != tx.State.Primary.Epoch:
		return txn.Refuse("the logical replication slots are not those of the current primary")
	}
	record := *t.Slots
	if record.Gaps = nil; tx.State.Slots != nil {
		record.Gaps = slices.Clone(tx.State.Slots.Gaps)
	}
	for _, gap := range t.Slots.Gaps {
		gap.At = tx.At
		record.Gaps = append(slices.DeleteFunc(record.Gaps, func(old model.SlotGap) bool { return old.Slot == gap.Slot }), gap)
	}
	reported, keep := t.Slots.Gaps, keepGaps
	if tx.State.Format >= model.FormatSafeDefaults {
		reported, keep = model.MergeGaps(reported), max(keep, len(reported))
	}
	for _, gap := range reported {
		tx.Event("database", model.EventSlotGap, record.Node, 0, true, "%s", gap)
	}
	record.Gaps = record.Gaps[max(0, len(record.Gaps)-keep):]
	tx.State.Slots = &record
	return nil
}
