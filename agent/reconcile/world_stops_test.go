package reconcile_test

import (
	"slices"

	"ferryman/model"
)

// worksWhenStopped reports whether st can run while the database is stopped, in an engine that can
// read a stopped database's files.
func worksWhenStopped(st model.Step) bool {
	return st.Op == model.OpFence || st.Op == model.OpUnfence || st.Op == model.OpPreflight && st.Args.Alone
}

// showFenceStops adds the traits of an engine that fences by shutdown. After a crash its position
// may be unreadable.
func (n *simNode) showFenceStops(s *model.ServiceStatus) {
	s.Traits.FenceStops, s.Traits.TellsDown = true, true
	if n.db.positionUnknown {
		s.Instance.History, s.Instance.Position = "", 0
	}
}

// fenceStops fences a database by a clean shutdown. The fence outlasts the next start.
func (w *world) fenceStops(n *simNode, st model.Step) (res model.Result, fail string, wait bool) {
	d := &n.db
	d.fenced = max(st.Args.Epoch, d.fenced)
	if d.running {
		// A primary that rejects writes may be fenced even if maxUnavailable is already reached.
		exempt := d.refuses && slices.ContainsFunc(w.nodes, func(o *simNode) bool { return o.db.stopped && !o.db.running })
		served := d.streaming || d.writable && !exempt
		d.stopped = d.stopped || st.Rule != model.RuleRestore && served // it is down because of Ferryman
		d.writable, d.ending = false, true
		w.finishShutdown(n)
	} else {
		w.counts["fences of what was down"]++
	}
	if d.positionUnknown {
		return res, "the position cannot be read", false
	}
	res.Position, res.History = uint64(len(d.log)), d.history
	return res, "", d.running
}

// finishShutdown stops a fenced database once its connected replicas have all its writes.
func (w *world) finishShutdown(n *simNode) {
	d := &n.db
	if !d.ending || !n.alive || d.hung {
		return
	}
	for _, r := range w.nodes {
		if r.db.following == n.address() && r.db.streaming {
			w.stream(r)
			if r.db.streaming && len(r.db.log) < len(d.log) {
				return
			}
		}
	}
	w.log("%s is down after its fence", n.name)
	w.counts["fences that stopped"]++
	n.save()
	n.stopDB()
	if n.guard.fenced > 0 {
		n.guard.deadline = 0 // the guard began this shutdown, and has nothing left to kill
	}
}
