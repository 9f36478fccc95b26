package cluster

import (
	"errors"
	"fmt"

	"github.com/hashicorp/raft"

	"ferryman/model"
)

// Errors for use with errors.Is. In addition, leader-only operations fail without effect with
// model.ErrNotLeader on other nodes.
var (
	// ErrUnknownOutcome means that leadership was lost, or the node was closed, while an entry was
	// in flight. The entry may or may not be applied; the next leader's state shows which.
	ErrUnknownOutcome = errors.New("it is unknown whether the change to the cluster state was committed")
	// ErrTransferring means that a leadership transfer is in progress. Nothing was done; retry
	// after the transfer.
	ErrTransferring = errors.New("a Raft leadership transfer is in progress")
	// ErrBusy means that raft's main loop did not accept the request in time, usually because of a
	// stalled disk. Nothing was done.
	ErrBusy = errors.New("timed out submitting the request to Raft")
	// ErrTooLarge means that an entry is empty or larger than MaxEntry.
	ErrTooLarge = errors.New("the Raft log entry is too large")
	// ErrHasState means that Bootstrap was called on a node that already belongs to a cluster.
	// Nothing changed.
	ErrHasState = errors.New("this node already belongs to a cluster")
	// ErrClosed means that the node was closed.
	ErrClosed = errors.New("the Raft node has shut down")
	// ErrCorrupt means that the store cannot be read in full. The store is left as it is; the error
	// gives its path and the recovery steps.
	ErrCorrupt = errors.New("the Raft store is corrupt")
	// ErrInUse means that another agent runs on the same data directory.
	ErrInUse = errors.New("an agent is already running on this data directory")
	// ErrMarkerUsed means that the bootstrap marker was consumed, but the node has no Raft state.
	ErrMarkerUsed = errors.New("this node has already begun to bootstrap a cluster")
)

// outcome translates raft's errors, chiefly to distinguish whether a failed entry may still be
// applied.
func outcome(err error) error {
	switch {
	case err == nil:
		return nil
	case errors.Is(err, raft.ErrNotLeader):
		return model.ErrNotLeader
	case errors.Is(err, raft.ErrLeadershipTransferInProgress):
		return ErrTransferring
	case errors.Is(err, raft.ErrEnqueueTimeout):
		return ErrBusy
	case errors.Is(err, raft.ErrLeadershipLost), errors.Is(err, raft.ErrRaftShutdown):
		return fmt.Errorf("%w: %w", ErrUnknownOutcome, err)
	default:
		return err
	}
}
