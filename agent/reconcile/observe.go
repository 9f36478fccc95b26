package reconcile

import (
	"context"
	"fmt"
	"slices"
	"sync/atomic"
	"time"

	"ferryman/model"
)

// watch is the leader's state for polling one node.
type watch struct {
	member model.Member
	cancel context.CancelFunc
	// bootID, target and proofs track whether the node has caught up: it must report twice in a
	// row, in this term, that it has applied the index target.
	bootID string
	target uint64
	proofs int
	// caughtUp publishes the result of that check to the polling goroutine.
	caughtUp atomic.Bool
}

// statusResult is the result of one status call.
type statusResult struct {
	node   model.NodeID
	at     time.Time
	status model.NodeStatus
	err    error
}

// watch keeps one polling goroutine per member, and stops those of removed members.
func (t *term) watch(s model.State) {
	for id, w := range t.watched {
		if m, ok := s.Members[id]; !ok || m.Address != w.member.Address {
			w.cancel()
			delete(t.watched, id)
			delete(t.view.Nodes, id)
		}
	}
	for id, m := range s.Members {
		if t.watched[id] != nil {
			continue
		}
		ctx, cancel := context.WithCancel(t.ctx)
		w := &watch{member: m, cancel: cancel}
		t.watched[id] = w
		t.view.Nodes[id] = model.NodeView{}
		t.owned.Go(func() { t.pollStatus(ctx, m, w) })
	}
}

// pollStatus long-polls one node's status, which returns on a change or after pollWait. Until the
// node has caught up, polls are shorter, because applying a Raft entry may not count as a change.
func (t *term) pollStatus(ctx context.Context, m model.Member, w *watch) {
	var since uint64
	retry := retryFirst
	for ctx.Err() == nil {
		asked, limit := time.Now(), pollWait
		if !w.caughtUp.Load() {
			limit = retryFirst
		}
		call, cancel := context.WithTimeout(ctx, pollWait+pollSlack)
		status, err := t.Peers.Status(call, m, since, limit)
		cancel()
		if ctx.Err() != nil {
			return
		}
		if err == nil && status.ID != m.ID {
			err = fmt.Errorf("%w: the wrong node (ID %q, name %s) responded at address %s; expected node ID %s",
				model.ErrConflict, status.ID, status.Name, m.Address, m.ID)
		}
		seen := statusResult{node: m.ID, at: time.Now(), status: status, err: err}
		if !t.enqueue(func(t *term) {
			if t.watched[m.ID] == w {
				t.recordStatus(w, seen)
			}
		}) {
			return
		}
		pause := pollPause
		if err != nil {
			since, pause = 0, retry
			retry = min(2*retry, retryLast)
		} else {
			since, retry = status.Seq, retryFirst
			if time.Since(asked) > pause {
				continue // a pause would wake an idle agent one extra time
			}
		}
		select {
		case <-time.After(pause):
		case <-ctx.Done():
			return
		}
	}
}

// recordStatus updates the view with the result of a status call.
func (t *term) recordStatus(w *watch, seen statusResult) {
	old := t.view.Nodes[seen.node]
	now := old
	if seen.err != nil {
		now.Reachable, now.Error = false, seen.err.Error()
		// Keep Contact and the last status, which remain the latest information. Reset what depends
		// on continuous observation.
		now.CaughtUp, now.HealthySince = false, time.Time{}
		w.bootID, w.proofs = "", 0
	} else {
		t.offered(seen.status.Offer)
		seen.status.Offer = nil
		now.Status, now.Known, now.Reachable, now.Error, now.Contact = seen.status, true, true, "", seen.at
		if old.Known && !old.Reachable {
			now.Returned = seen.at
		}
		now.HealthySince = healthySince(old, seen)
		s, index := t.Store.State()
		now.Moved, now.StoppedAt = lastProgress(old, seen), lastStop(old, seen)
		t.view.Written = written(t.view.Written, s.Primary, old, seen)
		now.StalledSince = stalledSince(old, seen, s.Primary, t.view.Written)
		switch {
		case !now.HealthySince.IsZero():
			now.DownSince = time.Time{}
		case old.DownSince.IsZero(), wasUnobservable(old):
			now.DownSince = seen.at
		}
		now.CaughtUp = w.confirmCaughtUp(seen.status, t.Self, max(index, t.barrier), t.barrier, t.leader.Term())
	}
	t.view.Nodes[seen.node] = now
	w.caughtUp.Store(now.CaughtUp)
	if old.Reachable != now.Reachable || old.Known != now.Known || old.Error != now.Error || old.CaughtUp != now.CaughtUp ||
		old.Status.Seq != now.Status.Seq || old.Status.BootID != now.Status.BootID || !old.HealthySince.Equal(now.HealthySince) {
		t.changed = true
	}
}

// confirmCaughtUp reports whether the node has caught up. The node's own opinion is not enough,
// because a wiped node has applied all of its empty Raft log. It must report this leader, this
// term, and an index that the leader knew before asking. After an agent restart or a loss of
// contact, the check starts over with the index committed by then.
func (w *watch) confirmCaughtUp(s model.NodeStatus, self model.NodeID, index, barrier, term uint64) bool {
	if w.bootID != s.BootID {
		w.bootID, w.target, w.proofs = s.BootID, max(index, barrier), 0
	}
	if s.Term != term || s.Leader != self || s.Applied < w.target {
		w.proofs = 0
		return false
	}
	w.proofs++
	return w.proofs >= 2
}

// healthySince returns when all of the node's services became healthy. A restart of a service
// resets the time.
func healthySince(old model.NodeView, seen statusResult) time.Time {
	for _, svc := range seen.status.Services {
		if svc.Spare {
			continue
		}
		if !svc.Instance.Running || !svc.Instance.Healthy {
			return time.Time{}
		}
		if before, ok := old.Status.Service(svc.Slot); ok && before.Unit.StartID != svc.Unit.StartID {
			return seen.at
		}
	}
	if old.HealthySince.IsZero() {
		return seen.at
	}
	return old.HealthySince
}

// lookedAround reports whether every member's first status call has returned, or the time for that
// has expired. A new leader must not make decisions about a node that it has not polled.
func (t *term) lookedAround(s model.State, now time.Time) bool {
	if now.Sub(t.began) >= lookFor(s) {
		return true
	}
	for id := range s.Members {
		if v := t.view.Nodes[id]; !v.Known && v.Error == "" {
			return false
		}
	}
	return true
}

// lookFor returns how long a new leader waits for the first statuses. With automatic failover it is
// shorter than the lease, so that an unresponsive node delays neither a failover nor other work.
func lookFor(s model.State) time.Duration {
	if l := s.Primary.Lease; l != nil && l.Enforced {
		return min(observeFor, l.Length.Std()/2)
	}
	return observeFor
}

// lastProgress returns when a long-running task of the node's services last progressed or finished.
func lastProgress(old model.NodeView, seen statusResult) time.Time {
	for _, svc := range seen.status.Services {
		before, _ := old.Status.Service(svc.Slot)
		w, b := svc.Instance.Work, before.Instance.Work
		if w != nil && (b == nil || *w != *b) || w == nil && b != nil && svc.Instance.Running {
			return seen.at
		}
	}
	return old.Moved
}

// lastStop returns when one of the node's services last exited. It ignores services that had not
// loaded their data, so that repeated failed starts do not keep the planner waiting forever.
func lastStop(old model.NodeView, seen statusResult) time.Time {
	for _, svc := range seen.status.Services {
		before, _ := old.Status.Service(svc.Slot)
		if before.Instance.Running && before.Instance.History != "" && !svc.Instance.Running {
			return seen.at
		}
	}
	return old.StoppedAt
}

// written returns the primary's position if seen shows the writable primary, and last otherwise.
func written(last model.Written, p model.Primary, old model.NodeView, seen statusResult) model.Written {
	svc, _ := seen.status.Service(p.Slot)
	in := svc.Instance
	if seen.node != p.Node || !in.Running || !in.Writable || in.Epoch != p.Epoch || in.History == "" {
		return last
	}
	now := model.Written{Epoch: p.Epoch, History: in.History, Position: in.Position, At: seen.at}
	switch before, _ := old.Status.Service(p.Slot); {
	case !old.Reachable || !replicatesAlike(before.Instance, in):
	case before.Instance.Position < in.Position:
		now.Previous = before.Instance.Position
	case before.Instance.Position == in.Position && last.Position == in.Position:
		now.Previous = last.Previous
	}
	return now
}

// replicatesAlike reports whether a primary confirmed its writes in the same way in two reports.
func replicatesAlike(a, b model.Instance) bool {
	return a.Writable && a.Unobservable == "" && a.Epoch == b.Epoch && a.History == b.History &&
		a.SyncReplicas == b.SyncReplicas && slices.Equal(a.SyncOf, b.SyncOf) && slices.Equal(a.Replicas, b.Replicas)
}

// wasUnobservable reports whether a server of the node was last seen alive but could not be
// queried, and may have been serving writes. That time does not count toward a later outage.
func wasUnobservable(v model.NodeView) bool {
	for _, svc := range v.Status.Services {
		if in := svc.Instance; in.Running && in.Unobservable != "" && in.Refuses == "" && in.Role != model.RoleReplica {
			return true
		}
	}
	return false
}
