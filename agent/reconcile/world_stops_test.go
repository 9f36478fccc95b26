package reconcile_test

import (
	"slices"

	"ferryman"
)

// answersDown tells what a database does that is down, where it tells what it holds.
func answersDown(st ferryman.Step) bool {
	return st.Op == ferryman.OpFence || st.Op == ferryman.OpUnfence || st.Op == ferryman.OpPreflight && st.Args.Alone
}

// shownStops is what such a database says. After a crash its disk may not tell how far it came.
func (n *wnode) shownStops(s *ferryman.ServiceStatus) {
	s.Traits.FenceStops, s.Traits.TellsDown = true, true
	if n.db.untold {
		s.Instance.History, s.Instance.Position = "", 0
	}
}

// fenceStops is a fence that ends the process in good order. It holds over the next start.
func (w *world) fenceStops(n *wnode, st ferryman.Step) (res ferryman.Result, fail string, wait bool) {
	d := &n.db
	d.fenced = max(st.Args.Epoch, d.fenced)
	if d.running {
		// A primary that rejects writes is fenced even if the budget is used up.
		exempt := d.refuses && slices.ContainsFunc(w.nodes, func(o *wnode) bool { return o.db.stopped && !o.db.running })
		served := d.streaming || d.writable && !exempt
		d.stopped = d.stopped || st.Rule != ferryman.RuleRestore && served // it is down because of us
		d.writable, d.ending = false, true
		w.goesDown(n)
	} else {
		w.struck["fences of what was down"]++
	}
	if d.untold {
		return res, "the disk does not tell how far it came", false
	}
	res.Position, res.History = uint64(len(d.log)), d.history
	return res, "", d.running
}

// goesDown ends a database that was fenced once all that stream from it have what it has.
func (w *world) goesDown(n *wnode) {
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
	w.struck["fences that stopped"]++
	n.save()
	n.stopDB()
	if n.guard.fenced > 0 {
		n.guard.deadline = 0 // the guard began it, and has nothing left to kill
	}
}
