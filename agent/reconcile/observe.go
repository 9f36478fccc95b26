package reconcile

import (
	"context"
	"fmt"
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
	if seen.err == nil {
		t.offered(seen.status.Offer)
		seen.status.Offer = nil
	}
	s, index := t.Store.State()
	now := updateView(&t.view, s.Primary, old, seen)
	if now.Reachable {
		now.CaughtUp = w.confirmCaughtUp(seen.status, t.Self, max(index, t.barrier), t.barrier, t.leader.Term())
	} else {
		w.bootID, w.proofs = "", 0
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

// observeSelfFor is how long a leader waits for its own agent's first observation, which consists
// of up to three queries with a timeout of 2 seconds each.
const observeSelfFor = 10 * time.Second

// lookedAround reports whether every member has reported or failed to, or the time for that
// has expired. A new leader must not make decisions about a node that it has not polled.
func (t *term) lookedAround(s model.State, now time.Time) bool {
	for id := range s.Members {
		v, limit := t.view.Nodes[id], lookFor(s)
		starting := !v.Starting.IsZero()
		if id == t.Self && starting {
			limit = observeSelfFor
		}
		if !v.Known && (v.Error == "" || starting) && now.Sub(t.began) < limit {
			return false
		}
	}
	return true
}

// lookFor returns how long a new leader waits for the first statuses. With automatic failover it is
// shorter than the lease, so that an unresponsive node delays neither a failover nor other work.
func lookFor(s model.State) time.Duration {
	if l := s.Primary.Lease; l.IsEnforced() {
		return min(observeFor, l.Length.Std()/2)
	}
	return observeFor
}
