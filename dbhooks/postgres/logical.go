package postgres

import (
	"slices"
	"strings"
)

// From release 17 on standbys can keep copies of the logical slots that were made with the option
// failover. What that takes is set while there is such a slot.
const slotSyncSince = 17

func (s slotInfo) failsOver() bool { return s.Failover && !s.Temporary && !s.Lost }

// syncsSlots is what a standby needs to keep copies of its primary's slots.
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

// unsyncedLogicalSlots tells of the logical slots of a primary that no standby copies.
func unsyncedLogicalSlots(all []slotInfo, major int) []string {
	var names []string
	for _, s := range all {
		if s.Type == "logical" && !s.Temporary && !s.Failover {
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

// notSynced tells of the slots that a standby ought to have a copy of, and has not. PostgreSQL
// keeps a copy as a temporary slot until the original has come as far as the standby.
func notSynced(here, primary []slotInfo) []string {
	var names []string
	for _, s := range primary {
		if own := named(here, s.Name); s.failsOver() && !(own.Synced && own.failsOver()) {
			names = append(names, s.Name)
		}
	}
	return finding("logical replication slots are not synchronized to this "+
		"standby yet (%s); wait for their consumers to catch up, and check the server log if "+
		"this persists", names)
}
