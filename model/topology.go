package model

import (
	"cmp"
	"slices"
)

// Operations of engines with a topology. The planner runs each on one healthy service whose traits
// list it. They require FormatControls.
const (
	OpAddGroup     Op = "add-group"    // make the running services of Args.Group a group
	OpRedistribute Op = "redistribute" // spread existing data over all groups, resuming earlier work
)

// TransitionTopology replaces State.Topology with Transition.Topology, for Reason.
const TransitionTopology TransitionKind = "topology"

// These require FormatSafeDefaults.
const (
	TransitionUnreplicated       TransitionKind = "unreplicated"         // Reason is Node's Member.Unreplicated
	TransitionReplicateByDefault TransitionKind = "replicate-by-default" // sets Topology.ReplicatesByDefault
)

// Topology says which services form the database, for engines that have Traits.Roles. A service
// that a host declares but that is not placed here is a spare, and is not started.
type Topology struct {
	// Generation increases with every change.
	Generation uint64 `json:"generation"`
	// Roles are the engine's roles, in the order in which they start.
	Roles []RoleTraits `json:"roles"`
	// Replicas is the number of copies in each group.
	Replicas int `json:"replicas,omitempty"`
	// Created reports that the database has been up. Until then its services may start without
	// data; afterwards, only while another member of their group has the data.
	Created bool `json:"created,omitempty"`
	// Adopted reports that the database existed before the cluster did.
	Adopted bool `json:"adopted,omitempty"`
	// ReplicatesByDefault reports that a new table is replicated unless its creator says otherwise.
	// It is never cleared, and requires FormatSafeDefaults.
	ReplicatesByDefault bool `json:"replicatesByDefault,omitempty"`
	// TLS reports that the services authenticate each other with certificates from the database
	// CA. It is fixed when the database is created, and requires FormatSafeDefaults.
	TLS bool `json:"tls,omitempty"`
	// SecuresClients reports that the services for clients refuse plaintext, unless their
	// parameters say otherwise. It is fixed likewise, and requires FormatDefaultTLS.
	SecuresClients bool `json:"securesClients,omitempty"`
	// Zones numbers the zones of a database that was created in several, from 1. A zone keeps its
	// number. It requires FormatRonDB.
	Zones []string `json:"zones,omitempty"`
	// MaxGroups is the number of groups that a Resizable role declared when the database was
	// created, and cannot exceed. Zero allows no further group. It requires FormatRonDB.
	MaxGroups int `json:"maxGroups,omitempty"`
	// Reserved are the IDs of an adopted database's clients. No new service gets one of them.
	Reserved []int `json:"reserved,omitempty"`
	// Services are ordered by ID.
	Services []Placement `json:"services"`
}

// Placement assigns a node ID of the database to a service on a host.
type Placement struct {
	// ID never changes. The replacement of a lost host inherits it.
	ID   int    `json:"id"`
	Role string `json:"role"`
	// Group is a decimal number for a grouped role, as in Instance.Group, and otherwise empty.
	Group string `json:"group,omitempty"`
	// Node and Slot identify the service. Host, Zone and Address describe it, also after its node
	// has left the cluster.
	Node    NodeID `json:"node"`
	Slot    string `json:"slot"`
	Host    string `json:"host"`
	Zone    string `json:"zone,omitempty"`
	Address string `json:"address"`
	// Since is the generation in which this service got the ID.
	Since uint64         `json:"since"`
	Stage PlacementStage `json:"stage,omitempty"`
}

// PlacementStage is the progress of a service that is being added or removed.
type PlacementStage string

// A service that joins a running database is announced and then active. The members of a new group
// pass through all stages before StageActive.
const (
	StageActive         PlacementStage = ""
	StageAnnounced      PlacementStage = "announced"      // not started until the others know of it
	StageJoining        PlacementStage = "joining"        // started, but its group does not exist yet
	StageRedistributing PlacementStage = "redistributing" // its group is receiving its share of the data
	StageLeaving        PlacementStage = "leaving"        // to be stopped and removed
)

// Runs reports whether the service should be running.
func (p Placement) Runs() bool { return p.Stage != StageAnnounced && p.Stage != StageLeaving }

// HasTLS returns t.TLS, or false for a nil Topology.
func (t *Topology) HasTLS() bool { return t != nil && t.TLS }

// Find returns the placement of a service. A nil Topology has none.
func (t *Topology) Find(node NodeID, slot string) (Placement, bool) {
	return t.first(func(p Placement) bool { return p.Node == node && p.Slot == slot })
}

// ByID returns the placement with the given node ID.
func (t *Topology) ByID(id int) (Placement, bool) {
	return t.first(func(p Placement) bool { return p.ID == id })
}

func (t *Topology) first(match func(Placement) bool) (Placement, bool) {
	if t != nil {
		if i := slices.IndexFunc(t.Services, match); i >= 0 {
			return t.Services[i], true
		}
	}
	return Placement{}, false
}

// OfRole returns the placements of a role, in all stages.
func (t *Topology) OfRole(role string) (all []Placement) {
	if t == nil {
		return nil
	}
	for _, p := range t.Services {
		if p.Role == role {
			all = append(all, p)
		}
	}
	return all
}

// GroupExists reports whether the database knows a group. It does not while the group's members
// wait for OpAddGroup.
func (t *Topology) GroupExists(group string) bool {
	_, ok := t.first(func(p Placement) bool {
		return p.Group == group && p.Stage != StageAnnounced && p.Stage != StageJoining
	})
	return ok
}

// Groups returns the members of each group that exists, ordered by the ID of the first member.
func (t *Topology) Groups() (groups [][]Placement) {
	if t == nil {
		return nil
	}
	for _, p := range t.Services {
		if p.Group == "" || !t.GroupExists(p.Group) {
			continue
		}
		if i := slices.IndexFunc(groups, func(g []Placement) bool { return g[0].Group == p.Group }); i >= 0 {
			groups[i] = append(groups[i], p)
		} else {
			groups = append(groups, []Placement{p})
		}
	}
	return groups
}

// CriticalHost returns a host whose loss would stop the database although every group keeps a copy,
// or "". That is so if the host has all arbitrators and no group is left complete: the survivors
// then cannot tell a failure from a partition.
func (t *Topology) CriticalHost() string {
	groups := t.Groups()
	if len(groups) == 0 || t.Replicas != 2 { // more than half of the data nodes need no arbitrator
		return ""
	}
	var host Placement
	for _, p := range t.Services {
		if role, _ := FindRole(t.Roles, p.Role); role.Arbitrates && p.Stage != StageLeaving {
			if host = cmp.Or(host, p); host.Node != p.Node {
				return ""
			}
		}
	}
	for _, group := range groups {
		if !slices.ContainsFunc(group, func(p Placement) bool { return p.Node == host.Node }) {
			return ""
		}
	}
	return host.Host
}

// Membership is what an engine observes of its service's part in the Topology.
type Membership struct {
	// ID is the node ID that the process has, or zero if it is unknown. Adoption relies on it.
	ID int `json:"id,omitempty"`
	// Generation identifies the topology with which the engine compared the process, or zero if it
	// could not compare them.
	Generation uint64 `json:"generation,omitempty"`
	// Needs is the action that would make the process run that topology and its last configured
	// parameters, and Why names the difference. Both are empty if the process is up to date.
	Needs ConfigAction `json:"needs,omitempty"`
	Why   string       `json:"why,omitempty"`
	// Connected are the IDs of all nodes that the database has contact with, if the service knows
	// them. They distinguish a lost agent from a lost host.
	Connected []int `json:"connected,omitempty"`
	// Configured are the IDs of the nodes that the database cannot do without. Adoption waits until
	// an agent reports each of them.
	Configured []int `json:"configured,omitempty"`
	// Reserved are the IDs that an existing database has set apart for its clients.
	Reserved []int `json:"reserved,omitempty"`
}

// ConfigAction is what brings a running service up to date with the cluster's configuration.
type ConfigAction string

// A service needs OpConfigure, or a stop and a start.
const (
	NeedsConfigure ConfigAction = "configure"
	NeedsRestart   ConfigAction = "restart"
)

// Current reports whether the process is known to run the given generation of the topology.
func (m *Membership) Current(generation uint64) bool {
	return m != nil && m.Generation >= generation && m.Needs == ""
}

// NodeDetail is information for operators about a service in a Topology.
type NodeDetail struct {
	// State is the database's own word for the service's state, such as STARTED.
	State string `json:"state,omitempty"`
	// StartPhase is set while the service is starting.
	StartPhase *int `json:"startPhase,omitempty"`
	// Arbitrator is the node ID of the arbitrator that the service sees: nil if that is unknown,
	// and zero if there is none.
	Arbitrator *int `json:"arbitrator,omitempty"`
	// Table is the name of any one of the users' tables, or "" if the service knows of none.
	Table string `json:"table,omitempty"`
	// MemoryUsed and MemoryTotal describe the memory that holds the data.
	MemoryUsed  Bytes `json:"memoryUsed,omitempty"`
	MemoryTotal Bytes `json:"memoryTotal,omitempty"`
}

// MemoryIsShort reports whether over 85% of the memory for the data is in use. d may be nil.
func (d *NodeDetail) MemoryIsShort() bool {
	return d != nil && d.MemoryTotal > 0 && d.MemoryUsed > d.MemoryTotal/100*85
}
