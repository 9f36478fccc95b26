package reconcile_test

import (
	"fmt"
	"maps"
	"slices"
	"time"

	"ferryman/agent/lease"
	"ferryman/agent/state"
	"ferryman/model"
)

// link reports whether a message gets from one agent to another.
func (w *world) link(from, to *simNode) bool {
	return from == to || from.alive && to.alive && !from.cut && !to.cut && !w.blocked[[2]*simNode{from, to}]
}

// linked reports whether two hosts reach each other.
func (w *world) linked(a, b *simNode) bool { return w.link(a, b) && w.link(b, a) }

// majority reports whether n reaches a majority of voters, itself among them.
func (w *world) majority(n *simNode) bool {
	total, reached := 0, 0
	for id, s := range w.raft {
		if s == model.Voter {
			total++
			if o := w.byID(id); o.up() && w.linked(n, o) {
				reached++
			}
		}
	}
	return reached >= total/2+1
}

// electAmong is like elect, but handles partitions that cut only some links.
func (w *world) electAmong() {
	if l := w.leader; l != nil && l.up() && w.raft[l.id] == model.Voter && w.majority(l) {
		return
	}
	w.leader = nil
	var able []*simNode
	for _, n := range w.nodes {
		if w.raft[n.id] == model.Voter && n.up() && w.majority(n) {
			able = append(able, n)
		}
	}
	if len(able) > 0 {
		w.lead(able[w.rng.IntN(len(able))])
	}
}

// beginTerm starts a leadership. The previous leader may believe for a while that it still leads.
func (w *world) beginTerm(n *simNode) {
	term := w.term
	w.proposing, w.ready, w.asks = false, false, nil // pending proposals fail with the old leader
	n.leads, n.leader = term, n
	for _, o := range w.nodes {
		if believed := o.leads; o != n && believed != 0 {
			w.after(w.upTo(3*w.ttl()), func() {
				if o.leads == believed {
					o.leads = 0
				}
			})
		}
	}
	w.barrier(n, term)
}

// barrier commits the first barrier of a new leader.
func (w *world) barrier(n *simNode, term uint64) {
	w.later(n, w.delay(), func() {
		if w.leader != n || w.term != term {
			return
		}
		if !w.majority(n) {
			w.barrier(n, term)
			return
		}
		w.ready, w.view.Since = true, w.now
		w.deliverState(n)
		if w.plant != noWait {
			n.granter.Lead()
		}
		w.replicateState()
	})
}

// replicateState sends the committed state to the followers that the leader's messages reach.
func (w *world) replicateState() {
	l, term := w.leader, w.term
	for _, n := range w.nodes {
		isCurrent := n.knows.LastEvent == w.state.LastEvent && (n.knows.Suspension == nil) == (w.state.Suspension == nil)
		if w.raft[n.id] == "" || isCurrent && n.leader == l && n.informed || w.faults && w.rng.IntN(6) == 0 {
			continue
		}
		w.later(n, w.delay(), func() {
			if w.leader == l && w.term == term && l.up() && w.link(l, n) {
				w.deliverState(n)
			}
		})
	}
}

// deliverState brings the state of one node up to date.
func (w *world) deliverState(n *simNode) {
	n.knows, n.informed, n.leader = w.state, true, w.leader
	if n != w.leader {
		n.leads = 0
	}
	for _, lane := range slices.Sorted(maps.Keys(n.running)) {
		id := n.running[lane].step.ID
		if st, ok := n.knows.Step(id); !ok || !st.Open() {
			delete(n.running, lane)
			n.journal[id] = model.Outcome{Step: id, Status: model.StatusFailed, Reason: "the leader closed it"}
		}
	}
	if n.wanted() != n.want {
		w.hold(n)
	}
}

// requestLease asks for the lease, on behalf of n's holder.
func (w *world) requestLease(n *simNode, epoch uint64, reply func(time.Duration, bool)) {
	l := n.leader
	if n.leads != 0 {
		l = n
	}
	if l == nil {
		w.later(n, w.delay(), func() { reply(0, false) })
		return
	}
	way := func(from, to *simNode, do func()) {
		d, last := w.delay(), false
		switch {
		case from == to:
			d = 0
		case w.now.Before(w.slow) && to == n:
			d = w.ttl()/6 + w.upTo(w.ttl()/12)
			last = w.faults && w.rng.IntN(3) == 0
		}
		w.after(d, func() {
			if w.link(from, to) {
				w.later(to, 0, do)
				if last && w.faults {
					w.log("%s is partitioned", n.name)
					n.cut, w.lastTrouble = true, w.now
				}
			}
		})
	}
	way(n, l, func() {
		w.grant(l, n, epoch, func(length time.Duration, ok bool) {
			way(l, n, func() { reply(length, ok) })
		})
	})
}

// grant answers a lease request: it commits a barrier, and then calls the real Granter with this
// leader's copy of the state. A deposed leader also answers if its barrier was confirmed before the
// new leader was elected.
func (w *world) grant(l, n *simNode, epoch uint64, reply func(time.Duration, bool)) {
	term := l.leads
	if term == 0 {
		reply(0, false)
		return
	}
	w.later(l, w.delay(), func() {
		if now := w.leader == l && w.term == term && w.ready && w.majority(l); !now && w.plant != noBarrier {
			return // the barrier cannot reach a quorum
		}
		w.later(l, w.delay(), func() {
			length, err := l.granter.Grant(func() (uint64, model.Duration, error) {
				length, err := lease.Grantable(l.knows, n.id, epoch)
				return epoch, length, err
			})
			if err == nil && w.leader != l {
				w.counts["deposed leaders that answered"]++
			}
			reply(length.Std(), err == nil)
		})
	})
}

// propose commits a decision after a delay, unless the leader is deposed first.
func (w *world) propose(cmd state.Command) {
	w.proposing, w.proposed = true, cmd.Transitions
	term, l := w.term, w.leader
	w.judged, _ = w.view.Nodes[w.state.Primary.Node].Status.Service("db")
	began := slices.ContainsFunc(cmd.Transitions, func(t model.Transition) bool { return t.Kind == model.TransitionBeginFailover })
	if began {
		w.seen = w.clock(l) - w.view.Lease.Quiet.Std()
	}
	if began && w.faults && w.rng.IntN(2) == 0 {
		w.reconnect(w.byID(w.state.Primary.Node)) // the primary returns at the worst moment
	}
	w.later(l, w.commitDelay+w.delay(), func() {
		if w.leader != l || w.term != term {
			return
		}
		w.proposing = false
		asks := w.asks
		w.asks = nil
		if w.majority(l) {
			w.commit(cmd)
			for _, r := range asks {
				if !r.Dead || w.primary() != nil && w.isDead(w.primary()) { // drop --primary-is-dead if the primary has recovered
					w.ask(r)
				}
			}
			w.replicateState()
			w.dispatch()
			w.wakeAtLeaseExpiry()
		}
	})
}

// wakeAtLeaseExpiry makes the leader decide at the exact moment for which a failover waits.
func (w *world) wakeAtLeaseExpiry() {
	s, l, term := w.state, w.leader, w.term
	if s.Primary.Lease == nil || !w.ready {
		return
	}
	quiet, rest := l.granter.View(s).Quiet.Std(), time.Duration(0)
	switch length := s.Primary.Lease.Length.Std(); {
	case s.Failover != nil:
		rest = s.Primary.Lease.Over() - quiet
	case quiet > length/2:
		rest = length - quiet
	}
	if at := w.now.Add(trueDuration(l, rest)); rest > 0 && !at.Equal(w.edgeAt) {
		w.edgeAt = at
		w.later(l, trueDuration(l, rest), func() {
			if w.leader == l && w.term == term && l.up() && w.majority(l) {
				w.observe()
				w.decide()
			}
		})
	}
}

func (w *world) ttl() time.Duration {
	return max(w.doc.Database.Failover.LeaseTTL.Std(), time.Second)
}

func (w *world) status(n *simNode) model.NodeStatus {
	st := n.status()
	st.Outcomes, st.Format, st.Pooler = w.outcomes(n), w.formatOf(n), w.pooler(n)
	if w.kind == kindRoles {
		st.Services = w.shownRoles(n)
		return st
	}
	if w.kind == kindGroups {
		st.Services = w.shownGroups(n)
		return st
	}
	w.showDisk(n, &st.Services[0].Instance)
	if w.kind == kindStops {
		n.showFenceStops(&st.Services[0])
	}
	if w.auto {
		in := &st.Services[0].Instance
		if n.db.hung {
			// As in the runner, the other fields of a hung database keep their last values.
			in.Running, in.Healthy, in.Streaming, in.Reason = false, false, false, "does not answer within 2s"
			in.DiskFailed = w.kind == kindStops && n.db.start%2 == 0 // the cause of every other hang
		}
		if w.faults && w.now.Before(n.db.incompatible) && !n.db.writable {
			in.Incompatible = "it has another collation version"
		}
		in.SyncReplicas = w.sync
		n.showStop(&st)
		if h := n.held; h.epoch > 0 && w.holds(n, h.epoch) && w.isGuarded(n) {
			st.Lease = &model.LeaseStatus{Epoch: h.epoch, Serial: h.serial, Length: model.Duration(h.length), Revision: h.revision}
		}
		st.Problems = append(st.Problems, fmt.Sprintf("guard out %v", n.guard.out))
	}
	w.showHealth(n, &st.Services[0])
	w.showNetwork(n, &st.Services[0])
	n.showUpkeep(&st.Services[0])
	w.showBackups(n, &st)
	w.showHost(n, &st)
	w.showKeyring(&st)
	w.showMajor(n, &st.Services[0])
	return st.For(w.state.Members[n.id])
}
