package reconcile_test

import (
	"time"

	"ferryman/model"
)

// This file limits a status to what a real agent can know; see the runner's watcher.

// delayFirstObservation sets when the agent that has just started on n has observed its services.
func (w *world) delayFirstObservation(n *simNode) {
	n.observes = w.now.Add(time.Duration((w.seed+uint64(w.turns))%4) * 600 * time.Millisecond)
}

func (w *world) hasObserved(n *simNode) bool { return !w.now.Before(n.observes) }

// observedStatus returns the status of n without what its agent has not seen since it started.
func (w *world) observedStatus(n *simNode) model.NodeStatus {
	st := w.status(n)
	for i := range st.Services {
		svc, d := &st.Services[i], &n.db
		switch in := &svc.Instance; {
		case !w.hasObserved(n):
			svc.Unit, *in = model.UnitState{}, model.Instance{Initialised: true, Reason: model.NotObserved}
			w.counts["reports before an observation"]++
		case w.hasTiers() || d.place.History != "":
		case d.hung:
			*in = model.Instance{Initialised: true, Reason: in.Reason, DiskFailed: in.DiskFailed}
		case !d.running && !svc.Traits.TellsDown:
			in.History, in.Position = "", 0
		}
	}
	return st
}
