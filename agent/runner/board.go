package runner

import (
	"reflect"
	"slices"
	"sync"
	"time"

	"ferryman/model"
)

// statusBoard holds the node's published status. A status is replaced, never modified.
type statusBoard struct {
	mu      sync.Mutex
	shown   model.NodeStatus
	changed chan struct{} // closed and replaced when Seq moves

	// selected, staged and problem are the result of the last store query.
	selected, staged []string
	agent            string // the digest of the agent's release that the next start runs
	putBack          *model.PutBack
	problem          string
}

func (b *statusBoard) init() {
	// Seq must not repeat a value of an earlier process, or a caller waiting for a change would
	// miss it. Seq advances less than once per millisecond, so the clock is a safe start.
	b.shown.Seq = uint64(time.Now().UnixMilli())
	b.changed = make(chan struct{})
}

// keepOutcomes is how many outcomes a status holds.
const keepOutcomes = 64

// Status returns the runner's part of the node status: Seq, Services, Selected, Staged, Release,
// PutBack, Running, Outcomes and Problems. The caller must not modify it. A change of position
// alone does not change Seq.
func (r *Runner) Status() model.NodeStatus {
	r.board.mu.Lock()
	defer r.board.mu.Unlock()
	return r.board.shown
}

// Changed returns a channel that is closed when the Seq of Status differs from seq.
func (r *Runner) Changed(seq uint64) <-chan struct{} {
	r.board.mu.Lock()
	defer r.board.mu.Unlock()
	if r.board.shown.Seq != seq {
		done := make(chan struct{})
		close(done)
		return done
	}
	return r.board.changed
}

// publish updates the status, and wakes waiters if it changed significantly. r.mu is held.
func (r *Runner) publish() {
	var next model.NodeStatus
	next.Running = r.runningSteps()
	next.Backup = r.lane.currentProgress(r.running)
	for _, w := range r.watchers {
		next.Services = append(next.Services, w.status())
		w.mu.Lock()
		if w.problem != "" {
			next.Problems = append(next.Problems, w.problem)
		}
		for _, why := range []string{w.unit.Missing, w.unit.Unfit} {
			if why != "" && !slices.Contains(next.Problems, why) {
				next.Problems = append(next.Problems, why)
			}
		}
		w.mu.Unlock()
	}
	next.Problems = append(next.Problems, r.journal.problems()...)
	next.Outcomes = slices.DeleteFunc(r.journal.outcomes(keepOutcomes), func(o model.Outcome) bool {
		return r.running[o.Step] != nil
	})

	b := &r.board
	b.mu.Lock()
	defer b.mu.Unlock()
	next.Selected, next.Staged = b.selected, b.staged
	next.Release, next.PutBack = r.deps.Release, b.putBack
	if b.problem != "" {
		next.Problems = append(next.Problems, b.problem)
	}
	next.Seq = b.shown.Seq
	if !reflect.DeepEqual(withoutVolatileFields(next), withoutVolatileFields(b.shown)) {
		next.Seq++
		close(b.changed)
		b.changed = make(chan struct{})
	}
	b.shown = next
}

// withoutVolatileFields returns n without the fields that change constantly on a busy database.
func withoutVolatileFields(n model.NodeStatus) model.NodeStatus {
	n.Services = slices.Clone(n.Services)
	for i := range n.Services {
		n.Services[i].Instance.Position, n.Services[i].Instance.Lag, n.Services[i].Instance.Detail = 0, 0, nil
		n.Services[i].Instance.Room = nil
		n.Services[i].Instance.Archive = lastingArchive(n.Services[i].Instance.Archive)
		n.Services[i].Instance.SecondArchive = lastingArchive(n.Services[i].Instance.SecondArchive)
	}
	n.Backup = nil
	return n
}
