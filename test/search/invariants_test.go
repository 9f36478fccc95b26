package search

import (
	"slices"
	"strings"
	"time"

	"ferryman/model"
)

// checkCommit checks the decisions that a commit has added to the state.
func (c *cluster) checkCommit(before *model.State) {
	for i := len(c.state.Steps) - 1; i >= 0 && c.state.Steps[i].ID > before.LastStep; i-- {
		switch st := &c.state.Steps[i]; {
		case st.Op == model.OpStop:
			c.checkStop(st)
		case st.Op == model.OpFence && c.unreplicated && c.state.Switchover != nil && st.Node == names[1]:
			if c.primary().writable && c.state.Switchover.By != operator {
				c.fail("planned work destroys data", "the switchover loses an unlogged table without consent")
			}
		}
	}
	c.checkReserve(before)
	c.checkRollout(before)
	c.checkTurns(before)
	c.checkStopped(before)
	if before.Failover == nil && c.state.Failover != nil && c.excuses&mayFailOver == 0 {
		c.fail("a failover begins without cause", "%s", c.state.Failover.Why)
	}
	if before.Failover != nil && c.state.Primary.Epoch > before.Primary.Epoch && !c.state.Restore.In(model.RestoreActivating) {
		c.checkFailover(before)
	}
	if sw := c.state.Switchover; sw != nil && before.Switchover == nil && strings.HasPrefix(sw.By, "failback") {
		c.checkFailback(sw)
	}
	for _, q := range c.state.Quarantined {
		if c.excuses&mayQuarantine == 0 && !c.crashes(strings.TrimPrefix(q.Key, "db/")) {
			c.fail("a good release is quarantined", "%s: %s", q.Key, q.Reason)
		}
	}
}

// checkRollout checks that a rollback or halt has a cause, and that updates keep to the window.
func (c *cluster) checkRollout(before *model.State) {
	was, part := before.Rollout.Part(model.PartDatabase), c.state.Rollout.Part(model.PartDatabase)
	switch rollsBack := part.Status == model.PartReverting || part.Status == model.PartReverted; {
	case part.Status == was.Status:
	case rollsBack && c.excuses&mayRollBack == 0:
		c.fail("a good rollout is rolled back", "%s", part.Reason)
	case rollsBack && c.halts && part.Requested.IsZero():
		c.fail("a rollout is rolled back despite onFailure: halt", "%s", part.Reason)
	case part.Status == model.PartHalted && c.excuses&mayHalt == 0 &&
		(c.excuses&mayGiveUp == 0 || !c.state.Major.In(model.MajorFailed)):
		c.fail("a good rollout is halted", "%s", part.Reason)
	}
	if c.isOutsideWindow() && part.Status == model.PartOpen {
		for id, update := range c.state.Rollout.Updates {
			if update.Began != before.Rollout.Updates[id].Began {
				c.fail("a node update begins outside the window", "on %s", id)
			}
		}
	}
}

// checkFailover checks which node a failover chose, and stops expecting the writes that it may
// lose. An operator's consent lifts the limit on data loss. A more advanced replica may be passed
// over only if the operator has named the node to promote.
func (c *cluster) checkFailover(before *model.State) {
	f, winner := before.Failover, c.primary()
	lost := c.missing(winner)
	for s := range c.all {
		h := &c.hosts[s.node]
		answers := !h.agentDown && h.failing == "" && s.running && s.stage < halted
		if answers && c.missing(s) < lost && f.To == "" && names[s.node] != f.From && !before.IsSuperseded(names[s.node]) {
			c.fail("a failover passes over a better copy", "%s is chosen, and %s is ahead", winner.name(), s.name())
		}
	}
	if f.By == "" && c.losesNothing() || f.KeepsWrites {
		return // checkPromotion allows no loss
	}
	// Only the writes that the leader saw on the old primary count toward the limit.
	seen, _ := c.view.Nodes[f.From].Status.Service("db")
	if in := seen.Instance; f.By == "" && in.History == before.Primary.History && in.Position > winner.position()+maxLag {
		c.fail("a failover exceeds maxLagBytes", "%s lacks %d writes", winner.name(), lost)
	}
	acked := []rune(c.acked)
	c.acked = string(acked[:len(acked)-lost])
}

// checkFailback checks the start of a switchover to the preferred node.
func (c *cluster) checkFailback(sw *model.Switchover) {
	switch {
	case !c.failback || sw.To != names[1]:
		c.fail("a failback was not asked for", "to %s", sw.To)
	case c.isOutsideWindow():
		c.fail("a failback begins outside the window", "to %s", sw.To)
	case c.now.Sub(c.state.Primary.Since) < 5*time.Minute:
		c.fail("a failback begins too early", "to %s", sw.To)
	}
}

// checkWaits checks that no window delays a rollback, and that the leader commits what `ferryman
// plan` shows. That command prints the planner's decision, from which the leader omits whatever
// Apply refuses.
func (c *cluster) checkWaits() {
	for _, w := range c.waits {
		switch {
		case w.Code == "refused":
			c.fail("plan shows an action that is refused", "%s", w.Reason)
		case w.Code == "window" && c.state.Rollout.Part(model.PartDatabase).Status == model.PartReverting:
			c.fail("a rollback waits for the window", "%s", w.Reason)
		}
	}
}

// checkStop checks that a working server is stopped only once its prerequisites are met.
func (c *cluster) checkStop(st *model.Step) {
	s, version := c.server(st.Node, st.Service), st.Args.Version
	if !s.serves() || c.hosts[s.node].full || c.crashes(s.launched.Version) || c.state.IsSuperseded(st.Node) {
		return
	}
	switch {
	case version == "" || version == s.launched.Version:
	case version == c.rejected:
		c.fail("a stop ignores a preflight", "%s cannot start version %s", s.name(), version)
	case !slices.Contains(c.hosts[s.node].staged, release(version).Digest()):
		c.fail("a stop precedes staging", "%s lacks version %s", s.name(), version)
	case s.writable && !s.readableBy(version):
		c.fail("a stop ignores the data format", "version %s cannot read the primary's data", version)
	}
	for other := range c.all {
		h := &c.hosts[other.node]
		if other != s && other.slot == s.slot && !other.running && !h.late && c.isStaying(other.node) && !c.state.Major.IsReserve(names[other.node]) {
			c.fail("a stop exceeds maxUnavailable", "rule %s stops %s while %s is down", st.Rule, s.name(), other.name())
		}
	}
}

// checkReadable checks that the version selected on s can read the data of from.
func (c *cluster) checkReadable(action string, s, from *server) {
	if !from.readableBy(s.selected.Version) {
		c.fail("a server is "+action+" unreadable data", "%s has version %s, and the data of %s are converted",
			s.name(), s.selected.Version, from.name())
	}
}

// checkPromotion checks a server that is about to accept writes.
func (c *cluster) checkPromotion(s *server) {
	c.checkMajor("promoted", s)
	for other := range c.all {
		if other != s && other.writable {
			c.fail("split brain", "%s is made writable beside %s", s.name(), other.name())
		}
	}
	if !strings.HasPrefix(s.writes, c.acked) {
		if c.excuses&mayLoseWrites == 0 {
			c.fail("acknowledged writes are lost", "%s is made writable without them", s.name())
		}
		c.acked = s.writes
	}
}

// whyNotConverged returns how the cluster differs from its desired state, or "".
func (c *cluster) whyNotConverged() string {
	s := &c.state
	part := s.Rollout.Part(model.PartDatabase)
	switch {
	case s.Frozen != nil || s.Unmanaged != nil:
		return "a hold is active"
	case s.Failover != nil:
		return "a failover is open"
	case s.Switchover != nil:
		return "a switchover is open"
	case s.Suspension != nil:
		return "a suspension lasts"
	case s.Restore.Open():
		return "a restore is open"
	case len(s.NodeRequests) > 0:
		return "a request is pending"
	case c.whyHostsUnfinished() != "":
		return c.whyHostsUnfinished()
	case c.elastic && c.whyMembersUnsettled() != "":
		return c.whyMembersUnsettled()
	case s.Rollout.Open() || s.Stale():
		return "the rollout is " + string(part.Status)
	case !c.roles && !c.primary().writable:
		return "the primary is not writable"
	case !c.roles && !c.manual && (s.Primary.Lease == nil || !s.Primary.Lease.Enforced):
		return "automatic failover is not active"
	case c.byDefault && s.Primary.SyncReplicas == 0:
		return "commits are not synchronous"
	case c.failback && s.Primary.Node != names[1]:
		return "the preferred node is not the primary"
	case c.major && c.whyMajorUnfinished() != "":
		return c.whyMajorUnfinished()
	}
	for sv := range c.all {
		switch goal := part.Goal().Target; {
		case c.hosts[sv.node].agentDown:
			return "a host is unreachable"
		case !c.hosts[sv.node].exitsBy.IsZero():
			return "an agent is stopping"
		case c.lags(sv):
			return "a server lags"
		case sv.stage == reserve:
		case !sv.serves() || sv.drained || !c.roles && sv != c.primary() && names[sv.source] != s.Primary.Node:
			return "a server is out of service"
		case sv.launched.Version != goal.Version || sv.setting(sv.launched) != sv.setting(goal):
			return "a server has the wrong target"
		}
	}
	for i := range s.Steps {
		if s.Steps[i].Outcome == nil {
			return "a step is open"
		}
	}
	return ""
}

// checkConverged checks that an undo was completed, or given up for a cause.
func (c *cluster) checkConverged() {
	c.requireAbilities()
	if m := c.state.Major; m != nil && m.Undo != nil && !m.In(model.MajorUndone) && c.excuses&mayGiveUp == 0 {
		c.fail("an undo is given up without cause", "%s", m.Reason)
	}
}

// checkStalled checks a cluster that makes no more progress. An injected event must justify its
// need for an operator, and a single broken host must not leave it without a writable primary.
func (c *cluster) checkStalled() {
	if c.requireAbilities(); c.provisioned && c.isCureDesired() {
		c.failStalled("a wait blocks its own remedy")
	}
	halted := c.state.HostsHalt != nil // checkTurns has checked its cause
	if c.excuses&mayNeedOperator == 0 && !halted && (c.excuses&mayGiveUp == 0 || !c.state.Major.In(model.MajorFailed)) {
		c.failStalled("an operator is needed without cause")
	}
	c.checkAdvice()
	broken, writable, candidate := 0, false, false
	for _, h := range c.hosts {
		if h.agentDown || h.failing != "" || h.full {
			broken++
		}
	}
	for s := range c.all {
		writable, candidate = writable || s.writable, candidate || c.couldTakeOver(s)
	}
	held := c.state.Frozen != nil || c.state.Unmanaged != nil
	// After an undo, a re-cloned replica is no failover candidate until it is synchronous, because
	// only then is it known to have every write.
	candidate = candidate && !(c.state.Major.In(model.MajorUndone) && c.state.Primary.SyncReplicas == 0)
	// Nor can anybody know that of a replica whose lost primary was committing without it.
	candidate = candidate && !(c.byDefault && c.state.Primary.SyncReplicas == 0 && c.hosts[c.primary().node].agentDown)
	// A primary that gave up its lease for stopping agents may still be running.
	candidate = candidate && !(c.stopAnnounced && !c.state.Primary.Lease.IsEnforced() && c.hosts[c.primary().node].agentDown)
	if p := c.primary(); c.byDefault && p != nil && p.writable && broken < 2 && !c.canCommit(p) && !c.hosts[p.node].agentDown && c.hosts[p.node].failing == "" {
		c.failStalled("the default durability leaves commits blocked")
	}
	if !writable && candidate && broken <= 1 && !c.manual && !held && c.excuses&mayBeDown == 0 {
		c.failStalled("an outage does not escalate")
	}
	// A major upgrade must not leave commits blocked, even in a frozen cluster. The exception is
	// after an undo, when a freeze may keep the replicas from being re-cloned.
	if m := c.state.Major; m != nil && !m.In(model.MajorUndone) && broken == 0 && c.state.Unmanaged == nil &&
		c.excuses&mayBeDown == 0 && !c.manual && (!writable || c.required && len(c.replicasOf(c.primary())) == 0) {
		c.failStalled("a major upgrade leaves commits blocked")
	}
}

// couldTakeOver reports whether s could restore service: it is intact and has the writes that must
// be kept. In a setup with roles, s must be the management server, which the others need to start,
// and a working host must have the data.
func (c *cluster) couldTakeOver(s *server) bool {
	h, history := &c.hosts[s.node], c.state.Primary.History
	hasCopy := func(o *server) bool { return o.initialised && !c.hosts[o.node].agentDown }
	return !h.agentDown && h.failing == "" && !c.crashes(s.selected.Version) && s.stage < halted && s.major == c.currentMajor() &&
		(!c.roles || s.slot == "mgm" && c.hasDataServer(hasCopy)) &&
		(c.missing(s) == 0 || !c.losesNothing() && !c.major && c.missing(s) <= maxLag) && (history == "" || s.history == history)
}
