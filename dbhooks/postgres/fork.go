package postgres

import "context"

// ForkPosition implements dbhooks.ForkFinder.
func (e *Engine) ForkPosition(ctx context.Context) (uint64, error) {
	branches, err := e.Timelines(ctx)
	if len(branches) == 0 {
		return 0, err
	}
	return branches[len(branches)-1].End, err
}
