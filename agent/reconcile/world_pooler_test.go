package reconcile_test

import "ferryman/model"

// pooler returns the status of a node's pooler, which drains at once. On the second host, a
// transaction is open for the first 25 seconds of every minute. PgBouncer is patched with each
// desired state.
func (w *world) pooler(n *simNode) *model.PoolerStatus {
	if !w.state.PoolerPolicy().Enabled {
		return nil
	}
	status := &model.PoolerStatus{Running: true, Resets: true, Paused: w.state.PoolerPause.ID() != 0}
	if n.poolerOf != w.state.Accepted.Digest {
		status.Outdated = "it has been patched"
	}
	if status.Paused && n.name == "n2" && w.now.Second() < 25 {
		status.Open = []string{"a report"}
	} else {
		status.Drained = w.state.PoolerPause.ID()
	}
	return status
}

// restartPooler fails if another pooler is being restarted too.
func (w *world) restartPooler(n *simNode, st model.Step) {
	for _, other := range w.state.Steps {
		if other.Op == st.Op && other.Node != st.Node && other.Open() {
			w.violated("pooler", "operations %d and %d restart two poolers at once", other.ID, st.ID)
		}
	}
	n.poolerOf = w.state.Accepted.Digest
}

// checkPoolers fails if a pause goes on although there is nothing to wait for.
func (w *world) checkPoolers(d model.Decision) {
	idle := len(d.Waits) == 1 && d.Waits[0].Code == "idle"
	if idle && w.state.PoolerPause != nil {
		w.violated("pooler", "the cluster is idle, but the poolers are paused: %+v", w.state.PoolerPause)
	}
}
