package dbhooks

import "context"

// ForkFinder is implemented by engines that know where a promotion took place. It lets
// `ferryman resume` detect that an operator promoted a lagging replica.
type ForkFinder interface {
	// ForkPosition returns the last position that the primary's history shares with its parent,
	// or 0 if it has no parent.
	ForkPosition(context.Context) (uint64, error)
}
