package postgres

import (
	"slices"
	"strings"
)

// slotSyncSince is the first major version in which standbys can synchronize logical slots created
// with the failover option. The required settings are enabled while such a slot exists.
const slotSyncSince = 17

func (s slotInfo) failsOver() bool { return s.Failover && !s.Temporary && !s.Lost }

// syncsSlots returns the settings that a standby needs to synchronize its primary's failover slots,
// or nil if there are no such slots.
func syncsSlots(primary []slotInfo) []setting {
	if !slices.ContainsFunc(primary, slotInfo.failsOver) {
		return nil
	}
	return []setting{{"sync_replication_slots", "on"}, {"hot_standby_feedback", "on"}}
}

// standbysFirst returns the setting that keeps logical consumers behind the standbys: one that is
// ahead of the next primary would miss changes. Inactive standbys count only if all are inactive
// and commits wait for them too.
func standbysFirst(all []slotInfo, synchronous bool) []setting {
	var there, away []string
	for _, s := range all {
		if s.isClone() {
			continue
		}
		if s.ours() && s.Active {
			there = append(there, s.Name)
		} else if s.ours() {
			away = append(away, s.Name)
		}
	}
	if len(there) == 0 && synchronous {
		there = away
	}
	if !slices.ContainsFunc(all, slotInfo.failsOver) {
		return nil
	}
	return []setting{{"synchronized_standby_slots", strings.Join(there, ",")}}
}

// superseded returns the failover slots of a former primary that now exist on the new one. Any of
// them blocks slot synchronization on this standby.
func superseded(here, primary []slotInfo) (names []string) {
	for _, s := range here {
		if s.Failover && !s.Synced && named(primary, s.Name).failsOver() {
			names = append(names, s.Name)
		}
	}
	return names
}

func named(all []slotInfo, name string) slotInfo {
	if at := slices.IndexFunc(all, func(s slotInfo) bool { return s.Name == name }); at >= 0 {
		return all[at]
	}
	return slotInfo{}
}

// unsyncedLogicalSlots returns a warning about a primary's logical slots that no standby
// synchronizes.
func unsyncedLogicalSlots(all []slotInfo, major int) []string {
	var names []string
	for _, s := range all {
		if s.isLogical() && !s.Failover {
			names = append(names, s.Name)
		}
	}
	advice := "stop the slots' consumers before a switchover and resynchronize them afterwards"
	if major >= slotSyncSince {
		advice = "enable the failover option on the slots or their subscriptions"
	}
	return finding("logical replication slots exist only on this node and will be "+
		"missing after a switchover or failover (%s); "+advice, names)
}

// notSynced returns a warning about failover slots that a standby has not synchronized yet.
// PostgreSQL keeps the copy as a temporary slot until the original has caught up with the standby.
func notSynced(here, primary []slotInfo) []string {
	return finding("logical replication slots are not synchronized to this "+
		"standby yet (%s); wait for their consumers to catch up, and check the server log if "+
		"this persists", missingFailoverSlots(here, primary))
}

// missingFailoverSlots returns the primary's failover slots of which a standby has no usable copy.
func missingFailoverSlots(here, primary []slotInfo) (missing []string) {
	for _, s := range primary {
		if own := named(here, s.Name); s.failsOver() && !(own.Synced && own.failsOver()) {
			missing = append(missing, s.Name)
		}
	}
	return missing
}

func (s slotInfo) isLogical() bool { return s.Type == "logical" && !s.Temporary }

// strandedSlotWarnings returns a warning about the logical slots that a former primary has kept.
func strandedSlotWarnings(here, primary []slotInfo) []string {
	var stranded []string
	for _, s := range here {
		if s.isLogical() && !s.Active && !s.Synced && !slices.Contains(superseded(here, primary), s.Name) {
			stranded = append(stranded, s.Name)
		}
	}
	return finding("logical replication slots are inactive on this standby (%s), where they retain WAL; "+
		"if a switchover left them here, resynchronize their consumers from the primary, then run "+
		"pg_drop_replication_slot() on this node", stranded)
}
