package model

import (
	"cmp"
	"maps"
	"slices"
	"strings"
	"time"
)

// View is what the leader has observed since its election. It is kept only in memory.
type View struct {
	Self NodeID `json:"self"`
	Term uint64 `json:"term"`
	// Since is when this leader had applied all earlier Raft log entries.
	Since time.Time           `json:"since"`
	Nodes map[NodeID]NodeView `json:"nodes"`
	// Raft is the Raft group's configuration.
	Raft map[NodeID]Suffrage `json:"raft"`
	// Source is the state of the desired state's source.
	Source SourceView `json:"source,omitzero"`
	// Hosts is the api-server's latest list of hosts.
	Hosts HostsView `json:"hosts"`
	// DNS is what this leader has published for clients.
	DNS DNSView `json:"dns,omitzero"`
	// Lease is what this leader knows of the primary's lease.
	Lease LeaseView `json:"lease"`
	// Written is the most advanced position at which this leader saw the primary.
	Written Written `json:"written,omitzero"`
	Limits  Limits  `json:"limits"`
}

// MarkStale returns a copy of v in which the services of unreachable nodes are Stale.
func (v View) MarkStale() View {
	shared := true
	for id, n := range v.Nodes {
		if n.Reachable || len(n.Status.Services) == 0 {
			continue
		}
		if shared {
			v.Nodes, shared = maps.Clone(v.Nodes), false
		}
		n.Status.Services = slices.Clone(n.Status.Services)
		for i := range n.Status.Services {
			n.Status.Services[i].Stale = true
		}
		v.Nodes[id] = n
	}
	return v
}

// Suffrage is a node's voting status in the Raft group.
type Suffrage string

// A voter counts toward the quorum; a non-voter only replicates the Raft log.
const (
	Voter    Suffrage = "voter"
	Nonvoter Suffrage = "nonvoter"
)

// NodeView is what the leader has observed of one node.
type NodeView struct {
	Status NodeStatus `json:"status"`
	// Known reports that the node has responded to this leader at least once.
	Known bool `json:"known"`
	// Contact is when it last responded, by the leader's clock.
	Contact time.Time `json:"contact,omitzero"`
	// Starting is when its agent first responded, after a restart, without a complete status.
	Starting time.Time `json:"starting,omitzero"`
	// Reachable reports that the last call returned a complete status.
	Reachable bool `json:"reachable"`
	// CaughtUp reports that the node has twice, in this leader's term, applied the Raft log up to a
	// barrier (see docs/DESIGN.md).
	CaughtUp bool `json:"caughtUp"`
	// AgentSince is when this leader first saw the agent's present process.
	AgentSince time.Time `json:"agentSince,omitzero"`
	// HealthySince is when its services became healthy; zero while they are not.
	HealthySince time.Time `json:"healthySince,omitzero"`
	// DownSince is when this leader first saw them unhealthy; zero while they are healthy.
	DownSince time.Time `json:"downSince,omitzero"`
	// StoppedAt is when this leader last saw a service stop after it had loaded its data, or zero.
	StoppedAt time.Time `json:"stoppedAt,omitzero"`
	// TimedOut is when this leader last saw a running server cease to respond, or zero.
	TimedOut time.Time `json:"timedOut,omitzero"`
	// Returned is when the node last responded after a call had failed, or zero.
	Returned time.Time `json:"returned,omitzero"`
	// Moved is when this leader last saw progress in an Instance.Work, or zero.
	Moved time.Time `json:"moved,omitzero"`
	// StalledSince is when the node's replica stopped receiving data while behind the primary, or
	// zero if it is not stalled.
	StalledSince time.Time `json:"stalledSince,omitzero"`
	// Advanced is when this leader first saw the present positions of the node's services.
	Advanced time.Time `json:"advanced,omitzero"`
	// Error says why the last call failed.
	Error string `json:"error,omitempty"`
}

// Unreachable reports whether the leader has polled the node in vain. A new leader may not have
// polled it yet.
func (v NodeView) Unreachable() bool { return !v.Reachable && (v.Known || v.Error != "") }

// AdvancedWith returns the value of Advanced after the node has reported status at the given time.
func (v NodeView) AdvancedWith(status NodeStatus, at time.Time) time.Time {
	for _, svc := range status.Services {
		if before, ok := v.Status.Service(svc.Slot); !ok || before.Instance.Position != svc.Instance.Position {
			return at
		}
	}
	return v.Advanced
}

// LastSeen returns when the node's agent last reported or started, or zero.
func (v NodeView) LastSeen() time.Time {
	if v.Starting.After(v.Contact) {
		return v.Starting
	}
	return v.Contact
}

// agentRestartTime is ample for an agent to restart during its update.
const agentRestartTime = 30 * time.Second

// UnplannedAbsence reports whether a member is unreachable for no planned reason, and since when. A
// database update is no such reason, because the agent keeps responding during it.
func (v View) UnplannedAbsence(s *State, id NodeID, now time.Time) (since time.Time, absent bool) {
	m, node := s.Members[id], v.Nodes[id]
	if !node.Unreachable() || m.Want == WantLeaving {
		return time.Time{}, false
	}
	if since = node.Contact; !node.Known {
		if since = v.Since; m.Joined.After(since) {
			since = m.Joined
		}
	}
	restarting := s.Rollout.Open() && s.Rollout.Updates[id].Part == PartAgents
	if restarting {
		return since, now.Sub(since) >= agentRestartTime
	}
	t := s.Turns[id]
	return since, m.Want != WantMaintenance && s.Shutdown == nil && (!t.Away() || t.Failure != "")
}

// Written is a position that the primary of an epoch reached while it accepted writes.
type Written struct {
	Epoch    uint64    `json:"epoch"`
	History  string    `json:"history"`
	Position uint64    `json:"position"`
	At       time.Time `json:"at"`
	// Previous is the last lower position that the primary reported with the same replicas and
	// synchronous settings, or zero. A busy primary is always ahead of its replicas' reports, so
	// they are compared with this position.
	Previous uint64 `json:"previous,omitempty"`
}

// SourceView is the leader's view of the source of the desired state.
type SourceView struct {
	// Generation identifies the last desired state fetched, accepted or not. It is zero if there is
	// none or it has no readable generation.
	Generation uint64 `json:"generation,omitempty"`
	// Answered is when the source last responded, even if nothing had changed; zero if it has not.
	Answered time.Time `json:"answered,omitzero"`
	// Error says why it cannot be fetched now.
	Error string `json:"error,omitempty"`
}

// HostsView is the api-server's list of hosts.
type HostsView struct {
	// Known reports that the api-server has responded to this leader.
	Known bool     `json:"known"`
	Names []string `json:"names,omitempty"`
	// Listed is since when this leader has seen each of Names.
	Listed map[string]time.Time `json:"listed,omitempty"`
	// Provisioner is nil if the server does not report on its provisioner, as older and most custom
	// servers do not. Failed is when this leader last saw its Failures rise.
	Provisioner *ProvisionerStatus `json:"provisioner,omitempty"`
	Failed      time.Time          `json:"failed,omitzero"`
	// Stable is when the list last changed.
	Stable time.Time `json:"stable,omitzero"`
	// Minimal reports that the server has only the three conventional endpoints, and chooses which
	// host to stop itself.
	Minimal bool `json:"minimal,omitempty"`
	// None reports that no api-server is configured.
	None bool `json:"none,omitempty"`
	// Unmade is when the api-server responded that it does not provision hosts, or zero.
	Unmade time.Time `json:"unmade,omitzero"`
}

// IsProvisioned reports whether the api-server has created hosts for the cluster.
func (h HostsView) IsProvisioned() bool {
	return h.Provisioner != nil && len(h.Provisioner.Created) > 0
}

// With returns h after the server has responded with a list of hosts at the time now.
func (h HostsView) With(names []string, status *ProvisionerStatus, now time.Time) HostsView {
	names = slices.Sorted(slices.Values(names))
	if !h.Known || !slices.Equal(h.Names, names) {
		listed := make(map[string]time.Time, len(names))
		for _, name := range names {
			listed[name] = cmp.Or(h.Listed[name], now)
		}
		h.Names, h.Listed, h.Stable = names, listed, now
	}
	if status != nil && h.Provisioner != nil && status.Failures > h.Provisioner.Failures {
		h.Failed = now
	}
	h.Known, h.Provisioner = true, status
	return h
}

// Voters returns the number of Raft voters.
func (v View) Voters() (count int) {
	for _, suffrage := range v.Raft {
		if suffrage == Voter {
			count++
		}
	}
	return count
}

// Limits are the leader's own settings that the planner obeys.
type Limits struct {
	MaxVoters        int      `json:"maxVoters"`
	DeadAfter        Duration `json:"deadAfter"`
	ProvisionTimeout Duration `json:"provisionTimeout"`
	// ReassignAfter is how long a host may be unreachable before its services are placed elsewhere.
	ReassignAfter Duration `json:"reassignAfter,omitempty"`
}

// The defaults of Limits.
const (
	DefaultMaxVoters        = 5
	DefaultDeadAfter        = Duration(60 * time.Second)
	DefaultProvisionTimeout = Duration(5 * time.Minute)
	DefaultReassignAfter    = Duration(15 * time.Minute)
)

// Wait explains why the planner is not taking an action.
type Wait struct {
	Rule Rule   `json:"rule"`
	Code string `json:"code"` // short and stable, for metrics and tests
	Node NodeID `json:"node,omitempty"`
	// Reason is a message for the operator. It ends with the text of Remedy.
	Reason string `json:"reason"`
	// Remedy is what an operator can do to end the wait.
	Remedy Remedy `json:"remedy,omitzero"`
}

// Cause returns the reason without the text of the remedy.
func (w Wait) Cause() string { return strings.TrimSuffix(w.Reason, w.Remedy.String()) }

// With returns a copy of w that also offers the given alternatives.
func (w Wait) With(remedies ...Remedy) *Wait {
	remedy := w.Remedy.Or(remedies...)
	w.Reason, w.Remedy = w.Cause()+remedy.String(), remedy
	return &w
}

// Decision is the planner's output. A decision without actions always has a Wait.
type Decision struct {
	Steps       []Step       `json:"steps,omitempty"`
	Transitions []Transition `json:"moves,omitempty"`
	Cancel      []Outcome    `json:"cancel,omitempty"`
	Waits       []Wait       `json:"waits,omitempty"`
}

// NotObserved is the Instance.Reason of a service before its agent has first observed it.
const NotObserved = "not observed yet"

// AwaitsObservation reports whether the agent has just started and knows nothing yet about s.
func (s ServiceStatus) AwaitsObservation() bool { return s.Instance.Reason == NotObserved }

// Observed returns the status of a placed service, and whether that status is current.
func (v View) Observed(p Placement) (ServiceStatus, bool) {
	node := v.Nodes[p.Node]
	svc, reported := node.Status.Service(p.Slot)
	return svc, reported && node.Reachable && !svc.AwaitsObservation()
}

// Connected reports whether the database has contact with a placed service, according to the other
// services. known is false if none of them can tell.
func (v View) Connected(t *Topology, id int) (connected, known bool) {
	for _, p := range t.Services {
		svc, ok := v.Observed(p)
		if m := svc.Instance.Membership; ok && svc.Instance.Running && m != nil && len(m.Connected) > 0 {
			connected, known = connected || slices.Contains(m.Connected, id), true
		}
	}
	return connected, known
}

// stalledAfter is long enough that outdated node statuses are not mistaken for a stall.
const stalledAfter = 5 * time.Second

// Stalled reports whether the node's replica receives nothing although the primary is ahead. Both
// ends of such a connection can list it as streaming until it times out.
func (v NodeView) Stalled() bool {
	return !v.StalledSince.IsZero() && v.Contact.Sub(v.StalledSince) >= stalledAfter
}
