package upgrade

import (
	"slices"
	"time"

	"ferryman"
)

// Node is what the rules need to know of one node.
type Node struct {
	Member ferryman.Member
	// Slot is the one of its services that is meant (Only); empty for all, and for its agent.
	Slot     string
	View     ferryman.NodeView
	Suffrage ferryman.Suffrage // empty while it is not in the Raft group
	// Leader tells that it leads Raft, Primary that it is the recorded primary.
	Leader  bool
	Primary bool
	// Carried tells that a passage is open on it.
	Carried bool
	// Switched is the version that its services may have been switched to without this
	// leader having seen it, as far as the ledger knows.
	Switched string
	// Down says why it does not count as available; empty when it does.
	Down string
	// Settings are the node's settings in the desired state.
	Settings ferryman.NodeSettings
	// Rejected is why the node recently failed a switchover's preflight. Successor skips it.
	Rejected string
}

// Only is the node as if it ran that one of its services: what a passage is about. Without a slot
// it is the node as it is.
func (n Node) Only(slot string) Node {
	if slot == "" {
		return n
	}
	n.Slot = slot
	n.Member.Services = slices.DeleteFunc(slices.Clone(n.Member.Services), func(s ferryman.Service) bool { return s.Slot != slot })
	n.View.Status.Services = slices.DeleteFunc(slices.Clone(n.View.Status.Services), func(s ferryman.ServiceStatus) bool { return s.Slot != slot })
	return n
}

// ID is the member's.
func (n Node) ID() ferryman.NodeID { return n.Member.ID }

// Name is the member's.
func (n Node) Name() string { return n.Member.Name }

// serves tells whether a database of the node follows or takes writes, or gave them up a moment ago
// and is about to follow: then its data count, and to stop it costs a copy, also where something
// else is wrong with it, such as a full disk.
func (n Node) serves() bool {
	return n.View.Reachable && slices.ContainsFunc(n.View.Status.Services, func(s ferryman.ServiceStatus) bool {
		return s.Instance.Running && (s.Instance.Streaming || s.Instance.Writable || s.Instance.Fenced ||
			s.Instance.Unobservable != "")
	})
}

// At tells whether the node has reached goal for a part, as observed.
func (n Node) At(part ferryman.Part, goal ferryman.Target) bool {
	if !n.View.Known {
		return false
	}
	if part == ferryman.PartAgents {
		return agentAt(n.View.Status, goal)
	}
	for _, s := range n.Member.Services {
		st, ok := n.View.Status.Service(s.Slot)
		if !ok || !Runs(st, goal) {
			return false
		}
	}
	return true
}

// Runs tells whether the service runs goal: selected, launched and, by what
// the process itself says, that version.
func Runs(s ferryman.ServiceStatus, goal ferryman.Target) bool {
	return Selects(s, goal) && launches(s, goal) && s.Up() && s.Instance.Running &&
		(goal.Version == "" || s.Instance.Version == goal.Version)
}

// Selects tells whether the next start of the service runs goal.
func Selects(s ferryman.ServiceStatus, goal ferryman.Target) bool { return same(s.Selected, goal) }

func launches(s ferryman.ServiceStatus, goal ferryman.Target) bool { return same(s.Launched, goal) }

// Installs tells whether a switch to goal installs another version on the node:
// a restart, or other parameters, do not.
func Installs(n Node, goal ferryman.Target) bool {
	return slices.ContainsFunc(n.View.Status.Services, func(s ferryman.ServiceStatus) bool { return s.Selected.Version != goal.Version })
}

// same compares targets; a goal without a version takes any.
func same(t, goal ferryman.Target) bool {
	if goal.Version == "" {
		t.Version = ""
	}
	return t.Equal(goal)
}

// agentAt: a goal without a version is what each host has installed. What was
// switched to counts as well as what runs: the next start may be nobody's doing.
func agentAt(s ferryman.NodeStatus, goal ferryman.Target) bool {
	return runsAgent(s, goal) && starts(s, goal.Version)
}

func runsAgent(s ferryman.NodeStatus, goal ferryman.Target) bool {
	at := s.Agent.Version == goal.Version
	if goal.Version == "" {
		at = s.Release == ""
	}
	return at && s.Agent.RestartGeneration >= goal.RestartGeneration
}

// HealthyFor tells whether what a part is about has been healthy for d: the
// services, or the agent, which may be well beside a database that is not.
func (n Node) HealthyFor(part ferryman.Part, d ferryman.Duration, now time.Time) bool {
	if part == ferryman.PartAgents {
		return n.View.Reachable && n.View.CaughtUp
	}
	return n.Down == "" && !n.View.HealthySince.IsZero() && now.Sub(n.View.HealthySince) >= d.Std()
}
