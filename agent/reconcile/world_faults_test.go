package reconcile_test

import (
	"time"

	"ferryman/model"
)

// noteFault counts a fault, of which the leader does not know yet.
func (w *world) noteFault(what string) {
	w.counts[what]++
	w.lastTrouble = w.now
}

func (w *world) allMembersReachable() bool {
	for id := range w.state.Members {
		if n := w.byID(id); !n.alive || n.cut {
			return false
		}
	}
	return true
}

func (w *world) rebootHost(n *simNode) {
	if w.allMembersReachable() {
		w.noteFault("hosts killed")
		w.powerOff(n)
		n.wakes = w.now.Add(time.Second + w.upTo(30*time.Second))
	}
}

// destroyHost removes a host permanently, provided that the cluster can survive its loss.
func (w *world) destroyHost(n *simNode) {
	s := &w.state
	_, isMember := s.Members[n.id]
	isPrimary := n.db.writable || n.id == s.Primary.Node || s.Switchover != nil && s.Switchover.To == n.id
	switch {
	case !isMember || !w.allMembersReachable() || !w.raftSurvives(n) || !w.groupSurvives(n):
	case isPrimary && !w.auto, (w.auto || w.disks) && !w.hasOtherCopy(n), n == w.promotedByHand:
	case s.Initialised && s.Primary.Epoch == 0 && n.id == s.Founder && !w.hasTiers():
		// Before the first promotion, only an operator may give up the only database.
	default:
		w.log("%s is destroyed", n.name)
		w.noteFault("hosts destroyed")
		w.powerOff(n)
		n.wakes, n.gone, n.destroyed = time.Time{}, true, true
	}
}

func (w *world) crashAgent(n *simNode) {
	if n.agent {
		w.noteFault("agents killed")
		w.killAgent(n)
		n.wakes = w.now.Add(w.upTo(4 * time.Second))
	}
}

func (w *world) crashDatabase(n *simNode) {
	if w.lastTrouble = w.now; w.hasTiers() {
		w.crashAnyService(n)
	} else if n.db.running {
		w.noteFault("databases killed")
		w.killDatabase(n)
	}
}

func (w *world) crashPrimary() {
	if n := w.primary(); n != nil {
		w.crashDatabase(n)
	}
}

func (w *world) isolateHost(n *simNode) {
	if !n.cut && w.allMembersReachable() {
		w.log("%s is partitioned", n.name)
		w.noteFault("cuts")
		n.cut, n.cutAt = true, w.now
	}
}

func (w *world) reconnectHosts() {
	for _, n := range w.nodes {
		n.cut = false
	}
}

func (w *world) deposeLeader() {
	w.noteFault("leaders deposed")
	w.leader = nil
}

// raftSurvives reports whether the voters other than n have a quorum.
func (w *world) raftSurvives(n *simNode) bool {
	if w.proposing {
		return false // a membership change may be about to be committed
	}
	for _, st := range w.state.Steps {
		if st.Open() && st.Op.Reconfigures() {
			return false // a group that is changing size may not survive a failure
		}
	}
	alive := n.alive
	n.alive = false
	ok := w.quorum()
	n.alive = alive
	return ok
}

// publishSize changes the roles, the disruption budget or the number of nodes.
func (w *world) publishSize() {
	switch w.kind {
	case kindRoles:
		w.changeRoles()
	case kindGroups:
		w.doc.Rollout.MaxUnavailable = 1 + w.rng.IntN(3)
	default:
		w.doc.Nodes = 1 + w.rng.IntN(5)
	}
	w.log("nodes is %d, maxUnavailable %d", w.doc.Nodes, w.doc.Rollout.MaxUnavailable)
	w.publish()
}

func (w *world) publishRestart() {
	w.doc.Database.RestartGeneration++
	w.publish()
}

// publishFailoverMode toggles the mode. Manual failover sometimes lasts only a few seconds.
func (w *world) publishFailoverMode() {
	mode := &w.doc.Database.Failover.Mode
	if *mode == model.FailoverManual {
		*mode = model.FailoverAutomatic
	} else if *mode = model.FailoverManual; w.rng.IntN(2) == 0 {
		w.after(w.upTo(4*time.Second), func() {
			*mode = model.FailoverAutomatic
			w.publishLeaseTTL()
		})
	}
	w.log("failover.mode is %s", *mode)
	w.publish()
}

func (w *world) publishLeaseTTL() {
	w.doc.Database.Failover.LeaseTTL = w.someTTL()
	w.log("leaseTTL is %s", w.doc.Database.Failover.LeaseTTL)
	w.publish()
}

func (w *world) requestFailover() {
	if n := w.primary(); n != nil && w.ready {
		r := model.Request{Kind: model.RequestFailover, Dead: w.rng.IntN(2) == 0 && w.isDead(n)}
		if r.Dead && w.rng.IntN(2) == 0 {
			r.Consent = model.ConsentTo(model.CostLostWrites)
		}
		w.request(r)
	}
}

// faultDuration returns a time that may be shorter or longer than the lease.
func (w *world) faultDuration() time.Duration { return w.upTo(2 * w.ttl()) }

func (w *world) dropMessages(from *simNode) {
	w.noteFault("one-way cuts")
	w.block(w.faultDuration(), [2]*simNode{from, w.nodes[w.rng.IntN(len(w.nodes))]})
}

// cutFromLeader blocks one or both directions between n and the leader.
func (w *world) cutFromLeader(n *simNode) {
	if w.leader == nil {
		return
	}
	w.noteFault("cuts from the leader")
	links := [][2]*simNode{{n, w.leader}, {w.leader, n}}
	if i := w.rng.IntN(4); i < len(links) {
		links = links[i : i+1]
	}
	w.block(w.faultDuration(), links...)
}

func (w *world) delayGrants() {
	w.noteFault("slow answers")
	w.slow = w.now.Add(w.faultDuration())
}

func (w *world) suspendLeader() {
	if w.leader != nil {
		w.suspendAgent(w.leader)
	}
}

func (w *world) suspendGuard(n *simNode) {
	if n.agent && !n.paused && n.held.epoch > 0 && !n.guard.out {
		w.noteFault("guards paused")
		w.guardFails(n, w.faultDuration())
	}
}

func (w *world) killGuard(n *simNode) {
	if !n.guard.out {
		w.noteFault("guards killed")
		w.guardFails(n, w.upTo(maxKillTime))
	}
}

// reconnect ends the partitions and the suspension that separate n from the leader.
func (w *world) reconnect(n *simNode) {
	w.log("%s reconnects just as its failover begins", n.name)
	clear(w.blocked)
	n.cut = false
	if n.paused {
		w.resume(n)
	}
}

// block drops the messages on some links for a while.
func (w *world) block(d time.Duration, ways ...[2]*simNode) {
	for _, x := range ways {
		if x[0] != x[1] {
			w.blocked[x] = true
			w.after(d, func() { delete(w.blocked, x) })
		}
	}
}

// splitNetwork partitions the hosts into two groups.
func (w *world) splitNetwork() {
	w.noteFault("splits")
	d := w.faultDuration()
	side := map[*simNode]bool{}
	for _, n := range w.nodes {
		side[n] = w.rng.IntN(2) == 0
	}
	for _, a := range w.nodes {
		for _, b := range w.nodes {
			if side[a] != side[b] {
				w.block(d, [2]*simNode{a, b})
			}
		}
	}
}

// suspendAgent stops the agent for a while, as SIGSTOP does.
func (w *world) suspendAgent(n *simNode) {
	if !n.agent || n.paused || n.guard.out {
		return
	}
	w.log("the agent of %s is paused", n.name)
	w.noteFault("agents paused")
	n.paused = true
	boot := n.bootID
	w.after(w.faultDuration(), func() {
		if n.bootID == boot && n.alive && n.agent {
			w.resume(n)
		}
	})
}

func (w *world) resume(n *simNode) {
	missed := n.missed
	n.paused, n.missed = false, nil
	for _, do := range missed {
		w.later(n, 0, do)
	}
}

// hangDatabase makes the database unresponsive for a while, or until it is killed.
func (w *world) hangDatabase(n *simNode) {
	if !n.db.running || n.db.hung {
		return
	}
	w.log("database of %s hangs", n.name)
	w.counts["databases hung"]++
	n.db.hung = true
	start := n.db.start
	w.after(w.upTo(40*time.Second), func() {
		if n.db.start == start {
			w.log("database of %s responds again", n.name)
			n.db.hung, n.db.hungUntil = false, w.now
		}
	})
}

// powerOff kills every process on a host.
func (w *world) powerOff(n *simNode) {
	for _, p := range n.procs {
		if p.started {
			p.fell = w.now
		}
	}
	w.killDatabase(n)
	w.loseJournalTail(n)
	n.crashHost()
	n.paused, n.missed, n.held, n.guard = false, nil, heldLease{}, guardState{}
}

// heal ends partitions, suspensions and hangs. A hung primary is left to automatic failover.
func (w *world) heal() {
	if !w.auto {
		return
	}
	clear(w.blocked)
	w.slow = time.Time{}
	l := w.state.Primary.Lease
	for _, n := range w.nodes {
		if n.paused {
			w.resume(n)
		}
		w.guardReturns(n)
		n.portClosed = false
		if n.id != w.state.Primary.Node || l == nil || !l.Enforced {
			n.db.hung = false
		}
	}
}
