package replslot

import (
	"fmt"

	"ferryman/dbhooks/postgres/internal/conf"
	"ferryman/dbhooks/postgres/internal/wal"
	"ferryman/model"
)

// A new base backup replays its own WAL before it starts streaming, which can take hours. Its clone
// slot on the primary retains the WAL written meanwhile, with a higher limit than a member's slot.
const CloneSuffix = "_clone"

// CaughtUpWithin is the lag below which a member's ordinary slot is enough.
const CaughtUpWithin = MaxRetainedWAL / 4

// CloneRetention raises our default max_slot_wal_keep_size to half of the available disk space
// while a clone is far behind. The limit stays finite in case the agent stops.
func CloneRetention(all []Slot, end wal.LSN, space *model.Disk) []conf.Setting {
	var retained model.Bytes
	for _, s := range all {
		if s.IsClone() {
			retained = max(retained, s.Retained(end))
		}
	}
	if retained < CaughtUpWithin || space == nil {
		return nil
	}
	half := (space.Free + retained) / 2
	limit := max(MaxRetainedWAL, half-half%MaxRetainedWAL) // rounded, because each change costs a reload
	return []conf.Setting{conf.Set("max_slot_wal_keep_size", fmt.Sprintf("%dMB", limit>>20))}
}
