package plan

import (
	"cmp"
	"slices"
	"time"

	"ferryman"
	"ferryman/upgrade"
)

// situation is what the rules read, with the questions that several ask.
type situation struct {
	s      ferryman.State
	v      ferryman.View
	now    time.Time
	policy ferryman.Policy
	nodes  []upgrade.Node // all members, by name
	stay   []upgrade.Node // those that are not on their way out
	serve  []upgrade.Node // those that stay and run services
	tiers  []string
	single bool // the engine has one primary
	engine string
}

func newSituation(s ferryman.State, v ferryman.View, now time.Time) *situation {
	x := &situation{s: s, v: v, now: now, policy: s.Policy()}
	if s.Accepted != nil {
		x.engine = s.Accepted.Document.Database.Engine
	}
	x.nodes = make([]upgrade.Node, 0, len(s.Members))
	for id, m := range s.Members {
		n := upgrade.Node{Member: m, View: v.Nodes[id], Suffrage: v.Raft[id], Leader: id == v.Self,
			Primary: s.Primary.Epoch > 0 && s.Primary.Node == id, Carried: x.carried(id),
			Settings: s.Settings(id), Rejected: x.rejected(id)}
		for _, st := range n.View.Status.Services {
			if len(st.Traits.Tiers) > 0 { // else it has not told yet
				x.tiers = st.Traits.Tiers
			}
			x.single = x.single || st.Traits.Primaries == 1
		}
		for _, svc := range m.Services {
			n.Switched = cmp.Or(x.switched(n, svc.Slot), n.Switched)
		}
		n.Down = x.down(n)
		x.nodes = append(x.nodes, n)
	}
	slices.SortFunc(x.nodes, func(a, b upgrade.Node) int {
		return cmp.Or(cmp.Compare(a.Name(), b.Name()), cmp.Compare(a.ID(), b.ID()))
	})
	x.stay = filter(x.nodes, func(n *upgrade.Node) bool {
		return n.Member.Want != ferryman.WantLeaving
	})
	x.serve = filter(x.stay, func(n *upgrade.Node) bool {
		return !n.Member.Witness && len(n.Member.Services) > 0
	})
	return x
}

// filter returns the nodes for which keep is true. Nodes are large and usually all are kept, so
// the result may share memory with nodes and must not be modified.
func filter(nodes []upgrade.Node, keep func(*upgrade.Node) bool) []upgrade.Node {
	for i := range nodes {
		if keep(&nodes[i]) {
			continue
		}
		kept := append(make([]upgrade.Node, 0, len(nodes)-1), nodes[:i]...)
		for i++; i < len(nodes); i++ {
			if keep(&nodes[i]) {
				kept = append(kept, nodes[i])
			}
		}
		return slices.Clip(kept)
	}
	return slices.Clip(nodes)
}

// switched is the version that a service may have been switched to since this leader saw
// it: before the leader led, or by a step of which a node that went silent never told.
func (x *situation) switched(n upgrade.Node, slot string) string {
	if n.View.Reachable {
		return ""
	}
	for _, st := range slices.Backward(x.tried(n.ID(), slot, ferryman.OpSwitch, 0)) {
		switch {
		case !st.Open() && st.Outcome.Status == ferryman.StatusFailed:
		case st.Outcome.Done() && n.View.Known:
			return ""
		default:
			return st.Args.Version
		}
	}
	return ""
}

// down says why a node does not count as available.
func (x *situation) down(n upgrade.Node) string {
	m := n.Member
	switch {
	case m.Want == ferryman.WantMaintenance:
		return "in maintenance until " + m.Maintenance.Until.UTC().Format("15:04:05 MST") + ": " + m.Maintenance.Reason
	case !n.View.Known:
		return "has not answered this leader yet"
	case !n.View.Reachable:
		return "does not answer since " + n.View.Contact.UTC().Format("15:04:05 MST") + x.ended(n)
	}
	if ok, why := n.View.Status.Healthy(); !ok {
		return why
	}
	for _, svc := range m.Services {
		st, ok := n.View.Status.Service(svc.Slot)
		switch {
		case !ok:
			return "does not report " + svc.Slot
		case x.drifted(st):
			return "runs " + st.Selected.Version + " and not what the cluster runs"
		case st.Traits.Primaries != 1 || x.s.Primary.Epoch == 0:
		case n.Primary && !st.Instance.Writable && x.s.Switchover == nil:
			return "is the primary and does not accept writes"
		case !n.Primary && !st.Instance.Streaming && x.s.Switchover == nil:
			return "does not stream from the primary"
		}
	}
	return ""
}

// ended says so where a node went silent because its agent was told to end, and never started
// again: the installed package may not run there.
func (x *situation) ended(n upgrade.Node) string {
	exit := x.lastClosed(n.ID(), "", ferryman.OpExit, 0)
	if exit == nil || n.View.Contact.After(exit.Since.Add(minComeback.Std())) {
		return ""
	}
	return ", when its agent was restarted; there, `journalctl -u ferryman` says why it did not come back, and the version before can be installed again"
}

// unit is a node as what is carried of it: one of its services, or all of it without a slot.
func (x *situation) unit(n upgrade.Node, slot string) upgrade.Node {
	if n.Slot = slot; slot == "" || len(n.Member.Services) < 2 {
		return n
	}
	n = n.Only(slot)
	n.Primary = n.Primary && slot == x.s.Primary.Slot
	n.Switched = x.switched(n, slot)
	n.Down = x.down(n)
	return n
}

// units are what a part carries of nodes, one after the other: agents, or services. Agents of
// before FormatKeys know of whole nodes only.
func (x *situation) units(part ferryman.Part, nodes []upgrade.Node) []upgrade.Node {
	out := make([]upgrade.Node, 0, len(nodes))
	for _, n := range nodes {
		if part == ferryman.PartAgents || x.s.Format < ferryman.FormatKeys {
			out = append(out, n)
			continue
		}
		for _, svc := range n.Member.Services {
			out = append(out, x.unit(n, svc.Slot))
		}
	}
	return out
}

// two tells that the unit n may go to goal without making three versions of one thing of what
// is there beside it.
func (x *situation) two(part ferryman.Part, units []upgrade.Node, from, goal ferryman.Target, n upgrade.Node) bool {
	others := slices.DeleteFunc(slices.Clone(units), func(o upgrade.Node) bool { return o.ID() == n.ID() && (n.Slot == "" || o.Slot == n.Slot) })
	return upgrade.Versions(others, part, from, goal, "")
}

func (x *situation) node(id ferryman.NodeID) (upgrade.Node, bool) {
	for _, n := range x.nodes {
		if n.ID() == id {
			return n, true
		}
	}
	return upgrade.Node{}, false
}

func (x *situation) name(id ferryman.NodeID) string {
	if m, ok := x.s.Members[id]; ok {
		return m.Name
	}
	return string(id)
}

func (x *situation) passages() map[ferryman.NodeID]ferryman.Passage {
	if !x.s.Rollout.Open() {
		return nil
	}
	return x.s.Rollout.Passages
}

func (x *situation) carried(id ferryman.NodeID) bool { _, ok := x.passages()[id]; return ok }

// changing tells by what the primary is being changed; empty when it is not.
func (x *situation) changing() string {
	switch {
	case x.s.Switchover != nil:
		return "switchover"
	case x.s.Failover != nil:
		return "failover"
	}
	return ""
}

// founder tells that a node holds the database that was begun, before it has a
// primary: all that there is.
func (x *situation) founder(n upgrade.Node) bool {
	return x.s.Initialised && x.s.Primary.Epoch == 0 && n.ID() == x.s.Founder
}

// primaryService is the recorded primary's service as last reported.
func (x *situation) primaryService() ferryman.ServiceStatus {
	st, _ := x.v.Nodes[x.s.Primary.Node].Status.Service(x.s.Primary.Slot)
	return st
}

// silent is how long this leader has had no answer from a node, at most since
// the node joined.
func (x *situation) silent(n upgrade.Node) time.Duration {
	if n.View.Reachable {
		return 0
	}
	since := x.v.Since
	for _, t := range []time.Time{n.View.Contact, n.Member.Joined} {
		if t.After(since) {
			since = t
		}
	}
	return x.now.Sub(since)
}

// awaited tells that nothing is known yet of a node, which may still be heard.
func (x *situation) awaited(n upgrade.Node) bool {
	return !n.View.Known && x.silent(n) < x.v.Limits.DeadAfter.Std()
}

// overdue tells whether a node has been silent for dead_after. One whose agent is
// being carried has at least as long as that takes to come back, or to be put back.
func (x *situation) overdue(n upgrade.Node) bool {
	limit := x.v.Limits.DeadAfter
	if x.passages()[n.ID()].Part == ferryman.PartAgents {
		limit = max(limit, 2*minComeback)
	}
	return x.silent(n) >= limit.Std()
}

// dead tells whether a node has been silent for too long without a reason.
func (x *situation) dead(n upgrade.Node) bool {
	return n.Member.Want == ferryman.WantActive && x.overdue(n)
}

// tried returns the steps for an operation in a lane since a step id, oldest first.
func (x *situation) tried(node ferryman.NodeID, service string, op ferryman.Op, since uint64) (out []ferryman.Step) {
	for i := range x.s.Ledger { // steps are large, and this is what an idle leader does most
		if st := &x.s.Ledger[i]; st.ID >= since && st.Op == op && st.Node == node && st.Service == service {
			out = append(out, *st)
		}
	}
	return out
}

// lastClosed returns the newest closed step for an operation in a lane since a step ID, or nil.
func (x *situation) lastClosed(node ferryman.NodeID, service string, op ferryman.Op, since uint64) *ferryman.Step {
	for i := len(x.s.Ledger) - 1; i >= 0 && x.s.Ledger[i].ID >= since; i-- {
		st := &x.s.Ledger[i]
		if st.Op == op && st.Node == node && st.Service == service && st.Outcome != nil {
			return st
		}
	}
	return nil
}

// lastDone returns the newest successful step for an operation in a lane, or nil.
func (x *situation) lastDone(node ferryman.NodeID, service string, op ferryman.Op) *ferryman.Step {
	for i := len(x.s.Ledger) - 1; i >= 0; i-- {
		st := &x.s.Ledger[i]
		if st.Op == op && st.Node == node && st.Service == service && st.Outcome.Done() {
			return st
		}
	}
	return nil
}

// asked returns the earlier attempts of a step since a step id, oldest first. A
// failover's question and a rollout's are two, although both are a preflight; and
// so are the stages of an agent and of a database, which are both the node's.
func (x *situation) asked(st ferryman.Step, since uint64) []ferryman.Step {
	return slices.DeleteFunc(x.tried(st.Node, st.Service, st.Op, since), func(o ferryman.Step) bool {
		return o.Args.Alone != st.Args.Alone || isCandidateCheck(o) != isCandidateCheck(st) ||
			st.Op == ferryman.OpStage && !o.Open() && (o.Args.Engine != st.Args.Engine || o.Args.Version != st.Args.Version)
	})
}

// backoff is how long to wait before another attempt after so many failures.
func backoff(failures int) time.Duration {
	if failures <= 0 {
		return 0
	}
	return min(time.Minute, time.Second<<min(failures-1, 6))
}

// again makes the next attempt of a step, unless its lane is busy with it or
// the last attempts failed too shortly ago; then it says so.
func (x *situation) again(p *proposal, st ferryman.Step, since uint64) {
	tried := x.asked(st, since)
	failures := 0
	for i := len(tried) - 1; i >= 0; i-- {
		if tried[i].Open() {
			p.wait("step", st.Node, "%s runs on %s since %s (attempt %d)", st.Op, x.name(st.Node), x.now.Sub(tried[i].Since).Round(time.Second), tried[i].Attempt)
			return
		}
		if tried[i].Outcome.Done() {
			break
		}
		failures++
	}
	if n := len(tried); failures > 0 {
		last := tried[n-1].Outcome
		if rest := backoff(failures) - x.now.Sub(last.Ended); rest > 0 {
			p.wait("backoff", st.Node, "%s on %s failed %d times and is tried again in %s: %s", st.Op, x.name(st.Node), failures, rest.Round(time.Second), last.Reason)
			return
		}
	}
	switch st.Op {
	case ferryman.OpPromote, ferryman.OpFollow:
		st.Args.Sync = x.sync(ferryman.Database.Guarantees)
	case ferryman.OpPreflight:
		st.Args.Sync = x.sync(ferryman.Database.Confirms)
	case ferryman.OpConfigure:
		st.Args.Sync = x.stays(st)
	}
	st.Attempt = len(tried) + 1
	if st.Deadline == 0 {
		st.Deadline = x.policy.StepDeadline
	}
	p.step(st)
}
