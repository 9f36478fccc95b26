package reconcile_test

import (
	"slices"
	"strings"
	"time"

	"ferryman/agent/state/proof"
	"ferryman/model"
)

// failoverModel is the state of a world with automatic failover.
type failoverModel struct {
	auto     bool
	sync     int  // Instance.SyncReplicas of every instance
	volatile bool // a database that crashes loses its data
	policy   model.FailoverPolicy

	commitDelay time.Duration // added to each commit by a script

	queue       eventQueue
	told        int
	blocked     map[[2]*simNode]bool // the links, from one host to another, that drop messages
	ready       bool                 // the leader has committed its first barrier
	proposing   bool
	proposed    []model.Transition // by the decision that awaits its commit
	asks        []model.Request    // requests that wait for the commit
	edgeAt      time.Time
	judged      model.ServiceStatus // the primary's status at the last decision
	acceptsLoss bool                // the last request for a failover has named that consent
	yielded     bool                // a failover was followed by a corrective switchover
	slow        time.Time           // lease grants are slow until this time
	seen        time.Duration       // when the last lease was granted, as the leader knew on proposing a failover
	quiet       bool                // the only disturbance is a restart of the agents
	before      map[*simNode]model.Result
}

// automatic makes every second world one with automatic failover.
func (w *world) automatic(seed uint64) {
	if w.auto = seed%2 == 1 && !w.hasTiers(); !w.auto {
		return
	}
	w.sync = w.rng.IntN(2)
	w.volatile = w.rng.IntN(4) == 0 && w.kind != kindStops // data on disk survives the process
	w.blocked = map[[2]*simNode]bool{}
	w.before = map[*simNode]model.Result{}
	w.policy = model.FailoverPolicy{Mode: model.FailoverAutomatic, LeaseTTL: w.someTTL(), MaxLagBytes: []model.Bytes{1, 3, 1 << 20}[w.rng.IntN(3)]}
}

func (w *world) someTTL() model.Duration {
	return model.Duration([]time.Duration{1, 2, 5, 10, 20}[w.rng.IntN(5)] * time.Second)
}

// checkSingleWriter checks I1: at most one instance accepts writes, and none that counts as fenced.
func (w *world) checkSingleWriter() {
	if !w.auto {
		return
	}
	var writable []string
	for _, n := range w.nodes {
		if !n.alive || !n.db.running || !n.db.writable {
			continue
		}
		writable = append(writable, n.name)
		if f := w.state.Failover; f != nil && f.Proof != "" && f.From == n.id {
			w.violated("I1", "%s accepts writes although %s", n.name, f.Proof)
		}
	}
	if len(writable) > 1 {
		w.violated("I1", "%v accept writes at once", writable)
	}
}

// awaitsLease reports whether a promote or unfence must wait for the lease.
func (w *world) awaitsLease(n *simNode, st model.Step) bool {
	if !w.auto || st.Op != model.OpPromote && st.Op != model.OpUnfence || w.plant == promoteUnheld {
		return false
	}
	l := n.knows.Primary.Lease
	return l != nil && l.Enforced && (!w.holds(n, st.Args.Epoch) || n.guard.fenced == st.Args.Epoch && w.plant != writableAfterFence)
}

// noteBypass counts a promote or unfence step that ran without waiting for the lease.
func (w *world) noteBypass(n *simNode, st model.Step) {
	l := n.knows.Primary.Lease
	if (st.Op == model.OpPromote || st.Op == model.OpUnfence) && (l == nil || !l.Enforced) {
		n.bypassed++
	}
}

// isGuarded reports whether the guard was armed after the last step that bypassed the lease.
func (w *world) isGuarded(n *simNode) bool { return n.covered == n.bypassed || w.plant == trustsBypass }

// preflight returns the result of a preflight.
func (w *world) preflight(n *simNode, st model.Step) model.Result {
	r := model.Result{Position: uint64(len(n.db.log)), History: n.db.history}
	if !n.db.initialised && st.Args.Epoch > 0 { // a rollout's preflight does not check for a promotion
		r.Blockers = append(r.Blockers, "there are no data here")
	}
	if v := st.Args.Version; v != "" && st.Args.Epoch == 0 && n.db.initialised && majorOf(v) != n.db.major {
		r.Blockers = append(r.Blockers, "the data are of another major version")
	}
	r.PrimaryFirst = w.inPlace && n.db.writable && !st.Args.Alone
	if n.db.positionUnknown {
		return model.Result{Blockers: []string{"the position cannot be read"}}
	}
	if old, ok := w.before[n]; ok && w.plant == staleSurvey && st.Args.Alone {
		r = old
	}
	return r
}

// notePrimaryChange checks and counts what a commit did to the primary and its lease.
func (w *world) notePrimaryChange(before model.State) {
	if w.auto && w.leader != nil && w.ready {
		w.deliverState(w.leader)
	}
	if w.auto && before.Failover == nil && w.state.Failover != nil {
		w.checkFailoverCause()
	}
	if f := w.state.Failover; f != nil && f.Proof != "" && (before.Failover == nil || before.Failover.Proof == "") {
		switch {
		case strings.HasSuffix(f.Proof, "has expired"):
			w.counts["leases waited out"]++
		case !f.Dead:
			w.counts["fence receipts"]++
		}
	}
	// An undo can end a failover. It has its own consent, by which its losses are judged.
	undone := w.state.Major.In(model.MajorUndone) && !before.Major.In(model.MajorUndone)
	if before.Failover != nil && w.state.Primary.Epoch > before.Primary.Epoch && !undone {
		w.checkFailoverLoss(before)
	}
	if l, old := w.state.Primary.Lease, before.Primary.Lease; (l == nil) != (old == nil) {
		w.counts["mode changes in force"]++
	} else if l != nil && l.Length != old.Length {
		w.counts["lengths of the lease in force"]++
	}
}

// checkFailoverCause checks that neither an agent restart nor loading has caused a failover.
func (w *world) checkFailoverCause() {
	w.counts["failovers begun"]++
	if w.quiet {
		w.violated("I9", "a restart of the agents caused a failover: %s", w.state.Failover.Why)
	}
	if n := w.byID(w.state.Failover.From); n.up() && w.loading(n) && w.judged.Instance.Work != nil &&
		(strings.Contains(w.state.Failover.Why, "has not accepted writes") || strings.Contains(w.state.Failover.Why, "restarted with data")) {
		w.violated("I9", "%s is replaced while it is loading its data: %s", n.name, w.state.Failover.Why)
	}
	for _, n := range w.nodes {
		w.before[n] = model.Result{Position: uint64(len(n.db.log)), History: n.db.history}
	}
}

// checkFailoverLoss checks invariant I2 for a failover. Unless an operator names a node, the most
// advanced reachable node must be chosen. Without an operator's consent, the failover may lose no
// write under synchronous replication, and otherwise at most maxLagBytes of the writes that the
// leader saw.
func (w *world) checkFailoverLoss(before model.State) {
	f, p := before.Failover, before.Primary
	from, to := w.byID(f.From), w.byID(w.state.Primary.Node)
	lost := missing(w.acked, to.db.log)
	consent := f.By != "" && (f.Dead || f.To != "" || f.Cause == model.CauseForced)
	if consent && before.Format >= model.FormatLossConsent && !w.acceptsLoss {
		w.counts["failovers that had to keep all writes"]++
		w.checkNothingLost(to, lost, "nobody has accepted a loss")
	}
	if sw := w.state.Switchover; sw != nil && sw.From == to.id && !consent {
		w.yielded = true // a switchover to a more advanced node follows, and is checked instead
		w.counts["failovers"]++
		return
	}
	w.counts["failovers"]++
	w.counts["writes lost"] += len(lost)
	w.log("%s replaces %s without %d acknowledged writes", to.name, from.name, len(lost))
	regressedUnseen := to.db.visibleSince.IsZero() && slices.ContainsFunc(proof.Survey(before), func(h proof.Answer) bool {
		return h.Node == to.id && h.Position > uint64(len(to.db.log))
	})
	if !consent && w.disks && (!to.alive || !to.db.running || regressedUnseen) {
		return // the chosen node has since failed; checkWritable checks the next primary
	}
	restored := before.Restore.Open() && w.state.Restore.Phase != before.Restore.Phase
	if f.To == "" && !restored {
		w.checkBestCopy(to, from, w.decided, ruledOut(w.state), "replaces "+from.name)
	}
	if w.byDefault && !consent && !restored && before.ForbidsLoss() {
		w.counts["failovers with the default durability"]++
		w.checkNothingLost(to, lost, "the durability is the default")
	}
	if !consent && p.SyncReplicas == 0 && to != from && !restored {
		w.checkLag(to, p.History)
	}
	if !consent && (w.disks || w.namedSync && p.SyncReplicas == 0) {
		w.excuseLoss(to, from, w.decided, ruledOut(w.state), "replaces "+from.name)
		return
	}
	w.acked = slices.DeleteFunc(w.acked, func(id int) bool { _, gone := slices.BinarySearch(lost, id); return gone })
	if consent {
		w.counts["failovers by an operator"]++
		return
	}
	if p.SyncReplicas > 0 {
		for _, n := range w.nodes {
			if kept := len(lost) - len(missing(lost, n.db.log)); (n != from || w.namedSync) && kept > 0 {
				w.violated("I2", "%s lacks %d acknowledged writes, which %s holds", to.name, kept, n.name)
			}
		}
		if len(lost) > 0 {
			w.counts["writes lost with each copy"] += len(lost)
		}
		return
	}
	svc := w.judged
	if svc.Instance.History != p.History || p.History == "" {
		w.counts["failovers without a known lag"]++
		return
	}
	limit := int(w.state.Accepted.Document.WithDefaults().Database.Failover.MaxLagBytes)
	unseen := max(0, max(from.db.had, len(from.db.log))-int(svc.Instance.Position))
	if len(lost) > limit+unseen {
		w.violated("I2", "%s lacks %d acknowledged writes, maxLagBytes is %d, and %d were not seen", to.name, len(lost), limit, unseen)
	}
}

// checkNothingLost reports a violation if a member has an acknowledged write that the new primary
// lacks, unless a fault has destroyed a copy of that write.
func (w *world) checkNothingLost(to *simNode, lost []int, promise string) {
	intact := slices.DeleteFunc(slices.Clone(lost), func(id int) bool { return w.damaged[id] })
	for _, n := range w.nodes {
		if kept := countHeld(intact, n.db.durableLog()); kept > 0 && !n.gone && !w.state.IsSuperseded(n.id) {
			w.violated("I2", "%s, but %s lacks %d acknowledged writes that %s has", promise, to.name, kept, n.name)
		}
	}
}

// checkLag checks that the new primary is within maxLagBytes of the old primary's last observed
// position. The limit applies even if the old primary has since lost those writes.
func (w *world) checkLag(to *simNode, history string) {
	seen, limit := w.judged.Instance, w.state.Accepted.Document.WithDefaults().Database.Failover.MaxLagBytes
	if lag := int(seen.Position) - len(to.db.log); seen.History == history && lag > int(limit) {
		w.violated("I2", "%s is %d writes behind the old primary, and maxLagBytes is %d", to.name, lag, limit)
	}
}

// afterDecision replicates the state and schedules the leader's next deadline.
func (w *world) afterDecision() {
	if w.leader == nil || !w.ready {
		return
	}
	w.replicateState()
	if !w.proposing {
		w.wakeAtLeaseExpiry()
	}
}

// failoverUnsettled returns how automatic failover differs from the desired state, or "".
func (w *world) failoverUnsettled() string {
	active := w.doc.Database.Failover.Mode == model.FailoverAutomatic && w.doc.Nodes >= 3
	switch why := w.leaseUnsettled(); {
	case !w.auto:
	case why != "":
		return why
	case w.state.Suspension != nil:
		return "a suspension lasts"
	case active && (w.leader == nil || w.leader.id == w.state.Primary.Node):
		return "there is no Raft leader, or it is on the primary's node"
	}
	return ""
}

// leaseUnsettled returns how the lease and the durability differ from the desired state, or "".
func (w *world) leaseUnsettled() string {
	p, doc := w.state.Primary, w.doc.WithDefaults()
	l, policy := p.Lease, doc.Database.Failover
	switch {
	case w.state.Failover != nil:
		return "a failover is open"
	case policy.Mode != model.FailoverAutomatic && l != nil:
		return "failover is manual and there is a lease"
	case policy.Mode != model.FailoverAutomatic || w.doc.Nodes < 3:
		return ""
	case l == nil || !l.Enforced:
		return "automatic failover is not active"
	case w.byDefault && (!w.state.ManagesSync || p.SyncReplicas == 0):
		return "commits are not synchronous"
	case l.Length != policy.LeaseTTL || l.Longest != l.Length:
		return "the lease has another length"
	case !w.holds(w.byID(p.Node), p.Epoch):
		return "the lease is not held"
	}
	return w.zonesUnsettled()
}

// isDead reports whether an operator may declare n dead: it accepts no writes and is not about to.
func (w *world) isDead(n *simNode) bool {
	if n.alive && (n.db.writable || n.db.running && n.db.hung) {
		return false
	}
	for _, r := range n.running {
		if r.step.Op == model.OpPromote || r.step.Op == model.OpUnfence {
			return false
		}
	}
	return true
}

// restartAgents checks I9: a rolling restart of the agents causes no failover. It needs three
// voters.
func (w *world) restartAgents() {
	if !w.auto || w.doc.Nodes < 3 || w.rng.IntN(2) > 0 {
		return
	}
	for range 60 {
		w.turn(time.Second) // lets the operations that the faults caused finish
	}
	w.settle()
	w.counts["quiet restarts of agents"]++
	w.doc.Agent.RestartGeneration++
	w.publish()
	w.quiet = true
	w.turn(time.Second)
	w.settle()
}
