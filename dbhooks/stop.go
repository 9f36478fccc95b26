package dbhooks

import (
	"context"
	"strings"
)

// Stopper is implemented by engines whose server cannot be stopped cleanly with a signal.
type Stopper interface {
	// Stop shuts the server down before the agent stops its unit, and succeeds if the server is not
	// running. An error fails the step, and the unit is left running.
	Stop(ctx context.Context) error
}

// BlockedError reports that an operation is not safe now because of the state of the cluster. The
// operation is retried, and its failure does not count against a release.
type BlockedError struct {
	Reasons []string
}

func (e *BlockedError) Error() string { return strings.Join(e.Reasons, "; ") }

// ShutdownChecker is implemented by engines that can keep data only in memory.
type ShutdownChecker interface {
	// CheckShutdown returns what a clean stop of all nodes would lose, each with its remedy.
	CheckShutdown(ctx context.Context) ([]string, error)
}

// ClusterStopper is implemented by a Stopper whose server stops differently when all nodes do.
type ClusterStopper interface {
	// StopWithCluster is called instead of Stop. It may stop the servers of other nodes too.
	StopWithCluster(ctx context.Context) error
}
