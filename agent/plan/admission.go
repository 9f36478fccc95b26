package plan

import (
	"slices"

	"ferryman"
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

// admission is the one place where rules compete: for lanes, for the single change that the Raft
// configuration allows at a time, and for the disruption budget.
type admission struct {
	c          *facts.Cluster
	decision   ferryman.Decision
	busy       map[lane]ferryman.Op
	raftChange ferryman.Op              // empty if there is none
	disrupted  map[ferryman.NodeID]bool // the nodes that use the budget
}

func newAdmission(c *facts.Cluster) *admission {
	a := &admission{c: c, busy: map[lane]ferryman.Op{}, disrupted: c.Disrupted()}
	for st := range c.Steps.Open() {
		a.occupy(*st)
	}
	return a
}

func (a *admission) occupy(st ferryman.Step) {
	a.busy[laneOf(st)] = st.Op
	if st.Op.Reconfigures() {
		a.raftChange = st.Op
	}
}

// admit adds a rule's proposal to the decision, as far as earlier rules have left room for it.
func (a *admission) admit(name ferryman.Rule, p proposal) {
	a.decision.Cancel = append(a.decision.Cancel, p.cancels...)
	for _, move := range p.moves {
		if move.Kind == ferryman.MoveBeginPassage && move.Part == ferryman.PartAgents && a.requestsHosts() {
			a.addWait(name, wait("hosts", move.Node, "the restart of the agent on %s is waiting for the "+
				"api-server to answer a request for hosts; otherwise the api-server might mistake the "+
				"restarting node for a lost host", a.c.Name(move.Node)))
			continue
		}
		if move.Kind == ferryman.MoveBeginSwitchover && a.primaryIsBehind() {
			a.addWait(name, wait("switchover-candidate", move.Node, "the switchover to %s is waiting, "+
				"because the primary restarted with less data than a replica", a.c.Name(move.Node)))
			continue
		}
		a.decision.Moves = append(a.decision.Moves, move)
	}
	if (name == ferryman.RuleUpkeep || name == ferryman.RuleBackup) && len(a.decision.Moves) > 0 {
		// A transition can make Apply refuse the step, and with it the whole decision.
		p.steps = nil
	}
	promoted := slices.ContainsFunc(a.decision.Moves, func(move ferryman.Transition) bool {
		return move.Kind == ferryman.MovePromoteCluster
	})
	for _, st := range p.steps {
		if promoted && st.Args.Standby { // Apply would refuse it
			continue
		}
		st.Rule = name
		a.admitStep(st)
	}
	for _, w := range p.waits {
		a.addWait(name, &w)
	}
}

func (a *admission) admitStep(st ferryman.Step) {
	node := a.c.Name(st.Node)
	if op, busy := a.busy[laneOf(st)]; busy {
		if op != st.Op {
			a.addWait(st.Rule, wait("busy", st.Node, "operation %s on %s is waiting for operation %s to "+
				"finish", st.Op, node, op))
		}
		return
	}
	if gate := a.checkBudget(st); !gate.Open() {
		a.addWait(st.Rule, wait(gate.Code, st.Node, "operation %s on %s is waiting: %s", st.Op, node, gate.Reason))
		return
	}
	if st.Op.Disrupts() {
		a.disrupted[st.Node] = true
	}
	if st.Op.Reconfigures() && a.raftChange != "" {
		a.addWait(st.Rule, wait("busy", st.Node,
			"operation %s for %s is waiting for another Raft membership change (%s) to finish", st.Op, node, a.raftChange))
		return
	}
	a.occupy(st)
	a.decision.Steps = append(a.decision.Steps, st)
}

// checkBudget returns whether st may take its node down now. The cluster may be in a worse state
// than when the node's update began.
func (a *admission) checkBudget(st ferryman.Step) (gate upgrade.Gate) {
	if a.c.State.AwaitsReclone(st.Node) {
		return gate
	}
	if a.c.State.Topology != nil && (st.Service != "" || st.Op == ferryman.OpUpkeepStop) {
		if gate = a.checkPlaced(st); gate.Open() && st.Op.Disrupts() && !a.disrupted[st.Node] {
			gate = upgrade.Room(a.c.State, a.disruptedBeside(st), st.Node)
		}
		return gate
	}
	if n, ok := a.c.Node(st.Node); ok && st.Op == ferryman.OpUpkeepStop {
		if gate = upgrade.InGroup(a.c.Nodes, a.c.Unit(n, st.Args.Upkeep.Service)); !gate.Open() {
			return gate
		}
		return upgrade.Room(a.c.State, a.disrupted, st.Node)
	}
	if n, ok := a.c.Node(st.Node); ok && st.Op == ferryman.OpStop {
		unit := a.c.Unit(n, st.Service)
		if st.Rule == ferryman.RuleUpgrade {
			gate = a.checkUpdateStop(unit)
		} else {
			gate = upgrade.InGroup(a.c.Nodes, unit)
		}
	}
	if gate.Open() && st.Op.Disrupts() && !a.disrupted[st.Node] {
		gate = upgrade.Room(a.c.State, a.disrupted, st.Node)
	}
	return gate
}

// primaryIsBehind reports whether the primary's rule refuses to replace a primary that restarted
// with less data than a replica. A planned switchover proves only that its candidate has what the
// primary has now, so it would bypass that refusal.
func (a *admission) primaryIsBehind() bool {
	return slices.ContainsFunc(a.decision.Waits, func(w ferryman.Wait) bool { return w.Code == "primary-behind" })
}

// requestsHosts reports whether a request for hosts is open or has been admitted.
func (a *admission) requestsHosts() bool {
	for _, op := range a.busy {
		if op == ferryman.OpRequestHosts {
			return true
		}
	}
	return false
}

func (a *admission) addWait(name ferryman.Rule, w *ferryman.Wait) {
	w.Rule = name
	a.decision.Waits = append(a.decision.Waits, *w)
}
