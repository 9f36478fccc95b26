package reconcile_test

import (
	"slices"
	"time"

	"ferryman/model"
)

// This file decides which losses of acknowledged writes are acceptable under invariant I2.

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

// excuseLoss stops expecting the acknowledged writes that are missing on the new primary, to. It
// reports a violation if, at the time of the decision, the leader could have seen those writes on a
// member other than the failed primary.
//
// With required durability, the loss is a violation even if the member with the writes was
// unreachable. The exception is a write that a fault has destroyed on some node, because that node
// then looks as if it had never received the write.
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

// checkBestCopy reports a violation if the new primary, to, lacks acknowledged writes that the
// leader could have seen on another member at the time of the decision. The failed primary does not
// count.
func (w *world) checkBestCopy(to, failed *simNode, decided time.Time, ruledOut []model.NodeID, what string) {
	lost := missing(w.acked, to.db.log)
	for _, o := range w.nodes {
		_, member := w.state.Members[o.id]
		if !member || o == failed || o.gone || w.state.IsSuperseded(o.id) || slices.Contains(ruledOut, o.id) {
			continue
		}
		available := !o.db.visibleSince.IsZero() && decided.Sub(o.db.visibleSince) >= 4*time.Second && w.reportsPosition(o)
		held := o.db.log
		if decided.Equal(w.decided) { // it may have received more while the decision was being committed
			held = held[:min(len(held), o.db.atDecision)]
		}
		if kept := countHeld(lost, held); kept > 0 && available {
			w.violated("I2", "%s %s without %d acknowledged writes that the reachable node %s has",
				to.name, what, kept, o.name)
		}
	}
}

// countHeld returns how many of the writes are in log.
func countHeld(writes, log []int) int { return len(writes) - len(missing(writes, log)) }

// checkDestroyedHosts reports a violation if a request that was just committed lets the API server
// destroy the last copy of an acknowledged write, even one that a failover has given up. A fault
// after the decision excuses it.
func (w *world) checkDestroyedHosts(before model.State) {
	for id := before.LastStep + 1; id <= w.state.LastStep; id++ {
		st, _ := w.state.Step(id)
		w.checkDoomedHosts(st)
	}
	// While a cluster is being created from a backup, the backup has all writes.
	if r := w.state.Restore; w.hasTiers() || w.minimal || r != nil && r.Bootstrap && w.state.Primary.Epoch == 0 {
		return
	}
	for id := before.LastStep + 1; id <= w.state.LastStep; id++ {
		st, _ := w.state.Step(id)
		doomed, lacking := slices.Concat(st.Args.Lost, st.Args.Remove), w.once
		if len(doomed) == 0 {
			continue
		}
		for _, n := range w.nodes {
			if n.troubled.After(w.decided) {
				return
			}
			if !n.gone && !slices.Contains(doomed, n.name) {
				lacking = missing(lacking, n.db.durableLog())
				if n.db.standby && n.db.streaming { // it is receiving the rest from the other site
					lacking = missing(lacking, w.source.db.log)
				}
			}
		}
		for _, n := range w.nodes {
			if kept := countHeld(lacking, n.db.durableLog()); kept > 0 && !n.gone {
				w.violated("I2", "step %d destroys %s, which has the last copy of %d acknowledged writes", id, n.name, kept)
			}
		}
	}
}
