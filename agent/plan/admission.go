package plan

import (
	"cmp"
	"slices"

	"ferryman"
	"ferryman/agent/plan/internal/disruption"
	"ferryman/agent/plan/internal/facts"
	"ferryman/upgrade"
)

// lane is where at most one step can be open: a service, the node itself, or its backups.
type lane struct {
	node    ferryman.NodeID
	service string
	backups bool
}

func laneOf(st ferryman.Step) lane { return lane{st.Node, st.Service, st.Op.InBackupLane()} }

// affectedLane differs from laneOf for upkeep that stops a service from the node's lane.
func affectedLane(st ferryman.Step) lane {
	st.Service, _ = disruption.Stops(st)
	return laneOf(st)
}

// admission is the one place where rules compete: for lanes, for the single change that the Raft
// configuration allows at a time, and for the disruption budget.
type admission struct {
	c           *facts.Cluster
	decision    ferryman.Decision
	busy        map[lane]ferryman.Op
	raftChange  ferryman.Op // empty if there is none
	hostRequest bool        // a request for hosts is open or has been admitted
	budget      *disruption.Budget
	taken       map[ferryman.NodeID]bool // the nodes that Apply counts as taken down
}

func newAdmission(c *facts.Cluster) *admission {
	a := &admission{c: c, busy: map[lane]ferryman.Op{}, budget: disruption.New(c), taken: upgrade.Taken(c.State)}
	for st := range c.Steps.Open() {
		a.occupy(*st)
	}
	return a
}

func (a *admission) occupy(st ferryman.Step) {
	a.busy[laneOf(st)] = st.Op
	a.busy[affectedLane(st)] = cmp.Or(a.busy[affectedLane(st)], st.Op)
	if st.Op.Reconfigures() {
		a.raftChange = st.Op
	}
	a.hostRequest = a.hostRequest || st.Op == ferryman.OpRequestHosts
}

// admit adds a rule's proposal to the decision, as far as earlier rules have left room for it.
func (a *admission) admit(name ferryman.Rule, p proposal) {
	a.decision.Cancel = append(a.decision.Cancel, p.cancels...)
	for _, move := range p.moves {
		a.addWait(name, a.admitMove(move))
	}
	if (name == ferryman.RuleUpkeep || name == ferryman.RuleBackup) && len(a.decision.Moves) > 0 {
		// A transition can make Apply refuse the step, and with it the whole decision.
		p.steps = nil
	}
	for _, st := range p.steps {
		if st.Args.Standby && a.hasMove(ferryman.MovePromoteCluster) {
			continue // Apply would refuse it
		}
		st.Rule = name
		a.addWait(name, a.admitStep(st))
	}
	for _, w := range p.waits {
		a.addWait(name, &w)
	}
}

func (a *admission) hasMove(kind ferryman.TransitionKind) bool {
	return slices.ContainsFunc(a.decision.Moves, func(move ferryman.Transition) bool { return move.Kind == kind })
}

// admitMove adds a transition to the decision, or returns why it must wait.
func (a *admission) admitMove(move ferryman.Transition) *ferryman.Wait {
	// A planned switchover proves only that its candidate has what the primary has now, so it would
	// bypass the refusal to replace a primary that restarted with less data than a replica.
	behind := slices.ContainsFunc(a.decision.Waits, func(w ferryman.Wait) bool { return w.Code == "primary-behind" })
	switch room := upgrade.Room(a.c.State, a.taken, move.Node); {
	case move.Kind == ferryman.MoveBeginPassage && !room.Open(): // Apply asks this even of a node that is down
		return wait(room.Code, move.Node, "the update of %s is waiting: %s", a.c.Name(move.Node), room.Reason)
	case move.Kind == ferryman.MoveBeginPassage && move.Part == ferryman.PartAgents && a.hostRequest:
		return wait("hosts", move.Node, "the restart of the agent on %s is waiting for the "+
			"api-server to answer a request for hosts; otherwise the api-server might mistake the "+
			"restarting node for a lost host", a.c.Name(move.Node))
	case move.Kind == ferryman.MoveBeginSwitchover && behind:
		return wait("switchover-candidate", move.Node, "the switchover to %s is waiting, "+
			"because the primary restarted with less data than a replica", a.c.Name(move.Node))
	case move.Kind == ferryman.MoveBeginSwitchover:
		a.budget.CountSwitchover()
	}
	a.decision.Moves = append(a.decision.Moves, move)
	return nil
}

// admitStep adds a step to the decision unless it is running, or returns why it must wait.
func (a *admission) admitStep(st ferryman.Step) *ferryman.Wait {
	node := a.c.Name(st.Node)
	if a.c.State.Major.Excludes(st) {
		return wait("major-upgrade", st.Node, "operation %s on %s is waiting for the major upgrade", st.Op, node)
	}
	if op := cmp.Or(a.busy[laneOf(st)], a.busy[affectedLane(st)]); op == st.Op {
		return nil
	} else if op != "" && (op != ferryman.OpUpkeepStop || st.Op != ferryman.OpFence) {
		return wait("busy", st.Node, "operation %s on %s is waiting for operation %s to finish", st.Op, node, op)
	}
	if gate := a.checkBudget(st); !gate.Open() {
		return wait(gate.Code, st.Node, "operation %s on %s is waiting: %s", st.Op, node, gate.Reason)
	}
	if a.budget.Count(st); st.Op.Disrupts() {
		a.taken[st.Node] = true
	}
	if st.Op.Reconfigures() && a.raftChange != "" {
		return wait("busy", st.Node,
			"operation %s for %s is waiting for another Raft membership change (%s) to finish", st.Op, node, a.raftChange)
	}
	a.occupy(st)
	a.decision.Steps = append(a.decision.Steps, st)
	return nil
}

// checkBudget returns whether st may run beside the failures and the other steps of this moment.
func (a *admission) checkBudget(st ferryman.Step) (gate upgrade.Gate) {
	c := a.c
	slot, stops := disruption.Stops(st)
	n, _ := c.Node(st.Node)
	repairsNothing := st.Rule == ferryman.RuleUpkeep && c.Unit(n, slot).Down == ""
	switch placed, _ := c.PlacedAt(st.Node, slot); {
	case c.State.AwaitsReclone(st.Node):
		return gate
	case stops && placed.MayServe() && a.hasMove(ferryman.MoveTopology): // the next pass judges it
		gate = upgrade.Gate{Code: "topology", Reason: "the assignment of services to hosts is changing"}
	case stops && (st.Rule == ferryman.RuleUpgrade || repairsNothing):
		gate = a.budget.Admit(st.Node, slot, disruption.Update)
	case stops:
		gate = a.budget.Admit(st.Node, slot, disruption.Repair)
	case st.Op == ferryman.OpAddGroup || st.Op == ferryman.OpRedistribute:
		gate = a.budget.AdmitRegrouping()
	case st.Op == ferryman.OpClone || st.Op == ferryman.OpRewind:
		gate = checkClone(c, st)
	}
	if gate.Open() && st.Op.Disrupts() && !a.taken[st.Node] {
		gate = upgrade.Room(c.State, a.taken, st.Node)
	}
	return gate
}

// addWait adds w unless it is nil.
func (a *admission) addWait(name ferryman.Rule, w *ferryman.Wait) {
	if w != nil {
		w.Rule = name
		a.decision.Waits = append(a.decision.Waits, *w)
	}
}
