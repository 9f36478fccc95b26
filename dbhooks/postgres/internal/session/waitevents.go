package session

import (
	"slices"
	"strings"
)

// The wait events that Ferryman acts on. PostgreSQL renames some in major versions, and a name that
// no longer exists matches nothing without an error, so a test compares them with each server's.
const (
	EventApplyDelay     = "RecoveryApplyDelay"
	EventRestoreCommand = "RestoreCommand"
	EventSlotDrop       = "ReplicationSlotDrop"
	eventSyncRep        = "SyncRep"

	// CheckpointerReloads is an SQL list of the events in which the checkpointer reads a changed
	// configuration.
	CheckpointerReloads = `('CheckpointerMain', 'CheckpointWriteDelay')`
)

// bufferPinEvents are the names of the wait for a pinned page up to PostgreSQL 18, and from 19 on.
var bufferPinEvents = []string{"BufferPin", "BufferCleanup"}

// conflictEvents are the events in which replay waits for queries.
var conflictEvents = append([]string{"relation", "RecoveryConflictSnapshot", "RecoveryConflictTablespace"},
	bufferPinEvents...)

// idleEvents are the events in which replay waits for more WAL.
var idleEvents = []string{"RecoveryWalStream", "RecoveryRetrieveRetryInterval"}

// WaitEvents returns the names of each wait event that Ferryman acts on. A server must know one
// name of each.
func WaitEvents() [][]string {
	all := [][]string{bufferPinEvents}
	single := strings.Split(strings.Trim(CheckpointerReloads, "(')"), "', '")
	single = append(single, EventApplyDelay, EventRestoreCommand, EventSlotDrop, eventSyncRep)
	for _, name := range slices.Concat(single, idleEvents, conflictEvents) {
		if !slices.Contains(bufferPinEvents, name) {
			all = append(all, []string{name})
		}
	}
	return all
}
