package dbhooks

import "context"

// Tender is an engine whose database needs upkeep that no plan decides and that Status, which
// changes nothing and is quick, cannot do: to try its disk, or to keep its log for those who are
// away.
type Tender interface {
	// Tend is called every few seconds by the agent while the instance runs, never twice at once,
	// and beside operations. It changes neither the role nor the data, and may end a replica that
	// only a restart mends. It may hang with a disk: Status does not wait, and tells what it found.
	Tend(ctx context.Context) error
}
