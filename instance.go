package ferryman

import (
	"fmt"
	"time"
)

// Traits are what an engine is like, as data: the plan never asks which
// engine it is.
type Traits struct {
	// Primaries is how many instances accept writes: 1 for a single primary,
	// 0 when all do or when the engine decides by itself.
	Primaries int `json:"primaries"`
	// Tiers are the kinds of service in the order in which a rollout carries
	// them; an engine with one kind has one tier.
	Tiers []string `json:"tiers,omitempty"`
	// MaxDownPerGroup is how many services of one Instance.Group may be down at
	// once; zero means that only the rollout's budget counts.
	MaxDownPerGroup int `json:"maxDownPerGroup,omitempty"`
	// FenceStops tells that a fence ends the process, as there is no other way to be sure that it
	// takes no writes; its next start comes up without them. Otherwise a fenced instance runs on,
	// and sends its log to its replicas.
	FenceStops bool `json:"fenceStops,omitempty"`
	// TellsDown tells that an instance which is down tells what it holds, from its disk: its status
	// has History and Position, and it answers a preflight with Args.Alone.
	TellsDown bool `json:"tellsDown,omitempty"`
	// StopSignal ends the process quickly and in good order, such as SIGINT; empty is SIGTERM.
	StopSignal string `json:"stopSignal,omitempty"`
	// Ops are the operations that the engine carries out.
	Ops []Op `json:"ops"`
}

// Can tells whether the engine carries out op.
func (t Traits) Can(op Op) bool {
	for _, o := range t.Ops {
		if o == op {
			return true
		}
	}
	return false
}

// Role is what an instance does in its database cluster.
type Role string

// The roles of a database with a primary.
const (
	RolePrimary Role = "primary"
	RoleReplica Role = "replica"
)

// Instance is what an engine observes of one service.
type Instance struct {
	Running bool `json:"running"`
	// PID is the process that answers, as this host calls it; zero where that is
	// not known.
	PID int `json:"pid,omitempty"`
	// Initialised tells that the data directory holds a database.
	Initialised bool   `json:"initialised"`
	Role        Role   `json:"role,omitempty"`
	Writable    bool   `json:"writable,omitempty"`
	Fenced      bool   `json:"fenced,omitempty"`
	Version     string `json:"version,omitempty"`
	// Epoch is the newest that the instance was promoted or told to follow under.
	Epoch uint64 `json:"epoch,omitempty"`
	// History names the line of positions (a timeline, a replication id);
	// positions compare only within one history.
	History  string `json:"history,omitempty"`
	Position uint64 `json:"position,omitempty"`
	// Before is how far it had come in another history when it went on with this one, as
	// its agent saw; nil while that saw no other.
	Before *Place `json:"before,omitempty"`
	// Fork is the position at which History branched off its parent, or 0 if it is unknown. Agents
	// look it up only when a pause ends.
	Fork uint64 `json:"fork,omitempty"`
	// Following is the address of the primary that it was told to follow.
	Following string `json:"following,omitempty"`
	// Streaming tells that it is connected there and has caught up so far.
	Streaming bool `json:"streaming,omitempty"`
	// Diverged tells that its data are not a prefix of the primary's history.
	Diverged bool `json:"diverged,omitempty"`
	// Lag is how many bytes it knows itself to be behind.
	Lag Bytes `json:"lag,omitempty"`
	// Replicas are the addresses of replicas seen streaming from here.
	Replicas []string `json:"replicas,omitempty"`
	// SyncReplicas is how many replicas must hold a write before this instance
	// acknowledges it as the primary; zero is asynchronous replication.
	SyncReplicas int `json:"syncReplicas,omitempty"`
	// SyncOf are the addresses among which those have to be, where the instance knows them.
	SyncOf []string `json:"syncOf,omitempty"`
	// Group is the set of instances that hold the same data, for engines that
	// have several (NDB's node groups). One that is alone by design has none: of a
	// group the last one is never stopped.
	Group   string `json:"group,omitempty"`
	Healthy bool   `json:"healthy"`
	// Reason says why it is not healthy.
	Reason string `json:"reason,omitempty"`
	// Unobservable is why the agent cannot query a server that is provably alive, for example
	// because the server refused its login. Running is true, and the other fields hold what the
	// engine knows without a session. Such a server is left serving.
	Unobservable string `json:"unobservable,omitempty"`
	// Warnings are conditions that an operator should fix, each with its remedy. They do not make
	// the instance unhealthy.
	Warnings []string `json:"warnings,omitempty"`
	// Upkeep lists the destructive maintenance tasks that the instance needs.
	Upkeep []Upkeep `json:"upkeep,omitempty"`
	// LastError is the last fatal line in the log of a server that is down or cannot replicate.
	LastError string `json:"lastError,omitempty"`
	// Blockers say why it must not be stopped now.
	Blockers []string `json:"blockers,omitempty"`
	Drained  bool     `json:"drained,omitempty"`
	// Work is what it does that takes longer the more data there are, such as to
	// load them. As long as that moves it is waited for. One that cannot tell yet what
	// it will hold has no History meanwhile.
	Work *Work `json:"work,omitempty"`
	// ReadOnly is why client sessions are read-only by default although the instance is Writable,
	// for example because default_transaction_read_only is on. It causes no repair or failover.
	ReadOnly string `json:"readOnly,omitempty"`
	// Refuses says why it answers writes with an error although it has the right to
	// them, or would if it had, such as a full disk. Writable tells of the right alone.
	Refuses string `json:"refuses,omitempty"`
	// Unsaved says why what it acknowledged a moment ago may not outlive the loss of
	// its host's power, where it should. To configure it anew mends that, or what it
	// does already, which Work tells then.
	Unsaved string `json:"unsaved,omitempty"`
	// Differs says what works otherwise, or no more, once the primary's role goes to this
	// instance, or from it to another.
	Differs []string `json:"differs,omitempty"`
	// SetAside is what was put aside in the place of which other data came.
	SetAside []Aside `json:"setAside,omitempty"`
	// Adoption is what there is to know before a database that nobody gave the
	// cluster becomes its own; nil of all others.
	Adoption *Adoption `json:"adoption,omitempty"`
	// Detail is what people and their monitoring want to know beside; nil of engines that
	// tell none.
	Detail *Detail `json:"detail,omitempty"`
}

// Adoption is what would become of a database that is there already.
type Adoption struct {
	// Wrong says what has to be mended before, such as a Sentinel that gives it
	// orders too. Until then it is not adopted.
	Wrong []string `json:"wrong,omitempty"`
	// Changes are what will be otherwise, each with the reason.
	Changes []string `json:"changes,omitempty"`
}

// Work is something whose length grows with the data, and how far it is.
type Work struct {
	// What is said after the instance's name: "loads its data".
	What string `json:"what"`
	// Done grows for as long as it moves; Total is zero where it is not known.
	Done  Bytes `json:"done"`
	Total Bytes `json:"total,omitempty"`
}

// String is what it does and how far it is.
func (w Work) String() string {
	switch {
	case w.Total > 0:
		return fmt.Sprintf("%s, %s of %s", w.What, w.Done.Human(), w.Total.Human())
	case w.Done > 0:
		return fmt.Sprintf("%s, %s so far", w.What, w.Done.Human())
	}
	return w.What
}

// Aside is data that other data took the place of. A person clears it.
type Aside struct {
	Path  string    `json:"path"`
	Bytes Bytes     `json:"bytes"`
	Since time.Time `json:"since"`
}

// Service is one database process that a node runs.
type Service struct {
	// Slot is its name on the node.
	Slot   string `json:"slot"`
	Engine string `json:"engine"`
	// Tier is its kind, one of the engine's Traits.Tiers.
	Tier string `json:"tier,omitempty"`
	// Address is where clients and other instances reach it, host:port.
	Address string `json:"address"`
}

// UnitState is what the service manager says of a service's process.
type UnitState struct {
	Active bool `json:"active"`
	// StartID changes with each start; it is empty where none was made since the host,
	// or the container with the agent, was started.
	StartID string    `json:"startID,omitempty"`
	Since   time.Time `json:"since,omitzero"`
	// Result says how it ended, when it is not active.
	Result string `json:"result,omitempty"`
	// Unfit says why it may come up with writes that nobody gave it, so that no
	// lease of its node is worth anything.
	Unfit string `json:"unfit,omitempty"`
	// Missing says why the service manager cannot start it, and what to do. What runs
	// of it is seen, stopped and killed all the same.
	Missing string `json:"missing,omitempty"`
	// Other says who answers in the unit's place. The agent works with that by its
	// connection, and can neither stop nor end it: it is not dead when the unit is.
	Other string `json:"other,omitempty"`
}

// ServiceStatus is what a node reports of one of its services.
type ServiceStatus struct {
	Service
	Traits   Traits    `json:"traits"`
	Instance Instance  `json:"instance"`
	Unit     UnitState `json:"unit"`
	// Selected is what the next start will run, Launched what the running
	// process was started under.
	Selected Target `json:"selected,omitzero"`
	Launched Target `json:"launched,omitzero"`
}

// Up tells that a process of the service may run, whoever started it.
func (s ServiceStatus) Up() bool { return s.Unit.Active || s.Unit.Other != "" }

// NodeStatus is what a node says of itself.
type NodeStatus struct {
	// Seq changes with every change of the rest; a caller waits for another one.
	Seq     uint64 `json:"seq"`
	ID      NodeID `json:"id"`
	Name    string `json:"name"`
	Cluster string `json:"cluster"`
	// BootID is new with each start of the agent.
	BootID string `json:"bootID"`
	// Agent is what the agent runs and the restart generation it came up under.
	Agent Target `json:"agent"`
	// Release is the digest of the release that the agent runs from; empty when it
	// is the one that the host has installed.
	Release string `json:"release,omitempty"`
	// PutBack is the newest release of the agent that did not hold here.
	PutBack *PutBack `json:"putBack,omitempty"`
	// Installed is the version that the agent's package installed while this agent
	// ran: its restart starts it. Empty where none waits.
	Installed string `json:"installed,omitempty"`
	// Format is the newest format of replicated state that the agent understands.
	Format uint32 `json:"format"`
	// Keyring is State.Keyring of whom the node has on its disk.
	Keyring string `json:"keyring,omitempty"`
	// Applied is the last log index that the node's replicated state holds,
	// under Term, from Leader.
	Applied  uint64          `json:"applied"`
	Term     uint64          `json:"term"`
	Leader   NodeID          `json:"leader,omitempty"`
	Services []ServiceStatus `json:"services,omitempty"`
	// Selected are the releases ("ferryman/0.2.0") that the next start runs.
	Selected []string `json:"selected,omitempty"`
	// Staged are the digests of releases that are complete on this node.
	Staged []string `json:"staged,omitempty"`
	// Running are the steps that are being carried out; Outcomes the newest
	// ones of those that ended.
	Running  []uint64  `json:"running,omitempty"`
	Outcomes []Outcome `json:"outcomes,omitempty"`
	// Lease is the primary's lease as this node holds it; nil while it holds none.
	Lease *LeaseStatus `json:"lease,omitempty"`
	// Paused reports that `ferryman pause` is in effect on this node.
	Paused bool `json:"paused,omitempty"`
	// Offer is the document in this node's own file, where that is newer than the one
	// in force: for the leader to judge, which leaves it out of what it reports.
	Offer []byte `json:"offer,omitempty"`
	// Certificate is that of the node; nil while it is not known, as from older agents.
	Certificate *Certificate `json:"certificate,omitempty"`
	// Problems are what is wrong with the node itself, each with what to do.
	Problems []string `json:"problems,omitempty"`
}

// Certificate is how long others can take a node for who it says it is.
type Certificate struct {
	// Ends is until when it is good, and what it needs of an authority.
	Ends time.Time `json:"ends"`
	// Overdue is since when it ought to have been renewed, and Problem says why it was
	// not, and what to do; zero and empty while all is well.
	Overdue time.Time `json:"overdue,omitzero"`
	Problem string    `json:"problem,omitempty"`
	// Refused tells that it ran out, and that others do not know the node by its key.
	Refused bool `json:"refused,omitempty"`
}

// PutBack is a release of the agent in whose place the host put what it had
// before, by itself.
type PutBack struct {
	Version string `json:"version,omitempty"` // empty: what the host has installed
	Digest  string `json:"digest,omitempty"`
	Reason  string `json:"reason"`
}

// Service returns the status of the service in slot.
func (n NodeStatus) Service(slot string) (ServiceStatus, bool) {
	for _, s := range n.Services {
		if s.Slot == slot {
			return s, true
		}
	}
	return ServiceStatus{}, false
}

// Healthy tells whether all services of the node are as they should be by
// themselves, or why not. What the cluster wants of them is not judged here.
func (n NodeStatus) Healthy() (bool, string) {
	for _, s := range n.Services {
		switch {
		case !s.Up():
			return false, s.Slot + " is not running"
		case !s.Instance.Running:
			return false, s.Slot + " is not responding"
		case s.Instance.Refuses != "" && s.Instance.Role == RoleReplica:
			return false, s.Slot + " would reject writes: " + s.Instance.Refuses
		case s.Instance.Refuses != "":
			return false, s.Slot + " rejects writes: " + s.Instance.Refuses
		case !s.Instance.Healthy:
			return false, s.Slot + ": " + s.Instance.Reason
		}
	}
	return true, ""
}
