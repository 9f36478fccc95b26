package random

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"time"
)

var (
	errLateRows       = errors.New("rows from after the restore's target are present")
	errUnexplainedGap = errors.New("the archive has a gap although archiving was not stopped")
	errNoTarget       = errors.New("no committed write is outside the archive's gaps")
)

// Period is the time between From and To, excluding both.
type Period struct{ From, To time.Time }

func (p Period) contains(at time.Time) bool { return p.From.Before(at) && at.Before(p.To) }

func (p Period) overlaps(other Period) bool {
	return p.From.Before(other.To) && other.From.Before(p.To)
}

// restoreTarget picks a random committed write outside the gaps (the unrestorable periods), and
// returns when it was sent. It fails if a gap contains a commit but overlaps no period of stopped
// archiving. A gap without commits is allowed, because a failover can leave one.
func (m *Monitor) restoreTarget(seed uint64, gaps, unarchived []Period) (time.Time, error) {
	for _, gap := range gaps {
		inside := func(w write) bool { return gap.contains(w.sent) && gap.contains(w.answered) }
		if slices.ContainsFunc(m.committed, inside) && !slices.ContainsFunc(unarchived, gap.overlaps) {
			return time.Time{}, fmt.Errorf("%w: from %s to %s",
				errUnexplainedGap, gap.From.Format(clock), gap.To.Format(clock))
		}
	}
	var targets []time.Time
	for _, w := range m.committed {
		at := w.sent.Truncate(time.Microsecond)
		if !slices.ContainsFunc(gaps, func(gap Period) bool { return gap.contains(at) }) {
			targets = append(targets, at)
		}
	}
	if len(targets) == 0 {
		return time.Time{}, errNoTarget
	}
	return targets[rand.New(rand.NewPCG(seed, 1)).IntN(len(targets))], nil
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
