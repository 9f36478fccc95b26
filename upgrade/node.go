package upgrade

import (
	"slices"
	"time"

	"ferryman/model"
	"ferryman/model/remedy"
)

// Node is what the rules need to know of one node.
type Node struct {
	Member model.Member
	// Slot is the service selected by Only. It is empty for all services, and for the agent.
	Slot     string
	View     model.NodeView
	Suffrage model.Suffrage // empty while it is not in the Raft group
	// Leader reports that the node is the Raft leader, and Primary that it is the recorded primary.
	Leader  bool
	Primary bool
	// Reserve reports that the node keeps the old version, so that a major upgrade can be undone.
	Reserve bool
	// Updating reports that an update of the node is in progress.
	Updating bool
	// InTurn reports that the node's host is about to be taken down, or has been, for work on it.
	InTurn bool
	// Switched is the version to which, according to the step history, the node's services may have
	// been switched without this leader having observed it. Only Versions reads it.
	Switched string
	// Down is why the node counts as unavailable, or empty if it is available.
	Down string
	// Settings are the node's settings in the desired state.
	Settings model.NodeSettings
	// Incompatible is the replica's Instance.Incompatible, if that keeps it from being promoted.
	// Settings then has NeverPromote.
	Incompatible string
	// Rejected is why the node recently failed a switchover's preflight. Successor skips it.
	Rejected string
	// StartWithout is set while the database cannot start because the node is unreachable. It says
	// how to do without the node, whose removal would not help.
	StartWithout model.Remedy
}

// Only returns n as if it ran only the named service. An empty name selects the whole node.
func (n Node) Only(slot string) Node {
	if slot == "" {
		return n
	}
	n.Slot = slot
	n.Member.Services = slices.DeleteFunc(slices.Clone(n.Member.Services), func(s model.Service) bool {
		return s.Slot != slot
	})
	n.View.Status.Services = slices.DeleteFunc(slices.Clone(n.View.Status.Services), func(s model.ServiceStatus) bool {
		return s.Slot != slot
	})
	return n
}

// WhyNotPromotable returns why the node must not become the primary, or "".
func (n Node) WhyNotPromotable() string {
	switch {
	case n.Incompatible != "":
		return n.Name() + " is promoted only if a command names it, because " + n.Incompatible
	case n.Settings.NeverPromote:
		return n.Name() + " has neverPromote set in nodeSettings"
	case !n.Settings.Promotable():
		return n.Name() + " has applyDelay set in nodeSettings"
	}
	return ""
}

// ID returns the member's ID.
func (n Node) ID() model.NodeID { return n.Member.ID }

// Name returns the member's name.
func (n Node) Name() string { return n.Member.Name }

// Remedy returns the text of Recovery, as the end of a message.
func (n Node) Remedy() string { return n.Recovery().String() }

// Recovery returns how an operator can make n available, or do without it. It is empty if n is
// available or if Ferryman is restarting it.
func (n Node) Recovery() model.Remedy {
	recovery := remedy.Repair(n.Name(), "repair "+n.Name())
	switch {
	case n.Down == "" || n.Updating && n.View.Reachable:
		return model.Remedy{}
	case n.Member.Want == model.WantMaintenance:
		return remedy.Manual(model.ActionBringBack, n.Name(), "start the agent on "+n.Name()+" when its maintenance is finished")
	case !n.View.Reachable:
		recovery = remedy.BringBack(n.Name())
	}
	if n.Primary || n.Member.Want == model.WantLeaving || n.StartWithout != (model.Remedy{}) {
		return recovery.Or(n.StartWithout)
	}
	if n.Reserve {
		consent := model.ConsentTo(model.CostWeakQuorum, model.CostLostReserve)
		leave := model.Request{Kind: model.RequestLeave, Node: n.Name(), Consent: consent}
		return recovery.Or(remedy.Send(leave).To("remove it and give up the undo of the major upgrade"))
	}
	return recovery.Or(remedy.Leave(n.Name()).To("remove it"))
}

// HasLiveCopy reports whether a database on n is replicating, writable or unobservable, or, with
// countFenced, fenced. Stopping it then costs a copy of the data, even if it is unhealthy.
func (n Node) HasLiveCopy(countFenced bool) bool {
	return n.View.Reachable && slices.ContainsFunc(n.View.Status.Services, func(s model.ServiceStatus) bool {
		in := s.LastKnown()
		return in.Running && (in.Streaming || in.Writable || in.Unobservable != "" || in.Fenced && countFenced)
	})
}

// At reports whether n was observed to have reached goal for a part.
func (n Node) At(part model.Part, goal model.Target) bool {
	if !n.View.Known {
		return false
	}
	if part == model.PartAgents { // an unplanned restart must start the same version
		return runsAgent(n.View.Status, goal) && nextStartRuns(n.View.Status, goal.Version)
	}
	for _, s := range n.Member.Services {
		st, ok := n.View.Status.Service(s.Slot)
		if !ok || !Runs(st, goal) {
			return false
		}
	}
	return true
}

// Runs reports whether the service has goal selected and launched, and reports that version.
func Runs(s model.ServiceStatus, goal model.Target) bool {
	goal = goal.For(s.Tier)
	return Selects(s, goal) && matchesGoal(s, s.Launched, goal) && s.Up() && s.LastKnown().Running &&
		(goal.Version == "" || s.LastKnown().Version == goal.Version)
}

// Selects reports whether the next start of the service runs goal.
func Selects(s model.ServiceStatus, goal model.Target) bool {
	return matchesGoal(s, s.Selected, goal.For(s.Tier))
}

// Installs reports whether a switch to goal changes the version on n, as opposed to only restarting
// it or changing parameters.
func Installs(n Node, goal model.Target) bool {
	return slices.ContainsFunc(n.View.Status.Services, func(s model.ServiceStatus) bool {
		return s.Selected.Version != goal.For(s.Tier).Version
	})
}

// matchesGoal reports whether the target t of s equals goal. A goal without a version matches any
// version, except that for an engine with roles it means the host's program.
func matchesGoal(s model.ServiceStatus, t, goal model.Target) bool {
	if goal.Version == "" && len(s.Traits.Roles) == 0 {
		t.Version = ""
	}
	return t.Equal(goal)
}

func runsAgent(s model.NodeStatus, goal model.Target) bool {
	at := s.Agent.Version == goal.Version
	if goal.Version == "" {
		at = s.Release == ""
	}
	return at && s.Agent.RestartGeneration >= goal.RestartGeneration
}

// HealthyFor reports whether n's services have been healthy for d. For PartAgents it reports
// whether the agent is reachable and caught up, and has not restarted for d.
func (n Node) HealthyFor(part model.Part, d model.Duration, now time.Time) bool {
	if part == model.PartAgents {
		return n.View.Reachable && n.View.CaughtUp && now.Sub(n.View.AgentSince) >= d.Std()
	}
	return n.Down == "" && !n.View.HealthySince.IsZero() && now.Sub(n.View.HealthySince) >= d.Std()
}
