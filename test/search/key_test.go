package search

import (
	"hash/maphash"
	"strings"

	"ferryman/model"
)

// A key is a hash that identifies equivalent states. Ever-growing counters, such as epochs and step
// IDs, are hashed only by how they compare with each other, so that a loop of retries yields the
// same keys again.
type key uint64

var keySeed = maphash.MakeSeed()

type hasher struct{ maphash.Hash }

func (h *hasher) text(values ...string) {
	for _, v := range values {
		h.WriteString(v)
		h.WriteByte(0)
	}
}

func (h *hasher) small(values ...int) {
	for _, v := range values {
		h.WriteByte(byte(v))
	}
}

func (h *hasher) flags(values ...bool) {
	for _, v := range values {
		if v {
			h.WriteByte(1)
		} else {
			h.WriteByte(0)
		}
	}
}

func (h *hasher) targets(targets ...model.Target) {
	for _, t := range targets {
		h.text(t.Version, t.Parameters[parameter], t.Parameters["data/"+parameter])
		h.small(int(t.RestartGeneration))
	}
}

func (c *cluster) key() key {
	var h hasher
	h.SetSeed(keySeed)
	c.hashHosts(&h)
	c.hashState(&h)
	c.hashSteps(&h)
	c.hashTurns(&h)
	if c.major {
		c.hashMajor(&h)
	}
	if c.tight {
		c.hashCopies(&h)
	}
	if c.elastic {
		c.hashMembership(&h)
	}
	for _, w := range c.waits { // they show which deadlines have passed
		h.text(w.Code, string(w.Node))
	}
	return key(h.Sum64())
}

func (c *cluster) hashHosts(h *hasher) {
	p := &c.state.Primary
	h.text(c.crashing, c.rejected)
	h.small(int(c.excuses), int(c.excuses>>8))
	h.flags(c.view.Self == "", c.view.Self == p.Node, c.isOutsideWindow(), c.expired && c.view.Self == "")
	for _, n := range c.nodes {
		host := &c.hosts[n]
		h.flags(host.off, host.destroyed, host.agentDown, host.returns.IsZero(), host.exitsBy.IsZero(), c.view.Nodes[names[n]].Known)
		h.text(string(host.failing), string(c.view.Raft[names[n]]))
		h.small(int(host.restarts), len(host.staged))
	}
	for s := range c.all {
		h.targets(s.selected, s.launched)
		h.small(s.source, s.sync.Replicas, min((c.missing(s)+maxLag-1)/maxLag, 2)) // none, within maxLag, or more
		h.flags(s.running, s.crashed, s.starts > 0, s.connected, s.streamedFrom > 0, s.drained, s.initialised, s.converted, s.promoted,
			s.writable, s.fenced, s.diverged, s.epoch == p.Epoch, s.history == p.History, s.history == p.Before,
			c.lags(s), strings.HasPrefix(c.acked, s.writes))
	}
}

func (c *cluster) hashState(h *hasher) {
	s := &c.state
	h.text(string(s.Primary.Node))
	h.small(s.Primary.SyncReplicas, len(s.Quarantined), len(s.Superseded))
	h.flags(s.Paused != nil, s.Frozen != nil, s.Unmanaged != nil, s.Stale(), s.Rollout.Open(),
		s.Primary.Lease != nil && s.Primary.Lease.Enforced, s.Switchover != nil, s.Failover != nil, s.ManagesSync,
		s.Suspension != nil)
	if sw := s.Switchover; sw != nil {
		h.text(string(sw.To))
		h.flags(sw.Committed, sw.Back != "", sw.By == operator)
	}
	if f := s.Failover; f != nil {
		h.text(string(f.To), f.By)
		h.flags(f.Dead, f.Proof != "", f.Cause == model.CauseForced, f.Cause == model.CauseLeaseExpired)
	}
	for _, part := range model.Parts {
		pp := s.Rollout.Part(part)
		h.text(string(pp.Status))
		h.flags(pp.Continue, len(pp.Finished) > 0, s.Rollout.Open() && s.NoReturn(pp))
		h.targets(s.Desired(part).Target, s.Previous[part].Target, pp.From.Target, pp.To.Target)
	}
	for _, n := range c.nodes {
		id := names[n]
		h.text(string(s.NodeRequests[id].Kind), string(s.Members[id].Want))
		if s.Rollout != nil {
			update := s.Rollout.Updates[id]
			h.text(string(update.Part), update.Service)
			h.targets(update.Goal.Target)
		}
	}
}

func (c *cluster) hashMajor(h *hasher) {
	for s := range c.all {
		h.small(int(s.stage), s.major, s.next.major)
	}
	m := c.state.Major
	if m == nil {
		return
	}
	h.text(string(m.Phase), string(m.Source), string(m.Reserve), m.Incomplete)
	h.flags(c.unpublished, m.Approved.IsZero(), m.Fenced.IsZero(), m.Committed.IsZero(), m.Analyzed, m.Published)
	for _, n := range c.nodes {
		id := names[n]
		_, rehearsed := m.Findings[id]
		h.text(string(m.Nodes[id]))
		h.flags(rehearsed)
	}
	if u := m.Undo; u != nil {
		h.text(string(u.Done))
		h.flags(u.AcceptLoss, u.Alone, len(u.Losses) > 0)
	}
}

// hashSteps reduces each node's step history to its open steps and its latest run of failures.
func (c *cluster) hashSteps(h *hasher) {
	const maxFailures = 3
	for _, n := range c.nodes {
		id := names[n]
		failures, succeeded := 0, false
		for i := len(c.state.Steps) - 1; i >= 0; i-- {
			switch st := &c.state.Steps[i]; {
			case st.Node != id:
			case st.Outcome == nil:
				h.text(string(st.Op), st.Service, string(st.Rule), st.Args.Version, st.Args.From)
				h.flags(st.Args.Force, st.Args.Kill)
			case st.Outcome.Done():
				succeeded = true
			case !succeeded:
				failures++
			}
		}
		h.small(min(failures, maxFailures))
	}
}
