package ferryman

import (
	"cmp"
	"encoding/json"
	"reflect"
	"sort"
	"strings"
	"time"
)

// State is what the agents replicate: small, plain records. It is a value that
// only state.Apply makes anew; whoever holds one may read it without a lock.
type State struct {
	// Format is the version of commands and records that all agents understand.
	Format  uint32 `json:"format"`
	Cluster string `json:"cluster"`
	// Accepted is the newest document that passed every check.
	Accepted *Accepted `json:"accepted,omitempty"`
	// Refused is the newest document that did not, and why.
	Refused *Refusal `json:"refused,omitempty"`
	// Complete is what the last complete rollout of each part ended with.
	Complete map[Part]Goal `json:"complete,omitempty"`
	// Previous is what was complete before that; `ferryman rollout undo` goes there.
	Previous map[Part]Goal `json:"previous,omitempty"`

	Members map[NodeID]Member `json:"members"`
	// Recovered is the newest time that the cluster went on with one node alone.
	Recovered *Recovery `json:"recovered,omitempty"`
	// Departed are the newest nodes that were members and left; a node does not
	// come back under the same id.
	Departed []NodeID `json:"departed,omitempty"`

	// Initialised tells that the database was made, or adopted; it happens once,
	// on Founder.
	Initialised bool        `json:"initialised"`
	Founder     NodeID      `json:"founder,omitempty"`
	Primary     Primary     `json:"primary,omitzero"`
	Switchover  *Switchover `json:"switchover,omitempty"`
	Failover    *Failover   `json:"failover,omitempty"`
	// Failovers are the times of the newest automatic failovers, oldest first; a
	// person's failover request forgets them.
	Failovers []time.Time `json:"failovers,omitempty"`
	// Asynchronous are the members that do not count toward Primary.SyncReplicas: every
	// acknowledged write is on that many of the others. It requires FormatControls.
	Asynchronous []NodeID `json:"asynchronous,omitempty"`
	// Histories are the newest that were begun before Primary.Before, oldest first.
	Histories []string `json:"histories,omitempty"`

	Rollout *Rollout `json:"rollout,omitempty"`
	// Past are the newest rollouts that ended, newest last.
	Past []Rollout `json:"history,omitempty"`
	// History is a read-only copy of Past.
	//
	// Deprecated: Use Past.
	History []Rollout `json:"-"`
	// Ledger holds every open step and the newest closed ones, in order of id.
	Ledger   []Step `json:"ledger,omitempty"`
	LastStep uint64 `json:"lastStep"`

	// Quarantined are the digests of releases that failed.
	Quarantined map[string]Quarantine `json:"quarantined,omitempty"`
	HostRequest *HostRequest          `json:"hostRequest,omitempty"`
	// Paused and Frozen are local requests beside the document.
	Paused *Hold `json:"paused,omitempty"`
	Frozen *Hold `json:"frozen,omitempty"`
	// Unmanaged is set by `ferryman pause`: agents and guards leave the databases alone.
	Unmanaged *Hold `json:"unmanaged,omitempty"`
	// Superseded are the nodes to re-clone after `ferryman resume --authoritative`.
	Superseded []NodeID `json:"superseded,omitempty"`
	// Restarts counts rolling restarts that were asked for locally, beside the
	// document's generation.
	Restarts uint64 `json:"restarts,omitempty"`
	// NodeRequests are the unfinished restarts and reinits of single nodes.
	NodeRequests map[NodeID]NodeRequest `json:"nodeRequests,omitempty"`
	// Scheduled is set by `ferryman switchover --at`.
	Scheduled *ScheduledSwitchover `json:"scheduled,omitempty"`
	// Outage is the beginning of the current period in which writes are unavailable or unknown.
	Outage *Writes `json:"outage,omitempty"`
	// Tokens are join tokens that were not used yet, by id.
	Tokens map[string]Token `json:"tokens,omitempty"`
	// Admitted are the newest keys whose holders may become members, and Outcasts
	// the nodes that were thrown out: nobody listens to their keys again.
	Admitted []Admission `json:"admitted,omitempty"`
	Outcasts []Outcast   `json:"outcasts,omitempty"`
	// Renewal is that of all members' keys, while it goes on.
	Renewal *Renewal `json:"renewal,omitempty"`
	// Closed are the authorities, by fingerprint, whose signature admits nobody any more.
	Closed []string `json:"closed,omitempty"`

	Events    []Event `json:"events,omitempty"`
	LastEvent uint64  `json:"lastEvent"`
}

// Member returns the member with that name or id. Where a node took over the
// name of one that is lost, the name is the newcomer's.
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

// Step returns the step with that id.
func (s State) Step(id uint64) (Step, bool) {
	i, ok := sort.Find(len(s.Ledger), func(i int) int { return cmp.Compare(id, s.Ledger[i].ID) })
	if !ok {
		return Step{}, false
	}
	return s.Ledger[i], true
}

// Desired is what the accepted document and local requests want of a part.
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
		k.Release = d.Releases[ReleaseKey(d.Database.Engine, k.Target.Version)]
	}
	return k
}

// SwitchoverProof returns the outcomes that prove that a switchover may reach
// its commit point: the old primary's fence with its final position, and the
// successor's verification of that position. Either is nil while it is missing.
func (s State) SwitchoverProof() (fenced, verified *Outcome) {
	sw := s.Switchover
	if sw == nil {
		return nil, nil
	}
	for _, st := range s.Ledger {
		if st.ID < sw.FirstStep || st.Rule != RulePrimary || !st.Outcome.Done() {
			continue
		}
		switch {
		case st.Op == OpFence && st.Node == sw.From:
			fenced, verified = st.Outcome, nil
		case st.Op == OpVerify && st.Node == sw.To && fenced != nil && s.covers(st.Args, fenced.Result):
			verified = st.Outcome
		}
	}
	return fenced, verified
}

// covers tells that who holds what args say needs nothing of what the old primary was fenced with:
// it is the same, or that one came up with what was before a history that was written since.
func (s State) covers(args Args, fenced Result) bool {
	same := args.Position == fenced.Position && args.History == fenced.History
	old := s.Order(fenced.History)
	return same || s.Format >= FormatKeys && old > 0 && s.Order(args.History) > old
}

// Stale tells whether the rollout, open or ended, is not the one that the
// accepted document and local requests want.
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

// FailoverMode is what the accepted document wants to happen when the primary is
// lost. The smallest one, {"NumberReplicas": 3}, promises that many hosts that
// heal by themselves, and has no words to ask for that: it says nothing of the
// database. One host has nobody who could take its place.
func (s State) FailoverMode() FailoverMode {
	a := s.Accepted
	switch {
	case a == nil:
		return FailoverManual
	case a.Implicit && a.Document.Nodes > 1 && reflect.ValueOf(a.Document.Database).IsZero():
		return FailoverAutomatic
	}
	return a.Document.WithDefaults().Database.Failover.Mode
}

// Policy is the accepted document's, or the defaults.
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

// ClusterName is the name that the user gave, the first part of a cluster id.
func ClusterName(id string) string {
	if i := strings.LastIndexByte(id, '-'); i > 0 {
		return id[:i]
	}
	return id
}

// Accepted is a document in force.
type Accepted struct {
	Document Document  `json:"document"`
	Digest   string    `json:"digest"`
	At       time.Time `json:"at"`
	// Envelope is what the document came in, with its signatures, so that every
	// node can verify it by itself; empty where documents are not signed.
	Envelope json.RawMessage `json:"envelope,omitempty"`
	// Implicit tells that the document named no generation: Document.Generation
	// then counts changes of content.
	Implicit bool `json:"implicit,omitempty"`
}

// Refusal is a document that was not accepted.
type Refusal struct {
	Digest string    `json:"digest"`
	Reason string    `json:"reason"`
	At     time.Time `json:"at"`
}

// Goal is what a part of the cluster is to run, or ran, by which document, and how it is installed.
type Goal struct {
	Generation uint64  `json:"generation"`
	Target     Target  `json:"target"`
	Release    Release `json:"release,omitzero"`
}

// Known is what Goal was called.
//
// Deprecated: use Goal.
type Known = Goal

// Member is a node of the cluster.
type Member struct {
	ID      NodeID `json:"id"`
	Name    string `json:"name"`
	Address string `json:"address"`
	Zone    string `json:"zone,omitempty"`
	// Witness tells that the node runs no services: it only votes.
	Witness     bool         `json:"witness,omitempty"`
	Services    []Service    `json:"services,omitempty"`
	Want        Want         `json:"want"`
	Maintenance *Maintenance `json:"maintenance,omitempty"`
	// Lost tells that a leaving node will not answer again.
	Lost bool `json:"lost,omitempty"`
	// Why says why it leaves.
	Why    string    `json:"why,omitempty"`
	Joined time.Time `json:"joined"`
	// LeaveOnTerminate tells that the node leaves for good when it is stopped.
	LeaveOnTerminate bool `json:"leaveOnTerminate,omitempty"`
	// Keys are the fingerprints of the public keys that the node is known by, newest
	// first. Until it has one, the authority's signature speaks for it.
	Keys []string `json:"keys,omitempty"`
	// Next is the key that the node is to be known by, while keys are renewed.
	Next string `json:"next,omitempty"`
	// Signs is the authority, by fingerprint, whose key was on this node's disk.
	Signs string `json:"signs,omitempty"`
	// Foreign tells that an authority of somebody else's signs for the node, and renews its
	// key: the signature speaks for it, too.
	Foreign bool `json:"foreign,omitempty"`
}

// Want is what the cluster wants of a member.
type Want string

// A member is active, absent on purpose, or on its way out.
const (
	WantActive      Want = "active"
	WantMaintenance Want = "maintenance"
	WantLeaving     Want = "leaving"
)

// Maintenance is a node's absence on purpose. It ends with its step, the
// node's return, or its time.
type Maintenance struct {
	Owner  string    `json:"owner"`
	Reason string    `json:"reason"`
	Until  time.Time `json:"until"`
	// BootID is the agent's at the time; another one means that it returned.
	BootID string `json:"bootID,omitempty"`
	// Began is when it was announced.
	Began time.Time `json:"began,omitzero"`
}

// Primary is the one instance that takes writes, where the engine has one.
type Primary struct {
	Node NodeID `json:"node"`
	Slot string `json:"slot"`
	// Epoch counts primaries; zero means that there has been none.
	Epoch uint64    `json:"epoch"`
	Since time.Time `json:"since"`
	// History is what its promotion began, as the promotion's outcome told;
	// empty until then. Before is that of the epoch before.
	History string `json:"history,omitempty"`
	Before  string `json:"before,omitempty"`
	// Lease is nil in manual mode: the primary then accepts writes without one.
	Lease *Lease `json:"lease,omitempty"`
	// Granted is what a lease of this epoch that was ended may still run for: the
	// next one begins with it.
	Granted Duration `json:"granted,omitempty"`
	// SyncReplicas is how many of the other members hold every write that this
	// primary acknowledged. The leader commits a greater number after it has seen
	// it in force, and a smaller one before it comes into force.
	SyncReplicas int `json:"syncReplicas,omitempty"`
}

// Switchover moves the primary from one node to another as one unit. Before
// Committed it can go back; after it only forward.
type Switchover struct {
	From NodeID `json:"from"`
	To   NodeID `json:"to"`
	Slot string `json:"slot"`
	// By says who asked: a rollout, a leave, or a person.
	By    string    `json:"by"`
	Began time.Time `json:"began"`
	// FirstStep is the first step id that can belong to it.
	FirstStep uint64 `json:"firstStep"`
	Committed bool   `json:"committed,omitempty"`
	// Back says why it goes back.
	Back string `json:"back,omitempty"`
}

// Quarantine is a release that is not used until a person lifts it.
type Quarantine struct {
	Key        string    `json:"key"`
	Reason     string    `json:"reason"`
	Generation uint64    `json:"generation"`
	At         time.Time `json:"at"`
}

// HostRequest is the leader's newest question for a total number of hosts.
type HostRequest struct {
	Step   uint64    `json:"step"`
	Total  int       `json:"total"`
	Remove []string  `json:"remove,omitempty"`
	Lost   []string  `json:"lost,omitempty"`
	At     time.Time `json:"at"`
	// Answered tells that the api-server took it.
	Answered bool `json:"answered,omitempty"`
}

// Hold is something that a person paused.
type Hold struct {
	By     string    `json:"by"`
	Reason string    `json:"reason,omitempty"`
	At     time.Time `json:"at"`
	// Until ends it by itself; zero means that a person ends it.
	Until time.Time `json:"until,omitzero"`
}

// Token admits one new node. Only a hash of its secret is kept.
type Token struct {
	Hash    string    `json:"hash"`
	Expires time.Time `json:"expires"`
	// Node is the only name that it admits; empty for any.
	Node string `json:"node,omitempty"`
}
