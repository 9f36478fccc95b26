package plan

import (
	"cmp"
	"maps"
	"slices"

	"ferryman/agent/plan/internal/disruption"
	"ferryman/agent/plan/internal/facts"
	"ferryman/agent/state/operation"
	"ferryman/model"
)

// lane is a scope in which at most one step can be open: a service, the node itself, or its
// backups.
type lane struct {
	node    model.NodeID
	service string
	backups bool
}

func laneOf(st model.Step) lane { return lane{st.Node, st.Service, st.Op.InBackupLane()} }

// affectedLane is like laneOf, but for an upkeep step that stops a service it returns that
// service's lane instead of the node's.
func affectedLane(st model.Step) lane {
	st.Service, _ = disruption.Stops(st)
	return laneOf(st)
}

// exclusiveOps must not overlap anywhere in the cluster. A backup that begins late in the
// reorganization of a table stops all of NDB's data nodes.
var exclusiveOps = map[model.Op]model.Op{model.OpBackupCreate: model.OpRedistribute, model.OpRedistribute: model.OpBackupCreate}

// admission is the one place where rules compete: for lanes, for the single change that the Raft
// configuration allows at a time, and for the disruption budget.
type admission struct {
	c           *facts.Cluster
	decision    model.Decision
	busy        map[lane]model.Op
	raftChange  model.Op // empty if there is none
	hostRequest bool     // a request for hosts is open or has been admitted
	needsPause  bool     // a rule wants to interrupt the primary; see awaitPoolers
	budget      *disruption.Budget
}

func newAdmission(c *facts.Cluster) *admission {
	a := &admission{c: c, busy: map[lane]model.Op{}, budget: disruption.New(c)}
	for st := range c.Steps.Open() {
		a.occupy(*st)
	}
	return a
}

func (a *admission) occupy(st model.Step) {
	a.busy[laneOf(st)] = st.Op
	a.busy[affectedLane(st)] = cmp.Or(a.busy[affectedLane(st)], st.Op)
	if st.Op.Reconfigures() {
		a.raftChange = st.Op
	}
	a.hostRequest = a.hostRequest || st.Op == model.OpRequestHosts
}

// admit adds the parts of a rule's proposal that do not conflict with earlier rules to the
// decision.
func (a *admission) admit(name model.Rule, p proposal) {
	a.decision.Cancel = append(a.decision.Cancel, p.cancels...)
	for _, transition := range p.transitions {
		a.addWait(name, a.admitTransition(transition))
	}
	if (name == model.RuleUpkeep || name == model.RuleBackup) && len(a.decision.Transitions) > 0 {
		// Defer these steps: a transition could make Apply refuse one, and so the whole decision.
		p.steps = nil
	}
	for _, st := range p.steps {
		if st.Args.Standby && a.hasTransition(model.TransitionPromoteCluster) {
			continue // Apply would refuse it
		}
		st.Rule = name
		a.addWait(name, a.admitStep(st))
	}
	for _, w := range p.waits {
		a.addWait(name, &w)
	}
}

func (a *admission) hasTransition(kind model.TransitionKind) bool {
	return slices.ContainsFunc(a.decision.Transitions, func(transition model.Transition) bool { return transition.Kind == kind })
}

// admitTransition adds a transition to the decision, or returns why it must wait.
func (a *admission) admitTransition(transition model.Transition) *model.Wait {
	// No switchover may begin while the primary is behind a replica. It would prove only that its
	// candidate has the primary's current data, and could lose the replica's extra writes.
	behind := slices.ContainsFunc(a.decision.Waits, func(w model.Wait) bool { return w.Code == "primary-behind" })
	switch {
	case operation.ChangesClaims(transition) && transition.Kind != model.TransitionMajor && len(a.decision.Steps)+len(a.decision.Transitions) > 0:
		return nil // it was judged without them, so the next pass decides again
	case transition.Kind == model.TransitionTopology && slices.ContainsFunc(a.decision.Steps, func(st model.Step) bool { return disruption.IsStop(&st) }):
		return nil // likewise
	case transition.Kind == model.TransitionBeginUpdate && transition.Part == model.PartAgents && a.hostRequest:
		return wait("hosts", transition.Node, "the restart of the agent on %s is waiting for the "+
			"api-server to answer a request for hosts; otherwise the api-server might mistake the "+
			"restarting node for a lost host", a.c.Name(transition.Node))
	case transition.Kind == model.TransitionBeginSwitchover && behind:
		return wait("switchover-candidate", transition.Node, "the switchover to %s is waiting, "+
			"because the primary restarted with less data than a replica", a.c.Name(transition.Node))
	}
	if w := a.budget.AdmitTransition(transition); w != nil {
		return w
	}
	if w := a.awaitPoolers(interruptionOfTransition(a.c, transition)); w != nil {
		return w
	}
	a.decision.Transitions = append(a.decision.Transitions, transition)
	return nil
}

// admitStep adds a step to the decision unless it is running, or returns why it must wait.
func (a *admission) admitStep(st model.Step) *model.Wait {
	node := a.c.Name(st.Node)
	if op := operation.ExcludesStep(&a.c.State, st); op != nil {
		return explained(op.Code, op.Explain(&a.c.State, st.Node)).Prefixed("operation %s on %s is waiting: ", st.Op, node).Wait(st.Node)
	}
	if op := cmp.Or(a.busy[laneOf(st)], a.busy[affectedLane(st)]); op == st.Op {
		return nil
	} else if op != "" && (op != model.OpUpkeepStop || st.Op != model.OpFence) {
		return wait("busy", st.Node, "operation %s on %s is waiting for operation %s to finish", st.Op, node, op)
	}
	if other := exclusiveOps[st.Op]; other != "" && slices.Contains(slices.Collect(maps.Values(a.busy)), other) {
		return wait("busy", st.Node, "operation %s on %s is waiting for operation %s to finish", st.Op, node, other)
	}
	if st.Op.Reconfigures() && a.raftChange != "" {
		return wait("busy", st.Node,
			"operation %s for %s is waiting for another Raft membership change (%s) to finish", st.Op, node, a.raftChange)
	}
	slot, stops := disruption.Stops(st)
	if placed, _ := a.c.PlacedAt(st.Node, slot); stops && placed.MayServe() && a.hasTransition(model.TransitionTopology) { // the next pass judges it
		return wait("topology", st.Node, "operation %s on %s is waiting: the assignment of services to hosts is changing", st.Op, node)
	}
	if gate := a.budget.AdmitStep(st); !gate.Open() {
		return gate.Prefixed("operation %s on %s is waiting: ", st.Op, node).Wait(st.Node)
	}
	if w := a.awaitPoolers(interruptionOfStep(a.c, st)); w != nil {
		return w
	}
	a.occupy(st)
	a.decision.Steps = append(a.decision.Steps, st)
	return nil
}

func (a *admission) addWait(name model.Rule, w *model.Wait) {
	if w != nil {
		w.Rule = name
		a.decision.Waits = append(a.decision.Waits, *w)
	}
}
