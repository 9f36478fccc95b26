package dbhooks

import (
	"context"

	"ferryman/model"
)

// Tender is implemented by engines that need periodic maintenance outside the plan, such as probing
// the disk or retaining WAL for disconnected replicas. Status cannot do that, because it must be
// fast and change nothing.
type Tender interface {
	// Tend is called every few seconds while the server runs. It can run concurrently with
	// operations, but not with itself. It must not change the role or the data, or stop the server:
	// destructive tasks belong in model.Instance.Upkeep. It may block on a hung disk, so Status
	// must report its findings without waiting for it.
	Tend(ctx context.Context) error
}

// PeerProber is implemented by engines whose servers are not harmed by a connection that is closed
// before a login. MySQL, for example, eventually blocks a host that does that.
type PeerProber interface {
	// ProbePeer returns nil if another member's server at address accepts a connection.
	ProbePeer(ctx context.Context, address string) error
}

// PeerLocator is implemented by engines whose primary keeps its position across a restart, and can
// read that of the other members' servers without their agents. Such a primary can accept writes
// again while stopped agents leave the cluster without a Raft leader.
type PeerLocator interface {
	// LocatePeer returns where the data of another member's server at address end. The error wraps
	// model.ErrUnavailable if that server cannot be reached, or is starting or stopping.
	LocatePeer(ctx context.Context, address string) (model.Place, error)
}
