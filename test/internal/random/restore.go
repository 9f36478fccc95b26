package random

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"time"
)

var errLateRows = errors.New("rows from after the restore's target are present")

// restoreTarget returns the moment at which a random committed write was sent.
func (m *Monitor) restoreTarget(seed uint64) time.Time {
	return m.committed[rand.New(rand.NewPCG(seed, 1)).IntN(len(m.committed))].sent.Truncate(time.Microsecond)
}

// checkRestored verifies that every node has the rows that were committed before target, and none
// that were sent after it. The clients must have been stopped.
func (m *Monitor) checkRestored(ctx context.Context, target time.Time) error {
	earlier := slices.DeleteFunc(slices.Clone(m.committed), func(w write) bool { return !w.answered.Before(target) })
	return retry(ctx, convergeTimeout, func(ctx context.Context) error {
		for _, node := range m.cluster.Nodes() {
			rows, err := m.cluster.Rows(ctx, node)
			if err != nil {
				return fmt.Errorf("%w: cannot read %s: %w", errNotConverged, node, err)
			}
			if err := checkRows(node, rows, earlier); err != nil {
				return err
			}
			for _, w := range m.committed {
				if rows[w.row] && !w.sent.Before(target) {
					return fmt.Errorf("%w: %s has %s", errLateRows, node, w)
				}
			}
		}
		return nil
	})
}
