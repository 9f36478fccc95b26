package reconcile_test

import (
	"time"

	"ferryman/model"
)

// firstWithRequests is the lowest seed, within each kind of world, from which every world has node
// requests, scheduled switchovers, pauses and upkeep. Of the lower seeds, every third has them.
const firstWithRequests = kinds / 2

func (w *world) scheduleSwitchover(n *simNode) {
	r := model.Request{Kind: model.RequestScheduleSwitchover, At: w.now.Add(time.Second + w.upTo(20*time.Second))}
	if w.rng.IntN(2) == 0 {
		r.Node = n.name
	}
	w.request(r)
}

// noteRequests counts the requests that a commit has finished.
func (w *world) noteRequests(before model.State) {
	for id, r := range before.NodeRequests {
		if _, pending := w.state.NodeRequests[id]; !pending {
			w.counts["requests to "+r.Command()+" a node"]++
		}
	}
	if before.Scheduled != nil && w.state.Scheduled == nil && before.Switchover == nil && w.state.Switchover != nil {
		w.counts["scheduled switchovers"]++
	}
}

// pendingRequest describes a request that has not finished, or returns "".
func (w *world) pendingRequest() string {
	switch {
	case len(w.state.NodeRequests) > 0:
		return "a restart or reinit is pending"
	case w.state.Scheduled != nil:
		return "a switchover is scheduled"
	case w.state.Unmanaged != nil || w.state.Frozen != nil:
		return "the cluster is paused or frozen"
	case w.doc.Standby != nil:
		return "a switch of sites is unfinished"
	}
	return ""
}
