package model

import (
	"fmt"
	"maps"
	"slices"
	"time"
)

// Traits describe an engine's capabilities. The planner uses them instead of the engine's name.
type Traits struct {
	// Primaries is how many instances accept writes: 1 for a single primary,
	// 0 when all do or when the engine decides by itself.
	Primaries int `json:"primaries"`
	// Tiers are the kinds of service, in the order in which a rollout updates them.
	Tiers []string `json:"tiers,omitempty"`
	// Roles describe the tiers of an engine whose services Ferryman places in a Topology. They are
	// empty for an engine that runs every service that a host declares.
	Roles []RoleTraits `json:"roles,omitempty"`
	// MaxDownPerGroup is how many services of one Instance.Group may be down at once. Zero means
	// that only the rollout's overall limit on unavailable nodes applies.
	MaxDownPerGroup int `json:"maxDownPerGroup,omitempty"`
	// FenceStops reports that fencing stops the process, which restarts read-only. Otherwise a
	// fenced instance keeps running and serving its replicas.
	FenceStops bool `json:"fenceStops,omitempty"`
	// TellsDown reports that a stopped instance's position can be read from its disk: its status
	// has History and Position, and it answers a preflight with Args.Alone.
	TellsDown bool `json:"tellsDown,omitempty"`
	// StopSignal requests a fast, clean shutdown, such as SIGINT; empty means SIGTERM.
	StopSignal string `json:"stopSignal,omitempty"`
	// MajorUpgrades reports that a higher major version needs, and can get, a MajorUpgrade.
	MajorUpgrades bool `json:"majorUpgrades,omitempty"`
	// WantsCA reports that the service can use certificates from the database CA, and that its
	// agent's configuration names no CA of the operator's.
	WantsCA bool `json:"wantsCA,omitempty"`
	// Ops are the operations that the engine supports.
	Ops []Op `json:"ops"`
}

// Can reports whether the engine supports op.
func (t Traits) Can(op Op) bool {
	return slices.Contains(t.Ops, op)
}

// Role is an instance's replication role.
type Role string

// The roles of a database with a primary.
const (
	RolePrimary Role = "primary"
	RoleReplica Role = "replica"
)

// Instance is what an engine observes of one service.
type Instance struct {
	Running bool `json:"running"`
	// PID is the server's process ID on this host, or zero if it is unknown.
	PID int `json:"pid,omitempty"`
	// Initialised reports that the data directory contains a database.
	Initialised bool   `json:"initialised"`
	Role        Role   `json:"role,omitempty"`
	Writable    bool   `json:"writable,omitempty"`
	Fenced      bool   `json:"fenced,omitempty"`
	Version     string `json:"version,omitempty"`
	// Epoch is the latest epoch in which the instance was promoted, fenced or made a replica.
	Epoch uint64 `json:"epoch,omitempty"`
	// History identifies the timeline or replication ID, and Position is the LSN or offset in it.
	// See Place.
	History  string `json:"history,omitempty"`
	Position uint64 `json:"position,omitempty"`
	// Unproven is how far a restarted instance's data probably extend beyond Position. If it is
	// set, Position is only a lower bound.
	Unproven Bytes `json:"unproven,omitempty"`
	// Marks locate the end of the data, if the instance has restarted from a log that contains no
	// positions. The newest comes first.
	Marks []Mark `json:"marks,omitempty"`
	// Before is the last position in the previous history, or nil if the agent has seen no other.
	Before *Place `json:"before,omitempty"`
	// Earlier are the last few values that Before had, newest first.
	Earlier []Place `json:"earlier,omitempty"`
	// Fork is the position at which History branched off its parent, or 0 if it is unknown. Agents
	// look it up when a pause ends. Engines may also report it for a read-only instance.
	Fork uint64 `json:"fork,omitempty"`
	// Following is the address of the primary that the instance is configured to replicate from.
	Following string `json:"following,omitempty"`
	// Streaming reports that the instance is connected to that primary and has caught up.
	Streaming bool `json:"streaming,omitempty"`
	// Diverged reports that the instance has changes that are not in the primary's history.
	Diverged bool `json:"diverged,omitempty"`
	// Lag is the replication lag as the replica itself measures it.
	Lag Bytes `json:"lag,omitempty"`
	// Replicas are the addresses of replicas seen streaming from here.
	Replicas []string `json:"replicas,omitempty"`
	// SyncReplicas is how many replicas must have a write before this instance acknowledges it as
	// the primary; zero means asynchronous replication.
	SyncReplicas int `json:"syncReplicas,omitempty"`
	// SyncOf lists the addresses of the replicas that may confirm a write, if they are known.
	// An entry "*" stands for any replica.
	SyncOf []string `json:"syncOf,omitempty"`
	// SyncOwner is empty on a replica, and once the server has the desired state's own durability.
	SyncOwner SyncOwner `json:"syncOwner,omitempty"`
	// Group names the set of instances that have the same data, for engines with several such sets
	// (NDB's node groups). The last running instance of a group is never stopped, so an instance
	// without peers has no group.
	Group string `json:"group,omitempty"`
	// Membership is nil for an engine without Traits.Roles.
	Membership *Membership `json:"membership,omitempty"`
	Healthy    bool        `json:"healthy"`
	// Reason says why the instance is not healthy.
	Reason string `json:"reason,omitempty"`
	// Unobservable is why the agent cannot query a server that is provably alive, for example
	// because the server refused its login. Running is true, and the other fields hold what the
	// engine knows without a session. Such a server is left serving.
	Unobservable string `json:"unobservable,omitempty"`
	// Warnings are conditions that an operator should fix, each with its remedy. They do not make
	// the instance unhealthy.
	Warnings []string `json:"warnings,omitempty"`
	// Overridden maps each of Warnings that says that a key of the desired state is not in effect
	// to that key.
	Overridden map[string]string `json:"overridden,omitempty"`
	// Causes maps a key or block of the desired state to the one of Warnings that explains it if
	// that key is not in effect.
	Causes map[string]string `json:"causes,omitempty"`
	// Advice lists, for `ferryman review` alone, what works but does not suit production. Each
	// entry ends with its remedy.
	Advice []string `json:"advice,omitempty"`
	// TLS is nil if the engine does not report it, or has not looked yet.
	TLS *TLSStatus `json:"tls,omitempty"`
	// StartedWithTLS says what the address of a running server without data serves, if only a
	// restart changes that. It is nil for any other server.
	StartedWithTLS *bool `json:"startedWithTLS,omitempty"`
	// Fits are the parameters that a database would need on this host, while there is no Topology.
	Fits []Fit `json:"fits,omitempty"`
	// Upkeep lists the destructive maintenance tasks that the instance needs.
	Upkeep []Upkeep `json:"upkeep,omitempty"`
	// Crashed is when the server last began a crash recovery of its own, without having exited.
	Crashed time.Time `json:"crashed,omitzero"`
	// LastError is the last fatal line in the log of a server that is down or cannot replicate.
	LastError string `json:"lastError,omitempty"`
	// Blockers say why the instance must not be stopped now.
	Blockers []string `json:"blockers,omitempty"`
	// CannotClone is why OpClone would fail, reported before the service is stopped for the clone.
	CannotClone string `json:"cannotClone,omitempty"`
	// Room is nil if the engine does not know it.
	Room *CopyRoom `json:"room,omitempty"`
	// CheckedNeeds is the RestorePoint.Needs that CannotClone takes into account.
	CheckedNeeds string `json:"checkedNeeds,omitempty"`
	Drained      bool   `json:"drained,omitempty"`
	// Work is a long-running task, such as loading the data. The planner waits for it while it
	// makes progress. History may be empty in the meantime.
	Work *Work `json:"work,omitempty"`
	// ReadOnly is why a setting makes a Writable instance reject ordinary writes, for example
	// default_transaction_read_only or Redis's maxmemory. It causes no repair or failover.
	ReadOnly string `json:"readOnly,omitempty"`
	// AtLimit reports that ReadOnly is due to a limit that was reached, and so is not intended.
	AtLimit bool `json:"atLimit,omitempty"`
	// Saturated is why the instance refuses new clients while it serves existing ones, for example
	// because all of its connections are in use. It causes no repair or failover.
	Saturated string `json:"saturated,omitempty"`
	// Refuses is why the instance rejects writes, or would after a promotion, such as a full disk.
	// Writable reflects only its role.
	Refuses string `json:"refuses,omitempty"`
	// MayAccept reports that Refuses is a prediction: writes succeed until they need more space.
	MayAccept bool `json:"mayAccept,omitempty"`
	// CommitsStalled reports that commits have made no progress for several seconds, although the
	// instance accepts them. It causes no repair or failover.
	CommitsStalled bool `json:"commitsStalled,omitempty"`
	// StalledFor is how long ago those commits last made progress, if the engine knows.
	StalledFor Duration `json:"stalledFor,omitempty"`
	// CommitDelay is how long commits keep waiting for synchronous replicas, if that is a second or
	// more. It causes no repair or failover.
	CommitDelay Duration `json:"commitDelay,omitempty"`
	// Unsaved is why recently acknowledged writes might not survive a power failure although they
	// should. OpConfigure fixes that, unless Work shows that a fix is under way.
	Unsaved string `json:"unsaved,omitempty"`
	// RecoveryTarget is the point to which an operator is recovering the data by hand, if any.
	RecoveryTarget string `json:"recoveryTarget,omitempty"`
	// Unapplied reports that a replica whose replay is paused or delayed has received changes that
	// queries do not show, and that a promotion would apply.
	Unapplied bool `json:"unapplied,omitempty"`
	// Differs lists what would behave differently after a switchover to or from this instance.
	Differs []string `json:"differs,omitempty"`
	// Lacks lists what the data need and this host does not have. Each entry is a noun phrase that
	// is the same on every host: "extension library pltcl". Planned work prefers the other hosts.
	Lacks []string `json:"lacks,omitempty"`
	// Unsurveyed reports that the engine has yet to find out what the host Lacks.
	Unsurveyed bool `json:"unsurveyed,omitempty"`
	// Incompatible is why this replica would misread the primary's data, for example because its
	// host sorts text differently. It gets no reads, and is promoted only if an operator names it.
	// The engine keeps reporting it while the primary or the replica is down.
	Incompatible string `json:"incompatible,omitempty"`
	// HostChanged reports that the cause of Incompatible is a change to this host since the replica
	// last reached the primary, whose host may have changed in the same way.
	HostChanged bool `json:"hostChanged,omitempty"`
	// Damaged is why a part of this instance's data is missing, with the remedy. Ferryman plans no
	// restart, backup or clone of it. A replica also reports this as Incompatible.
	Damaged string `json:"damaged,omitempty"`
	// DiskFailed reports that the disk hangs, rejects writes or denies the server its files, so
	// that the server can be neither stopped nor restarted.
	DiskFailed bool `json:"diskFailed,omitempty"`
	// Unreplicated lists what only this primary has, so that a switchover would lose it and a clean
	// restart would not. Each entry is a noun phrase: "logical replication slot cdc".
	// With roles, it lists what only this service has, whether or not it is running.
	Unreplicated []string `json:"unreplicated,omitempty"`
	// Slots are the logical replication slots, or a replica's copies of them. It is nil if the
	// engine has none of that kind, or has not looked yet.
	Slots *LogicalSlots `json:"slots,omitempty"`
	// Volatile lists what the running server has and a restart would lose, such as Redis users that
	// were never saved. Each entry is a sentence that ends with its remedy.
	Volatile []string `json:"volatile,omitempty"`
	// Archive is reported by a primary that archives its log to the backup repository.
	Archive *ArchiveStatus `json:"archive,omitempty"`
	// SecondArchive is the same for the second repository. The nodes of a standby cluster report it
	// too.
	SecondArchive *ArchiveStatus `json:"secondArchive,omitempty"`
	// Reserve is set for the reserve of a major upgrade, which admits no clients.
	Reserve *ReserveStatus `json:"reserve,omitempty"`
	// SetAside lists the preserved data directories, oldest first.
	SetAside []Aside `json:"setAside,omitempty"`
	// Adoption describes an existing database that the cluster has not adopted; nil for all others.
	Adoption *Adoption `json:"adoption,omitempty"`
	// Detail is additional information for operators; nil if the engine reports none.
	Detail *Detail `json:"detail,omitempty"`
}

// Mark relates the end of an instance's log to a position in its history. Positions also count
// what is replicated but not logged, such as Redis's PUBLISH.
type Mark struct {
	Position uint64 `json:"position"`
	// After is the number of bytes in the log after Position. It is negative if a crash has cut the
	// log off before Position.
	After int64 `json:"after,omitempty"`
	// Idle reports that the instance kept running at Position, and received nothing more.
	Idle bool `json:"idle,omitempty"`
	// Final reports that the instance had ceased to log writes, as in an orderly stop. Otherwise a
	// power failure can have erased later writes together with their marks.
	Final bool `json:"final,omitempty"`
}

// Adoption describes the consequences of adopting an existing database.
type Adoption struct {
	// Wrong lists the problems that prevent adoption, such as a Sentinel that still manages it.
	Wrong []string `json:"wrong,omitempty"`
	// Changes lists what adoption will change, each with its reason.
	Changes []string `json:"changes,omitempty"`
}

// Work is the progress of a task whose duration depends on the amount of data.
type Work struct {
	// What is a phrase that follows the instance's name: "is loading its data".
	What string `json:"what"`
	// Done increases while the task makes progress. Total is zero if it is unknown.
	Done  Bytes `json:"done"`
	Total Bytes `json:"total,omitempty"`
	// Rate is the average progress per second, or zero if it is unknown. The agent measures it.
	Rate Bytes `json:"rate,omitempty"`
}

// String returns the task and its progress.
func (w Work) String() string {
	switch {
	case w.Rate > 0 && w.Done < w.Total:
		left := time.Duration(min((w.Total-w.Done)/w.Rate+1, 1<<30)) * time.Second
		return fmt.Sprintf("%s, %s of %s at %s/s, about %s left", w.What, w.Done.Human(), w.Total.Human(), w.Rate.Human(), Roughly(left))
	case w.Total > 0:
		return fmt.Sprintf("%s, %s of %s", w.What, w.Done.Human(), w.Total.Human())
	case w.Done > 0:
		return fmt.Sprintf("%s, %s so far", w.What, w.Done.Human())
	}
	return w.What
}

// Aside is a data directory that was preserved when it was replaced. Only an operator removes it.
type Aside struct {
	Path  string    `json:"path"`
	Bytes Bytes     `json:"bytes"`
	Since time.Time `json:"since"`
}

// PreservedCopies returns how often the data in SetAside were preserved. One occasion leaves a
// directory on each of the database's disks.
func (in Instance) PreservedCopies() int {
	return len(slices.CompactFunc(slices.Clone(in.SetAside), func(a, b Aside) bool {
		return !a.Since.IsZero() && a.Since.Equal(b.Since)
	}))
}

// Service is one database process that a node runs.
type Service struct {
	// Slot is the service's name on its node.
	Slot   string `json:"slot"`
	Engine string `json:"engine"`
	// Tier is its kind, one of the engine's Traits.Tiers.
	Tier string `json:"tier,omitempty"`
	// Address is where clients and other instances reach it, host:port.
	Address string `json:"address"`
}

// UnitState is the service manager's view of a service's process.
type UnitState struct {
	Active bool `json:"active"`
	// StartID changes with each start. It is empty if the service has not been started since the
	// host or container booted.
	StartID string    `json:"startID,omitempty"`
	Since   time.Time `json:"since,omitzero"`
	// Result describes how the process exited, if it is not active.
	Result string `json:"result,omitempty"`
	// Unfit is why the service could start writable without its agent. A lease could then not
	// guarantee that this node is fenced.
	Unfit string `json:"unfit,omitempty"`
	// Missing is why the service manager cannot start the service, and how to fix that. A running
	// process can still be observed and stopped.
	Missing string `json:"missing,omitempty"`
	// Other describes a process outside the unit that serves the address. The agent can query it
	// but not stop it, and it may be running while the unit is inactive.
	Other string `json:"other,omitempty"`
}

// ServiceStatus is what a node reports of one of its services.
type ServiceStatus struct {
	Service
	Traits   Traits    `json:"traits"`
	Instance Instance  `json:"instance"`
	Unit     UnitState `json:"unit"`
	// Selected is the target that the next start will run. Launched is the target with which the
	// running process was started.
	Selected Target `json:"selected,omitzero"`
	Launched Target `json:"launched,omitzero"`
	// StreamedFrom is the address from which the agent last saw the running process replicate. It
	// is empty if it has not seen that since the process started.
	StreamedFrom *string `json:"streamedFrom,omitempty"`
	// Probes are this node's attempts to connect to the same service on the other members. They are
	// made only during a write outage with required durability.
	Probes []Probe `json:"probes,omitempty"`
	// Peers is the latest routine check of the same connections. It is nil for an engine that
	// cannot make it.
	Peers *PeerCheck `json:"peers,omitempty"`
	// Disk is the file system of the data, as the agent last measured it. It may be nil.
	Disk *Disk `json:"disk,omitempty"`
	// Spare reports that the Topology does not want the service to run, so that it does not count
	// toward the node's health.
	Spare bool `json:"spare,omitempty"`
	// Backups is nil if the service cannot be backed up.
	Backups *BackupTraits `json:"backups,omitempty"`
	// Stale reports that the node has not responded since this report. View.MarkStale sets it.
	Stale bool `json:"-"`
}

// Current returns the instance as it is now. If the report is stale, it returns the zero value,
// which claims nothing. Use it for what has to be true now, such as Healthy or Writable, and never
// conclude from it that a server is down or has no data.
func (s ServiceStatus) Current() Instance {
	if s.Stale {
		return Instance{}
	}
	return s.Instance
}

// LastKnown returns the instance as it was last reported, however long ago. Use it for what may
// still be true, such as a position or a blocker.
func (s ServiceStatus) LastKnown() Instance { return s.Instance }

// Up reports whether the service's process may be running, inside or outside its unit.
func (s ServiceStatus) Up() bool { return s.Unit.Active || s.Unit.Other != "" }

// Probe is the result of the latest attempt to connect to another member's database.
type Probe struct {
	Address string `json:"address"`
	// Error is empty if the connection was accepted. Otherwise every attempt has failed for the
	// duration Failing.
	Error   string   `json:"error,omitempty"`
	Failing Duration `json:"failing,omitempty"`
}

// ProbeOf returns the result of probing address, if there is one.
func (s ServiceStatus) ProbeOf(address string) (Probe, bool) {
	for _, p := range s.Probes {
		if p.Address == address {
			return p, true
		}
	}
	return Probe{}, false
}

// PeerCheck says to which of the other members' databases a host cannot connect.
type PeerCheck struct {
	// Failed maps the address of each such database to the error.
	Failed map[string]string `json:"failed,omitempty"`
	// OnlyStream is the address of the primary if it is in Failed although this node has been
	// replicating from it, on an older connection, throughout.
	OnlyStream string `json:"onlyStream,omitempty"`
	// Switchover is Switchover.Began of the last switchover during which the candidate was checked.
	Switchover time.Time `json:"switchover,omitzero"`
}

// PeerError returns why the host of s could not connect to the database at address, or "".
func (s ServiceStatus) PeerError(address string) string {
	if s.Peers == nil || s.Stale {
		return ""
	}
	return s.Peers.Failed[address]
}

// NodeStatus is an agent's report on its own node.
type NodeStatus struct {
	// Seq changes whenever another field does, so that callers can wait for a change.
	Seq     uint64 `json:"seq"`
	ID      NodeID `json:"id"`
	Name    string `json:"name"`
	Cluster string `json:"cluster"`
	// BootID is new with each start of the agent.
	BootID string `json:"bootID"`
	// Agent is the running agent's version and the restart generation with which it started.
	Agent Target `json:"agent"`
	// Release is the digest of the running agent's release; empty for the one installed on the
	// host.
	Release string `json:"release,omitempty"`
	// PutBack is the latest agent release that failed on this host and was rolled back.
	PutBack *PutBack `json:"putBack,omitempty"`
	// Installed is the version to which the agent's package was upgraded while this agent was
	// running. It takes effect at the next restart.
	Installed string `json:"installed,omitempty"`
	// Format is the newest format of replicated state that the agent understands.
	Format uint32 `json:"format"`
	// Keyring is the digest (see State.Keyring) of the members and keys saved on the node's disk.
	Keyring string `json:"keyring,omitempty"`
	// Applied is the last Raft log index that the node has applied. Term and Leader are the Raft
	// term and leader that it knows of.
	Applied  uint64          `json:"applied"`
	Term     uint64          `json:"term"`
	Leader   NodeID          `json:"leader,omitempty"`
	Services []ServiceStatus `json:"services,omitempty"`
	// Selected are the releases ("ferryman/0.2.0") that the next start runs.
	Selected []string `json:"selected,omitempty"`
	// Staged are the digests of releases that are complete on this node.
	Staged []string `json:"staged,omitempty"`
	// Running are the IDs of the steps in progress, and Outcomes the latest results.
	Running  []uint64  `json:"running,omitempty"`
	Outcomes []Outcome `json:"outcomes,omitempty"`
	// Backup is the progress of the running backup or restore step, if it has reported any.
	Backup *BackupProgress `json:"backup,omitempty"`
	// Lease is the primary's lease as this node holds it; nil while it holds none.
	Lease *LeaseStatus `json:"lease,omitempty"`
	// LeaseLapsed reports that the node's lease has expired recently, even if it has been regained.
	// The leader cannot tell, because its grants may arrive late or not at all.
	LeaseLapsed bool `json:"leaseLapsed,omitempty"`
	// WritesSeen is when the node last had a sign that clients could write, possibly before a
	// reboot. It is zero while the node has such a sign, and if the time is not known.
	WritesSeen time.Time `json:"writesSeen,omitzero"`
	// Generation is that of the desired state that the agent last passed on to its engines. Older
	// agents omit it.
	Generation uint64 `json:"generation,omitempty"`
	// Paused reports that `ferryman pause` is in effect on this node.
	Paused bool `json:"paused,omitempty"`
	// Suspension is the serial of the suspension for which the node has dismissed its guard.
	Suspension uint64 `json:"suspension,omitempty"`
	// Stopping reports that the agent is stopping, and has determined DatabasesStay.
	Stopping bool `json:"stopping,omitempty"`
	// DatabasesStay reports that the agent is stopping, and is sure that its host is not.
	DatabasesStay bool `json:"databasesStay,omitempty"`
	// Offer is the desired state in this node's source file, if it is newer than the accepted one.
	// The leader validates it and omits it from its report.
	Offer []byte `json:"offer,omitempty"`
	// ForgeableSource reports that the node takes unsigned desired states over plain HTTP.
	ForgeableSource bool `json:"forgeableSource,omitempty"`
	// Certificate is the state of the node's certificate.
	Certificate *Certificate `json:"certificate,omitempty"`
	// Pooler is nil unless the node should have one.
	Pooler *PoolerStatus `json:"pooler,omitempty"`
	// Host describes the operating system.
	Host *HostStatus `json:"host,omitempty"`
	// RepositoryError is why this host is not known to be able to use the backup repositories.
	RepositoryError string `json:"repositoryError,omitempty"`
	// Problems are faults of the node itself, each with its remedy.
	Problems []string `json:"problems,omitempty"`
	// Causes is like Instance.Causes, for Problems.
	Causes map[string]string `json:"causes,omitempty"`
	// Packages says which of the cluster's extra packages the host has. It omits those that the
	// agent has not looked for yet, and an agent of 0.7.0 never looks.
	Packages map[string]bool `json:"packages,omitempty"`
	// Verifier takes the place of Services on a temporary host.
	Verifier *ServiceStatus `json:"verifier,omitempty"`
}

// Certificate is the validity of a node's certificate.
type Certificate struct {
	// Ends is the earliest expiry of the certificate and its CAs.
	Ends time.Time `json:"ends"`
	// Overdue is when the certificate should have been renewed, and Problem explains why it was
	// not. Both are zero normally.
	Overdue time.Time `json:"overdue,omitzero"`
	Problem string    `json:"problem,omitempty"`
	// Refused reports that the certificate has expired and other nodes do not accept its key.
	Refused bool `json:"refused,omitempty"`
}

// WarnAbout adds a warning that explains it if key is not in effect.
func (in *Instance) WarnAbout(key, warning string) {
	in.Warnings = append(in.Warnings, warning)
	in.AddCauses(map[string]string{key: warning})
}

// AddCauses adds to Causes. A key keeps its first cause.
func (in *Instance) AddCauses(causes map[string]string) {
	if len(causes) > 0 {
		causes = maps.Clone(causes) // copies of an Instance share their maps
		maps.Copy(causes, in.Causes)
		in.Causes = causes
	}
}

// PutBack is an agent release that the host rolled back automatically.
type PutBack struct {
	Version string `json:"version,omitempty"` // empty for the version installed on the host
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

// Healthy reports whether all services of the node pass their local health checks, and if not, why.
// It does not compare them with the desired state.
func (n NodeStatus) Healthy() (bool, string) {
	for _, s := range n.Services {
		switch {
		case s.Spare:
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

// RunsUnmanaged reports whether the service runs the host's own program, in the given version. It
// is false for an engine with roles, which starts a release's programs in another way.
func (s ServiceStatus) RunsUnmanaged(version string) bool {
	return s.Selected.Version == "" && s.Launched.Version == "" && len(s.Traits.Roles) == 0 &&
		s.Up() && s.LastKnown().Running && s.LastKnown().Version == version
}
