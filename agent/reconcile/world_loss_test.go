package reconcile_test

import (
	"slices"
	"time"

	"ferryman/model"
)

// This file decides which losses of acknowledged writes are excused (invariant I2).

// noteDestroyed records that a fault has destroyed one copy of some writes.
func (w *world) noteDestroyed(writes []int) {
	for _, id := range writes {
		w.damaged[id] = true
	}
}

// durableLog returns the writes that the database will have after its next start.
func (d *database) durableLog() []int {
	switch {
	case d.lost:
		return nil
	case d.torn:
		return d.saved.log
	}
	return d.log
}

// checkWritable checks a database that begins to accept writes.
func (w *world) checkWritable(n *simNode, st model.Step) {
	if w.disks || w.volatile || w.yielded {
		w.excuseLoss(n, nil, w.decidedAt[st.ID], w.ruledOutAt[st.ID], "accepts writes")
	}
}

// excuseLoss gives up the acknowledged writes that the new primary to lacks. That is a violation if
// a member other than the failed primary could have reported them when the decision was made.
//
// With required durability an unreachable holder is no excuse, unless a fault has destroyed one of
// the write's copies: a node that has silently lost a write looks like one that never received it.
func (w *world) excuseLoss(to, failed *simNode, decided time.Time, ruledOut []model.NodeID, what string) {
	lost := missing(w.acked, to.db.log)
	if len(lost) == 0 {
		return
	}
	intact := slices.DeleteFunc(slices.Clone(lost), func(id int) bool { return w.damaged[id] })
	for _, o := range w.nodes {
		if _, member := w.state.Members[o.id]; o == to || !member || o.gone || w.state.IsSuperseded(o.id) {
			continue
		}
		if kept := countHeld(intact, o.db.durableLog()); kept > 0 && w.namedSync {
			w.violated("I2", "durability is required, but %s %s without %d acknowledged writes that %s has",
				to.name, what, kept, o.name)
		}
	}
	w.checkBestCopy(to, failed, decided, ruledOut, what)
	w.counts["writes lost with their disks"] += len(lost)
	w.log("%s %s without %d acknowledged writes, which is excused", to.name, what, len(lost))
	w.acked = missing(w.acked, lost)
}

// checkBestCopy checks that no member other than the failed primary could have reported
// acknowledged writes that to lacks, when the decision was made.
func (w *world) checkBestCopy(to, failed *simNode, decided time.Time, ruledOut []model.NodeID, what string) {
	lost := missing(w.acked, to.db.log)
	for _, o := range w.nodes {
		_, member := w.state.Members[o.id]
		if !member || o == failed || o.gone || w.state.IsSuperseded(o.id) || slices.Contains(ruledOut, o.id) {
			continue
		}
		available := !o.db.visibleSince.IsZero() && decided.Sub(o.db.visibleSince) >= 4*time.Second && w.reportsPosition(o)
		if kept := countHeld(lost, o.db.log); kept > 0 && available {
			w.violated("I2", "%s %s without %d acknowledged writes that the reachable node %s has",
				to.name, what, kept, o.name)
		}
	}
}

// countHeld returns how many of the writes are in log.
func countHeld(writes, log []int) int { return len(writes) - len(missing(writes, log)) }
