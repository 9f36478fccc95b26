package changes

import (
	"cmp"
	"slices"
	"strings"
	"time"

	"ferryman/agent/plan/effect"
	"ferryman/cmd/agent/internal/cli"
	"ferryman/model"
)

// stuckFor is how long a gap must stay stuck before a watch gives up. A single report can show a
// node at a bad moment.
const stuckFor = 5 * time.Second

// effectWatch waits until keys of the desired state are in effect.
type effectWatch struct {
	// keys are those that the command has set. Without any, it waits for those of the generation.
	keys []string
	// pending are the gaps that were awaited in the last report, which had this generation.
	generation uint64
	pending    []effect.Gap
	stuckSince time.Time
}

// observe reports whether the wait is over, with an error unless the keys are in effect. Only the
// gaps for which counts is true are awaited.
func (w *effectWatch) observe(r model.Report, counts func(effect.Gap) bool) (bool, error) {
	w.pending, w.generation = nil, cmp.Or(r.State.Accepted, &model.Accepted{}).Document.Generation
	var stuck []string
	for _, g := range effect.Gaps(r) {
		awaited := g.InRollout || g.Concerns(w.keys) || w.keys == nil && g.Delays(r.State)
		if !awaited || !counts(g) {
			continue
		}
		if w.pending = append(w.pending, g); g.Stuck {
			stuck = append(stuck, g.String())
		}
	}
	if len(stuck) == 0 {
		w.stuckSince = time.Time{}
		return len(w.pending) == 0, nil
	}
	if w.stuckSince = cmp.Or(w.stuckSince, r.Time); r.Time.Sub(w.stuckSince) < stuckFor {
		return false, nil
	}
	return true, cli.Exitf(cli.ExitFailed, "%s\nthe desired state stays active, and takes effect once that is resolved",
		strings.Join(stuck, "\n"))
}

func everyGap(effect.Gap) bool { return true }

func isInRollout(g effect.Gap) bool { return g.InRollout }

func isOutsideRollout(g effect.Gap) bool { return !g.InRollout }

// observeEarlier is observe for a generation that has been rolled out, and then replaced.
func (w *effectWatch) observeEarlier(r model.Report) (bool, error) {
	if w.keys == nil {
		w.keys = []string{}
		for _, g := range w.pending {
			w.keys = append(w.keys, g.Key)
		}
	}
	accepted := cmp.Or(r.State.Accepted, &model.Accepted{})
	i := slices.IndexFunc(w.pending, func(g effect.Gap) bool { return !g.InRollout && g.Concerns(accepted.Changed) })
	if i >= 0 && accepted.Document.Generation != w.generation {
		return true, cli.Exitf(cli.ExitFailed, "generation %d has changed %s again before it was in effect; see `ferryman desired show`",
			accepted.Document.Generation, w.pending[i].Key)
	}
	return w.observe(r, isOutsideRollout)
}
