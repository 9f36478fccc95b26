package model

import (
	"cmp"
	"encoding/json"
	"sort"
	"strings"
	"time"
)

// OldestFormat is the oldest state format in which a cluster is managed, that of 0.7.0. The names
// of the formats up to it are only for state.Apply, which replays the Raft logs of all releases.
const OldestFormat = 7

// Outdated reports whether a release before 0.7.0 has left s, and its format has yet to be raised.
func (s State) Outdated() bool { return 0 < s.Format && s.Format < OldestFormat }

// FormatOperations is the first state format with the current rules for admitting operations and
// choosing a primary. Below it, the state machine accepts exactly what older agents accept.
const FormatOperations = 4

// FormatReverts is the first state format in which a desired state may take back any change that
// has not been deployed.
const FormatReverts = 5

// FormatConsents is the first state format that records what an operator has consented to, and what
// a planned action has to leave intact.
const FormatConsents = 6

// State is the cluster state that the agents replicate with Raft. It is immutable: state.Apply
// returns a new value, so readers need no lock.
type State struct {
	// Format is the version of commands and records that all agents understand.
	Format  uint32 `json:"format"`
	Cluster string `json:"cluster"`
	// Accepted is the desired state in effect.
	Accepted *Accepted `json:"accepted,omitempty"`
	// Refused is the most recently rejected desired state.
	Refused *Refusal `json:"refused,omitempty"`
	// Complete is the goal of the last complete rollout of each part.
	Complete map[Part]Goal `json:"complete,omitempty"`
	// Previous is the goal before that, to which `ferryman rollout undo` returns.
	Previous map[Part]Goal `json:"previous,omitempty"`

	Members map[NodeID]Member `json:"members"`
	// Recovered is the latest `ferryman recover`.
	Recovered *Recovery `json:"recovered,omitempty"`
	// Departed are the most recently removed nodes. Their IDs cannot rejoin.
	Departed []NodeID `json:"departed,omitempty"`
	// RetiredHosts are the hosts of dead, leaving and former members, oldest first. It requires
	// FormatRetiredHosts.
	RetiredHosts []RetiredHost `json:"retiredHosts,omitempty"`

	// Initialised reports that the database was created or adopted. That happens once, on the
	// bootstrap node Founder.
	Initialised bool   `json:"initialised"`
	Founder     NodeID `json:"founder,omitempty"`
	// Blank reports that a cluster with roles was created with a backups block, and has neither
	// restored a backup nor claimed a repository since. Only then does backups.bootstrap apply.
	Blank bool `json:"blank,omitempty"`
	// PartlyRestored reports that a restore into running servers has failed and may have left
	// incomplete data. It lasts until a restore succeeds, or `ferryman restore --cancel`.
	PartlyRestored bool `json:"partlyRestored,omitempty"`

	Primary    Primary     `json:"primary,omitzero"`
	Switchover *Switchover `json:"switchover,omitempty"`
	Failover   *Failover   `json:"failover,omitempty"`
	// Suspension is set while stopped agents leave the primary on its own. It requires
	// FormatSuspension.
	Suspension *Suspension `json:"suspension,omitempty"`
	// Failovers are the times of recent automatic failovers, oldest first. `ferryman failover`
	// clears them.
	Failovers []time.Time `json:"failovers,omitempty"`
	// ManagesSync reports that the engine has synchronous replication, and that Ferryman configures
	// it. It requires FormatSafeDefaults.
	ManagesSync bool `json:"managesSync,omitempty"`
	// DurabilityUnset reports that database.durability was removed, so that a node may still have
	// the setting of that time. It requires FormatSafeDefaults.
	DurabilityUnset bool `json:"durabilityUnset,omitempty"`
	// Asynchronous are the members that do not count toward Primary.SyncReplicas. Every
	// acknowledged write is on at least Primary.SyncReplicas other replicas. It requires
	// FormatControls.
	Asynchronous []NodeID `json:"asynchronous,omitempty"`
	// Written is a recent position of a primary with synchronous replicas. Unlike View.Written it
	// survives a change of the leader. It requires FormatOperations.
	Written Written `json:"written,omitzero"`
	// Head is a recent position of a primary without synchronous replicas, from which a later
	// leader measures maxLagBytes. It requires FormatCauses.
	Head Written `json:"head,omitzero"`
	// Histories are the most recent histories before Primary.Before, oldest first.
	Histories []string `json:"histories,omitempty"`
	// Promotions are the most recent closed ones, oldest first. They require FormatSafeDefaults.
	Promotions []Promotion `json:"promotions,omitempty"`

	// Slots is nil until a primary has had a logical replication slot. It requires FormatSlots.
	Slots *SlotRecord `json:"slots,omitempty"`

	// Topology is nil until the services of an engine with roles have been placed. It requires
	// FormatControls.
	Topology *Topology `json:"topology,omitempty"`

	// Standby is set while the cluster is a standby of another one. It requires FormatControls.
	Standby *StandbyState `json:"standby,omitempty"`
	// ReplacedBy is the ID of a standby cluster that was promoted while this one had a primary. It
	// demotes this cluster until the standby block changes, and requires FormatOperations.
	ReplacedBy string `json:"replacedBy,omitempty"`

	Rollout *Rollout `json:"rollout,omitempty"`
	// Past are the most recent finished rollouts, oldest first.
	Past []Rollout `json:"history,omitempty"`
	// Steps is the step history: all open steps and the newest closed ones, ordered by ID.
	Steps    []Step `json:"ledger,omitempty"`
	LastStep uint64 `json:"lastStep"`

	// Quarantined are the digests of releases that failed.
	Quarantined map[string]Quarantine `json:"quarantined,omitempty"`
	HostRequest *HostRequest          `json:"hostRequest,omitempty"`
	// Paused is set by `ferryman rollout pause`, and holds only rollouts. For `ferryman pause`, see
	// Unmanaged.
	Paused *Hold `json:"paused,omitempty"`
	// Frozen is set by `ferryman freeze`.
	Frozen *Hold `json:"frozen,omitempty"`
	// Unmanaged is set by `ferryman pause` and cleared by `ferryman resume`: agents and guards
	// leave the databases alone.
	Unmanaged *Hold `json:"unmanaged,omitempty"`
	// Superseded are the nodes to re-clone after `ferryman resume --authoritative`.
	Superseded []NodeID `json:"superseded,omitempty"`
	// SupersededByRestore reports that a restore has filled Superseded. It requires FormatInPlace.
	SupersededByRestore bool `json:"supersededByRestore,omitempty"`
	// Restarts counts the rolling restarts requested with `ferryman restart`. It is added to the
	// desired state's restart generation.
	Restarts uint64 `json:"restarts,omitempty"`
	// NodeRequests are the unfinished restarts and reinits of single nodes.
	NodeRequests map[NodeID]NodeRequest `json:"nodeRequests,omitempty"`
	// Turns are the turns that hosts hold or wait for. They and the next three fields require
	// FormatHosts.
	Turns map[NodeID]Turn `json:"turns,omitempty"`
	// Pass is the current or latest pass over the hosts.
	Pass      *HostPass  `json:"pass,omitempty"`
	HostsHalt *HostsHalt `json:"hostsHalt,omitempty"`
	Shutdown  *Shutdown  `json:"shutdown,omitempty"`
	// RoleDefaults are the parameters, keyed as by RoleParameter, that were chosen to fit the hosts
	// of a new database. The desired state overrides them. It requires FormatRonDB.
	RoleDefaults map[string]string `json:"roleDefaults,omitempty"`
	// DatabaseCA is nil until database.tls.managed is in effect. It requires FormatDatabaseCA.
	DatabaseCA *DatabaseCA `json:"databaseCA,omitempty"`
	// PoolerPause is set around a planned interruption of the primary.
	PoolerPause *PoolerPause `json:"poolerPause,omitempty"`
	// StrictPoolers reports that the poolers were turned on with FormatTenantPooler. Otherwise
	// clients may rely on them, and they start even if they are not safe.
	StrictPoolers bool `json:"strictPoolers,omitempty"`
	// Scheduled is set by `ferryman switchover --at`.
	Scheduled *ScheduledSwitchover `json:"scheduled,omitempty"`
	// Backups is nil without a backups block. Restore is the current or latest restore.
	Backups *BackupState `json:"backups,omitempty"`
	Restore *Restore     `json:"restore,omitempty"`
	// SecondBackups is nil without backups.second. It requires FormatOperations.
	SecondBackups *BackupState `json:"secondBackups,omitempty"`
	// Major is the current or latest major upgrade. It requires FormatOperations.
	Major *MajorUpgrade `json:"major,omitempty"`
	// Outage is the beginning of the current period in which writes are unavailable or unknown.
	Outage *Writes `json:"outage,omitempty"`
	// Outages are the most recent finished ones, oldest first. They require FormatOutages.
	Outages []Outage `json:"outages,omitempty"`
	// Tokens are the unused join tokens, by ID.
	Tokens map[string]Token `json:"tokens,omitempty"`
	// Admitted are the keys with which nodes may join, and Outcasts the revoked nodes.
	Admitted []Admission `json:"admitted,omitempty"`
	Outcasts []Outcast   `json:"outcasts,omitempty"`
	// Renewal is the key rotation in progress, if any.
	Renewal *Renewal `json:"renewal,omitempty"`
	// Closed are the fingerprints of the CAs whose signatures no longer admit a node.
	Closed []string `json:"closed,omitempty"`
	// Remote requires FormatRemote.
	Remote Remote `json:"remote,omitzero"`
	// Rotations requires FormatSafeDefaults.
	Rotations map[Secret]Rotation `json:"rotations,omitempty"`

	Events    []Event `json:"events,omitempty"`
	LastEvent uint64  `json:"lastEvent"`
}

// Member returns the member with the given name or ID. If a new node has taken the name of a lost
// one, the name refers to the new node.
func (s State) Member(nameOrID string) (Member, bool) {
	if m, ok := s.Members[NodeID(nameOrID)]; ok {
		return m, true
	}
	var found Member
	for _, m := range s.Members {
		if m.Name == nameOrID && (found.ID == "" || found.Lost && !m.Lost || found.Lost == m.Lost && m.ID < found.ID) {
			found = m
		}
	}
	return found, found.ID != ""
}

// DatabaseEngine returns the engine that the desired state names, or else that of the members.
func (s State) DatabaseEngine() (name string) {
	if s.Accepted != nil && s.Accepted.Document.Database.Engine != "" {
		return s.Accepted.Document.Database.Engine
	}
	for _, m := range s.Members {
		for _, svc := range m.Services {
			name = max(name, svc.Engine) // the same on every agent, whatever the map's order
		}
	}
	return name
}

// MissingNodes returns how many database nodes have yet to join.
func (s State) MissingNodes() int {
	if s.Accepted == nil {
		return 0
	}
	missing := s.Accepted.Document.Nodes
	for _, m := range s.Members {
		if !m.Witness && m.Want != WantLeaving {
			missing--
		}
	}
	return max(missing, 0)
}

// Step returns the step with that id.
func (s State) Step(id uint64) (Step, bool) {
	i, ok := sort.Find(len(s.Steps), func(i int) int { return cmp.Compare(id, s.Steps[i].ID) })
	if !ok {
		return Step{}, false
	}
	return s.Steps[i], true
}

// Desired returns the goal of a part according to the desired state and restart requests.
func (s State) Desired(p Part) Goal {
	if s.Accepted == nil {
		return Goal{}
	}
	d := s.Accepted.Document
	k := Goal{Generation: d.Generation}
	switch p {
	case PartAgents:
		k.Target = d.Agent.Target()
		k.Release = d.Releases[ReleaseKey(AgentEngine, k.Target.Version)]
	case PartDatabase:
		k.Target = d.Database.Target()
		k.Target.RestartGeneration += s.Restarts
		k.Target = s.withRoleDefaults(s.withArchiving(k.Target))
		k.Release = d.Releases[ReleaseKey(d.Database.Engine, k.Target.Version)]
		k.Releases, k.Template, k.Packages = d.roleReleases(), d.Provisioning.Template, d.ExtraPackages()
	}
	return k
}

// Stale reports whether the latest rollout, finished or not, differs from the desired state.
func (s State) Stale() bool {
	if s.Accepted == nil {
		return false
	}
	if s.Rollout == nil {
		return true
	}
	for _, p := range Parts {
		if !s.Rollout.Parts[p].To.Target.Equal(s.Desired(p).Target) {
			return true
		}
	}
	return s.Rollout.Generation != s.Accepted.Document.Generation
}

// FailoverMode returns FailoverManual or FailoverAutomatic. The minimal desired state, such as
// {"NumberReplicas": 3}, cannot set a mode and implies automatic failover if it has more than one
// node. FailoverWhenPossible does if its nodes and the witnesses can have three votes.
func (s State) FailoverMode() FailoverMode {
	a := s.Accepted
	switch {
	case a == nil:
		return FailoverManual
	case a.Implicit && a.Document.Nodes > 1 && a.Document.Database.isMinimal():
		return FailoverAutomatic
	case a.Document.Database.Failover.Mode != FailoverWhenPossible:
		return a.Document.WithDefaults().Database.Failover.Mode
	}
	votes := a.Document.Nodes
	for _, m := range s.Members {
		if m.Witness {
			votes++
		}
	}
	if votes < 3 {
		return FailoverManual
	}
	return FailoverAutomatic
}

// Policy returns the rollout policy in effect, with defaults.
func (s State) Policy() Policy {
	if s.Accepted == nil {
		return Document{}.WithDefaults().Rollout
	}
	return s.Accepted.Document.WithDefaults().Rollout
}

// RolloutHold returns why the rollout is paused, if it is.
func (s State) RolloutHold() (string, bool) {
	switch {
	case s.Paused != nil:
		return "paused by " + s.Paused.By, true
	case s.Accepted != nil && s.Accepted.Document.Paused:
		return "paused by the desired state", true
	}
	return "", false
}

// ClusterName returns the user-chosen name with which a cluster ID begins.
func ClusterName(id string) string {
	name, _, _ := strings.CutLast(id, "-")
	return cmp.Or(name, id)
}

// Accepted is a desired state that is in effect.
type Accepted struct {
	Document Document  `json:"document"`
	Digest   string    `json:"digest"`
	At       time.Time `json:"at"`
	// Envelope is the signed form of the document, which every node verifies for itself. It is
	// empty if documents are not signed.
	Envelope json.RawMessage `json:"envelope,omitempty"`
	// Implicit reports that the document had no generation. Document.Generation then counts changes
	// of its content.
	Implicit bool `json:"implicit,omitempty"`
	// Changed is the result of Document.ChangedKeys. It is nil for a cluster's first desired state,
	// and before FormatSafeDefaults.
	Changed []string `json:"changed,omitempty"`
	// DefaultTLS reports that the database was created with database.tls.managed although its
	// desired state was silent. It passes to each next desired state until one declines TLS, and
	// requires FormatDefaultTLS. See State.TLSPolicy.
	DefaultTLS bool `json:"defaultTLS,omitempty"`
}

// Refusal records a rejected desired state.
type Refusal struct {
	Digest string    `json:"digest"`
	Reason string    `json:"reason"`
	At     time.Time `json:"at"`
}

// Goal is the target of a rollout part, with the generation that set it and its release.
type Goal struct {
	Generation uint64  `json:"generation"`
	Target     Target  `json:"target"`
	Release    Release `json:"release,omitzero"`
	// Releases maps each role that does not install Release to its own release; see For.
	Releases map[string]Release `json:"releases,omitempty"`
	// Template is that of the hosts, for PartDatabase. It requires FormatProvisioning.
	Template string `json:"template,omitempty"`
	// Packages are the hosts' extra packages, for PartDatabase. They require FormatPackages.
	Packages []string `json:"packages,omitempty"`
}

// Member is a node of the cluster.
type Member struct {
	ID      NodeID `json:"id"`
	Name    string `json:"name"`
	Address string `json:"address"`
	Zone    string `json:"zone,omitempty"`
	// Witness reports that the node runs no services and only votes.
	Witness     bool         `json:"witness,omitempty"`
	Services    []Service    `json:"services,omitempty"`
	Want        Want         `json:"want"`
	Maintenance *Maintenance `json:"maintenance,omitempty"`
	// Lost reports that a leaving node is permanently unreachable.
	Lost bool `json:"lost,omitempty"`
	// KeptForCommits reports that a leaving node must stay while commits need it, because nobody
	// has accepted CostBlockedCommits. It requires FormatSafeDefaults.
	KeptForCommits bool `json:"keptForCommits,omitempty"`
	// Why is the reason why the node is leaving.
	Why    string    `json:"why,omitempty"`
	Joined time.Time `json:"joined"`
	// LeaveOnTerminate reports that the node leaves the cluster when its agent is stopped.
	LeaveOnTerminate bool `json:"leaveOnTerminate,omitempty"`
	// Keys are the fingerprints of the node's public keys, newest first. A node without any is
	// identified by the CA's signature.
	Keys []string `json:"keys,omitempty"`
	// Next is the node's next key during a key rotation.
	Next string `json:"next,omitempty"`
	// Signs is the fingerprint of the CA whose key was stored on this node.
	Signs string `json:"signs,omitempty"`
	// Foreign reports that an external CA issues and renews the node's certificate. Its signature
	// also identifies the node.
	Foreign bool `json:"foreign,omitempty"`
	// Crashed is the last Instance.Crashed that an event has reported. It requires FormatHosts.
	Crashed time.Time `json:"crashed,omitzero"`
	// Unreplicated is what the services of an engine with roles last reported as
	// Instance.Unreplicated. It requires FormatSafeDefaults.
	Unreplicated string `json:"unreplicated,omitempty"`
	// Verifies has the services that a temporary host declares. It requires FormatInPlace.
	Verifies []Service `json:"verifies,omitempty"`
}

// Want is a member's intended membership state.
type Want string

// A member is active, in maintenance, or leaving.
const (
	WantActive      Want = "active"
	WantMaintenance Want = "maintenance"
	WantLeaving     Want = "leaving"
)

// Maintenance is a planned absence of a node. It ends when its step finishes, the node returns, or
// it expires.
type Maintenance struct {
	Owner  string    `json:"owner"`
	Reason string    `json:"reason"`
	Until  time.Time `json:"until"`
	// BootID is the agent's boot ID at the start; a different one means that the agent has
	// returned.
	BootID string `json:"bootID,omitempty"`
	// Began is when it was announced.
	Began time.Time `json:"began,omitzero"`
	// Acknowledged reports that the stopping agent may exit. It requires FormatSuspension.
	Acknowledged bool `json:"acknowledged,omitempty"`
}

// Primary is the instance that accepts writes, for engines with a single writer.
type Primary struct {
	Node NodeID `json:"node"`
	Slot string `json:"slot"`
	// Epoch counts primaries; zero means that there has been none.
	Epoch uint64    `json:"epoch"`
	Since time.Time `json:"since"`
	// History is the timeline or replication ID that the primary's promotion started, or empty
	// until the promotion has reported it. Before is the previous one.
	History string `json:"history,omitempty"`
	Before  string `json:"before,omitempty"`
	// PassedOver is the previous primary, if the failover to this one did not consider it although
	// it may be ahead. It requires FormatCauses.
	PassedOver NodeID `json:"passedOver,omitempty"`
	// Lease is nil in manual mode: the primary then accepts writes without one.
	Lease *Lease `json:"lease,omitempty"`
	// Granted is how long a grant may still be valid after this epoch's lease was removed. It
	// becomes the initial Lease.Longest of the next lease.
	Granted Duration `json:"granted,omitempty"`
	// SyncReplicas is how many replicas are guaranteed to have every acknowledged write. The leader
	// commits an increase after it has taken effect, and a decrease before.
	SyncReplicas int `json:"syncReplicas,omitempty"`
}

// Switchover is a planned change of the primary. It can be aborted until it is Committed.
type Switchover struct {
	From NodeID `json:"from"`
	To   NodeID `json:"to"`
	Slot string `json:"slot"`
	// By is the requester: an operator, a rollout or a leaving node.
	By    string    `json:"by"`
	Began time.Time `json:"began"`
	// FirstStep is the lowest step ID that can belong to the switchover.
	FirstStep uint64 `json:"firstStep"`
	Committed bool   `json:"committed,omitempty"`
	// Back is why the switchover is being aborted, if it is.
	Back string `json:"back,omitempty"`
	// Consent is that of the operator's request. It requires FormatConsents.
	Consent Consent `json:"consent,omitempty"`
}

// Quarantine marks a failed release, which is not used until an operator lifts it.
type Quarantine struct {
	Key        string    `json:"key"`
	Reason     string    `json:"reason"`
	Generation uint64    `json:"generation"`
	At         time.Time `json:"at"`
}

// HostRequest is the leader's latest request to the api-server for a total number of hosts.
type HostRequest struct {
	Step   uint64    `json:"step"`
	Total  int       `json:"total"`
	Remove []string  `json:"remove,omitempty"`
	Lost   []string  `json:"lost,omitempty"`
	At     time.Time `json:"at"`
	// Answered reports that the api-server accepted the request.
	Answered bool `json:"answered,omitempty"`
}

// Hold records a pause or freeze.
type Hold struct {
	By     string    `json:"by"`
	Reason string    `json:"reason,omitempty"`
	At     time.Time `json:"at"`
	// Until is when it expires; zero means that an operator must end it.
	Until time.Time `json:"until,omitzero"`
	// HandBack marks the freeze of `ferryman hand-back`. It requires FormatConsents.
	HandBack bool `json:"handBack,omitempty"`
}

// Token admits one new node. Only a hash of its secret is kept.
type Token struct {
	Hash    string    `json:"hash"`
	Expires time.Time `json:"expires"`
	// Node is the only name that it admits; empty for any.
	Node string `json:"node,omitempty"`
}
