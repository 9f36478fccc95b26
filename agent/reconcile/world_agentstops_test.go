package reconcile_test

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"time"

	"ferryman/agent/plan"
	"ferryman/agent/state/proof"
	"ferryman/model"
)

// This file has the announced stops of agents, as by `systemctl stop ferryman`.

// agentStop is the part of a running agent that concerns such stops.
type agentStop struct {
	stopping bool
	served   uint64 // the last epoch in which it has seen its database accept writes
}

const (
	stopTimeout     = 10 * time.Second
	stopMaintenance = 3 * time.Minute
)

// hasAgentStops reports whether agents are stopped during the random faults. The hosts of a minimal
// api-server leave the cluster instead.
func (w *world) hasAgentStops() bool {
	return w.auto && !w.minimal && rand.NewPCG(w.seed, 92).Uint64()%2 == 0
}

var withAgentStops = onlyIf((*world).hasAgentStops)

var stopIncidentTypes = []incidentType{
	onNode("stop-agent", 80, withAgentStops, func(w *world, n *simNode) { w.stopAgent(n, stopTimeout, w.upTo(40*time.Second)) }),
	onCluster("stop-agents", 40, withAgentStops, func(w *world) {
		for _, n := range w.someMembers() {
			w.later(n, w.upTo(300*time.Millisecond), func() { w.stopAgent(n, stopTimeout, w.upTo(40*time.Second)) })
		}
	}),
	onCluster("restart-suspended-primary", 400, withAgentStops, (*world).restartSuspendedPrimary),
}

// someMembers returns at least one of the members, in random order.
func (w *world) someMembers() []*simNode {
	members := slices.DeleteFunc(slices.Clone(w.nodes), func(n *simNode) bool { return n.gone || w.raft[n.id] == "" })
	w.rng.Shuffle(len(members), func(i, j int) { members[i], members[j] = members[j], members[i] })
	return members[:min(len(members), 1+w.rng.IntN(len(members)+1))]
}

// stopAgent announces the stop of n's agent, which exits once it may or after the timeout. It is
// started again after the absence, if that is not zero.
func (w *world) stopAgent(n *simNode, timeout, absence time.Duration) {
	if !n.up() || n.stopping || n.guard.out || w.raft[n.id] == "" {
		return
	}
	w.log("the agent of %s is stopping", n.name)
	w.noteFault("agents stopped")
	n.stopping = true
	deadline := w.now.Add(timeout)
	if w.leader == nil || !w.linked(n, w.leader) || !w.ask(model.Request{Kind: model.RequestMaintain, Node: n.name, By: n.name,
		For: model.Duration(stopMaintenance), BootID: fmt.Sprint(n.bootID)}) {
		deadline = w.now
	}
	var await func()
	await = func() {
		if w.now.Before(deadline) && !w.isRelieved(n) || n.guard.out {
			w.later(n, 100*time.Millisecond, await)
			return
		}
		w.log("the agent of %s exits", n.name)
		if w.killAgent(n); w.leader == n {
			w.elect() // it has transferred its leadership
		}
		if w.lastTrouble = w.now; absence > 0 {
			n.wakes = w.now.Add(absence)
		}
	}
	await()
}

// isRelieved repeats the rule by which a stopping agent exits.
func (w *world) isRelieved(n *simNode) bool {
	if w.leader == nil {
		return true // the real agent waits until its timeout, in vain
	}
	if !w.ready || !w.leader.up() || !w.linked(n, w.leader) {
		return false
	}
	w.deliverState(n)
	switch s := n.knows; {
	case s.Primary.Node == n.id && s.Primary.Lease == nil && n.armed:
		return false
	case s.Format < model.FormatSuspension:
		return w.view.Nodes[n.id].Status.Stopping && plan.WhyAgentNeeded(model.Report{State: s, View: w.view, Time: w.now}, n.id) == ""
	default:
		return s.Members[n.id].IsStopAcknowledged() && s.Members[n.id].Maintenance.BootID == fmt.Sprint(n.bootID)
	}
}

func (n *simNode) showStop(st *model.NodeStatus) {
	st.Stopping, st.DatabasesStay = n.stopping, n.stopping
	if s := n.knows.Suspension; s != nil && n.informed && !n.armed {
		st.Suspension = s.Serial
	}
}

// restartSuspendedPrimary is `systemctl restart postgresql` while there is no Raft leader.
func (w *world) restartSuspendedPrimary() {
	if n := w.primary(); n != nil && w.kind == kindStops && w.state.Suspension != nil && w.leader == nil && n.alive && n.db.writable && !n.db.hung {
		w.log("an operator restarts the database on %s", n.name)
		w.noteTrouble(n)
		n.save()
		n.stopDB()
		w.effect(n, model.Step{Op: model.OpStart, Service: "db"})
	}
}

// reopenWithoutLeader repeats the runner's loop of that name.
func (w *world) reopenWithoutLeader(n *simNode) {
	s := n.knows
	if w.kind != kindStops || !n.alive || !n.agent || n.paused || !n.informed || s.Primary.Node != n.id {
		return
	}
	if n.db.running && n.db.writable && !n.db.hung {
		n.served = n.db.epoch
	}
	if s.Suspension == nil {
		return
	}
	in, hasLeader := w.status(n).Services[0].Instance, w.leader != nil && w.linked(n, w.leader)
	if n.served != s.Primary.Epoch || !in.Running || in.Writable || in.Unobservable != "" || hasLeader || len(n.running) > 0 {
		return
	}
	replicas := map[string]model.Place{}
	for _, o := range w.nodes {
		if _, member := s.Members[o.id]; member && o != n && o.alive && w.reaches(n, o) && o.db.running && !o.db.hung && o.db.initialised {
			replicas[o.address()] = model.Place{History: o.db.history, Position: uint64(len(o.db.log))}
		}
	}
	if proof.WhyNotReopen(s, in, replicas) == "" {
		promotion := model.Step{Op: model.OpPromote, Service: "db", Args: model.Args{Epoch: s.Primary.Epoch}}
		if _, fail, wait := w.effect(n, promotion); fail == "" && !wait {
			w.log("%s accepts writes again without a leader", n.name)
			w.counts["primaries reopened without a leader"]++
			w.noteBypass(n, promotion)
		}
	}
}

// drillAgentStops checks I9 for a cluster that has settled: stopped agents leave a primary that
// commits, whatever the hold. Once they are back, the lease and synchronous replication are as
// before, even while a freeze lasts.
func (w *world) drillAgentStops() {
	hadStops := slices.ContainsFunc(w.incidents, func(in incident) bool { return in.name == "stop-agents" })
	if !hadStops || w.doc.Nodes < 3 || w.bad[w.state.Complete[model.PartDatabase].Target.Version] != "" {
		return
	}
	w.quiet = false
	for _, n := range w.nodes {
		n.db.refusesLogin = time.Time{}
	}
	w.runFor(45 * time.Second)
	w.settle()
	hold := []model.RequestKind{"", model.RequestFreeze, model.RequestUnmanage}[w.rng.IntN(3)]
	w.counts[fmt.Sprintf("stops of agents under hold %q", hold)]++
	w.impose(hold)
	stopped := w.someMembers()
	for _, n := range stopped {
		w.stopAgent(n, time.Hour, 0)
		w.turn(time.Millisecond + w.upTo(300*time.Millisecond))
	}
	w.await("the agents' exits", func() bool { return !slices.ContainsFunc(stopped, func(n *simNode) bool { return n.agent }) })
	w.checkCommitsContinue()
	if p := w.primary(); p.agent && w.leader == nil && w.state.Suspension != nil && w.kind == kindStops && hold != model.RequestUnmanage {
		w.restartSuspendedPrimary()
		w.await("the restarted primary", func() bool { return p.db.writable })
		w.checkCommitsContinue()
	}
	for _, n := range stopped {
		n.wakes = w.now.Add(w.upTo(5 * time.Second))
	}
	if hold == model.RequestFreeze {
		w.await("the lease and synchronous replication during a freeze", func() bool {
			return !slices.ContainsFunc(stopped, func(n *simNode) bool { return !n.agent }) && w.state.Suspension == nil && w.leaseUnsettled() == ""
		})
	}
	w.settle()
}

// impose waits until a freeze or pause is committed. The kind may be empty.
func (w *world) impose(hold model.RequestKind) {
	if hold == "" {
		return
	}
	w.await("the hold", func() bool {
		held := w.state.Frozen != nil || w.state.Unmanaged != nil
		if !held && w.request(model.Request{Kind: hold}) && w.auto && w.ready {
			w.replicateState() // as Raft does; the next turn can be later than the end of a short lease
		}
		return held
	})
}

// checkCommitsContinue checks that the primary commits for longer than any lease, and that its
// commits depend on no replica by default if no agent could end that.
func (w *world) checkCommitsContinue() {
	before := len(w.acked)
	for end := w.now.Add(2*w.ttl() + 10*time.Second); w.now.Before(end); w.turn(time.Second) {
		switch p := w.primary(); {
		case !p.db.writable:
			w.violated("I9", "the primary %s accepts no writes after the announced stop of agents", p.name)
		case w.byDefault && p.db.syncCount > 0 && (!p.agent || !w.quorum()):
			w.violated("I9", "commits on %s depend on a replica, and no agent could unblock them", p.name)
		}
	}
	if len(w.acked) == before {
		w.violated("I9", "no commit was acknowledged after the announced stop of agents")
	}
}
