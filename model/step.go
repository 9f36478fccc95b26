package model

import "time"

// NodeID identifies an agent's data directory. It is generated randomly and stored there, so a host
// with an empty disk is a new node, whatever its name.
type NodeID string

// Op is what a step does.
type Op string

// Operations on a service, run by its engine.
const (
	OpInitialise Op = "initialise" // create the first, empty database; once per cluster
	OpClone      Op = "clone"      // clone Args.From, preserving the old data
	OpPromote    Op = "promote"    // become writable under Args.Epoch
	OpFollow     Op = "follow"     // replicate from Args.From under Args.Epoch
	OpFence      Op = "fence"      // accept no more writes; the result holds the final position
	OpUnfence    Op = "unfence"    // lift a fence
	OpConfigure  Op = "configure"  // apply Args.Parameters
	OpSync       Op = "sync"       // apply Args.Sync
	OpCheckpoint Op = "checkpoint" // speed up a subsequent stop or promotion
	OpDrain      Op = "drain"      // move clients to other instances
	OpUndrain    Op = "undrain"    // accept clients again
	OpVerify     Op = "verify"     // reach Args.Position; with Args.Engine, check Args.Version and health
	OpRewind     Op = "rewind"     // drop what diverged from Args.From's history
	OpPreflight  Op = "preflight"  // check that Args can be applied; changes nothing
	OpUpkeep     Op = "upkeep"     // run Args.Upkeep if it is still needed
)

// Operations on a node, run by its agent.
const (
	OpStage  Op = "stage"  // fetch, verify and unpack Args.Release
	OpSwitch Op = "switch" // make Args.Version the one that the next start runs
	OpStart  Op = "start"  // start the service's unit
	OpStop   Op = "stop"   // stop the service's unit
	OpExit   Op = "exit"   // restart the agent
	OpDepart Op = "depart" // stop the agent of a removed node permanently

	OpUpkeepStop Op = "upkeep-stop" // OpUpkeep for a task that stops the server
)

// Operations that the leader runs on behalf of a node.
const (
	OpAdmit        Op = "admit"         // add the node to the Raft group without a vote
	OpVote         Op = "vote"          // give the node a vote
	OpDemote       Op = "demote"        // make the node a non-voter
	OpRemove       Op = "remove"        // remove the node from the Raft group
	OpTransfer     Op = "transfer"      // transfer Raft leadership to Args.To
	OpRequestHosts Op = "request-hosts" // ask the api-server for Args.Total hosts
)

// ByLeader reports whether the leader runs the operation.
func (o Op) ByLeader() bool {
	switch o {
	case OpAdmit, OpVote, OpDemote, OpRemove, OpTransfer, OpRequestHosts:
		return true
	}
	return false
}

// ByEngine reports whether the engine runs the operation.
func (o Op) ByEngine() bool {
	switch o {
	case OpInitialise, OpClone, OpPromote, OpFollow, OpFence, OpUnfence, OpConfigure, OpSync,
		OpAddGroup, OpRedistribute,
		OpCheckpoint, OpDrain, OpUndrain, OpVerify, OpRewind, OpPreflight, OpUpkeep:
		return true
	}
	return false
}

// Reconfigures reports whether the operation changes the voters or the leader of the Raft group.
// Only one such operation runs at a time.
func (o Op) Reconfigures() bool {
	return o == OpVote || o == OpDemote || o == OpRemove || o == OpTransfer
}

// Disrupts reports whether the operation takes its node out of service.
func (o Op) Disrupts() bool {
	return o == OpStop || o == OpExit || o == OpDepart || o == OpUpkeepStop
}

// Args are the arguments of an operation. Each operation reads only the fields that its constant
// mentions.
type Args struct {
	Engine            string            `json:"engine,omitempty"`
	Version           string            `json:"version,omitempty"`
	Release           *Release          `json:"release,omitempty"`
	RestartGeneration uint64            `json:"restartGeneration,omitempty"`
	Parameters        map[string]string `json:"parameters,omitempty"`
	// Packages are extra OS packages. They require FormatPackages.
	Packages []string `json:"packages,omitempty"`
	// Sync is the synchronous replication setting to apply, before any promotion; nil leaves it
	// unchanged.
	Sync *Sync `json:"sync,omitempty"`
	// From is the address of the service to replicate or clone from.
	From     string `json:"from,omitempty"`
	Epoch    uint64 `json:"epoch,omitempty"`
	Position uint64 `json:"position,omitempty"`
	History  string `json:"history,omitempty"`
	// Kill makes a fence kill the process instead of asking the database, which may be hung.
	Kill bool `json:"kill,omitempty"`
	// Alone tells a preflight that the primary has failed, so that not streaming is no blocker.
	Alone bool `json:"alone,omitempty"`
	// Force makes a clone preserve and replace the local data even if they look usable. In a
	// switchover candidate's preflight it means that the primary rejects writes, so a switchover
	// that helps most clients is better than none. It requires FormatControls.
	Force bool `json:"force,omitempty"`
	// Copy holds further arguments of a clone. If it is nil, the clone reads no backup and
	// preserves the old data.
	Copy *CopyArgs `json:"copy,omitempty"`
	// Standby makes a clone, follow or preflight concern the source of a standby cluster; see
	// dbhooks.StandbySource. It requires FormatControls.
	Standby bool `json:"standby,omitempty"`
	// Upkeep is the task of an upkeep step.
	Upkeep *Upkeep `json:"upkeep,omitempty"`
	// Backup holds the arguments of a backup or restore step.
	Backup *BackupArgs `json:"backup,omitempty"`
	// Major holds the arguments of a step of a major upgrade.
	Major *MajorArgs `json:"major,omitempty"`
	// Home is the release's directory on the node that runs the operation. That node's agent fills
	// it in.
	Home string `json:"-"`
	// DryRun marks a preflight that no operation follows, so the engine must prepare nothing. The
	// node's agent sets it.
	DryRun bool `json:"-"`
	// Rollback marks a preflight during a rollback, which returns to what the server had before.
	// The node's agent sets it.
	Rollback bool `json:"-"`
	// Keep is how many versions a stage leaves installed.
	Keep int `json:"keep,omitempty"`
	// To is the node that leadership goes to.
	To NodeID `json:"to,omitempty"`
	// Total, Remove and Lost form a host request: the desired number of hosts, and the names of the
	// hosts to remove and of those that were lost.
	Total  int      `json:"total,omitempty"`
	Remove []string `json:"remove,omitempty"`
	Lost   []string `json:"lost,omitempty"`
	// Roles are the roles that the hosts of a request must be able to run, with the number of
	// services that are missing.
	Roles map[string]int `json:"roles,omitempty"`
	// Group is the group of OpAddGroup.
	Group string `json:"group,omitempty"`
	// Topology is the generation of the topology that a step puts into effect, or zero.
	Topology uint64 `json:"topology,omitempty"`
}

// Target returns the target that the arguments describe.
func (a Args) Target() Target {
	return Target{Version: a.Version, RestartGeneration: a.RestartGeneration, Parameters: a.Parameters}
}

// Result is the result of an operation.
type Result struct {
	Position uint64 `json:"position,omitempty"`
	History  string `json:"history,omitempty"`
	// LowerBound reports that the data may extend beyond Position; see Instance.Unproven. It is
	// false before FormatSafeDefaults.
	LowerBound bool `json:"lowerBound,omitempty"`
	// Blockers explain why a preflight failed, why the host was not ready to stage any release, or
	// why a failed request cannot have created a host.
	Blockers []string `json:"blockers,omitempty"`
	// RestartNeeded reports that the parameters take effect only after a restart.
	RestartNeeded bool `json:"restartNeeded,omitempty"`
	// PrimaryFirst reports that the parameters must reach the primary before the replicas. If that
	// needs a restart, the primary is restarted in place.
	PrimaryFirst bool `json:"primaryFirst,omitempty"`
	// NoReturn reports that the old version cannot replicate from the new one or open its data, so
	// the rollout cannot be rolled back after the switchover.
	NoReturn bool `json:"noReturn,omitempty"`
	// Unreplicated is the primary's current Instance.Unreplicated, from a dry run's preflight.
	Unreplicated []string `json:"unreplicated,omitempty"`
	// Slots are the names of the logical replication slots that a primary had at its fence or when
	// it became a replica, or that a promotion has kept. It is nil if they are unknown, and before
	// FormatSlots.
	Slots []string `json:"slots,omitzero"`
	// Installed is the host's version of the package that a dry run has asked about, or that was
	// staged. A switch sets it only if the running server has been kept as that package's.
	Installed string `json:"installed,omitempty"`
	// LiveSource is a server of the source cluster that answered a preflight with Args.Standby.
	LiveSource string `json:"liveSource,omitempty"`
	// SetAside is the directory to which replaced data was moved.
	SetAside string `json:"setAside,omitempty"`
	// NoRoom reports that a copy has failed for lack of disk space. It requires FormatInPlace.
	NoRoom bool `json:"noRoom,omitempty"`
	// Interrupted reports that the agent exited during the step. It requires FormatInPlace.
	Interrupted bool `json:"interrupted,omitempty"`
	// Notes describe side effects that an operator should know of, in the past tense: "dropped
	// replication slot x because ...". From FormatControls on, each becomes an event, even if the
	// operation failed.
	Notes []string `json:"notes,omitempty"`
	// Backup is the result of a backup or restore step, even a failed one.
	Backup *BackupResult `json:"backup,omitempty"`
	// Major is what a step of a major upgrade has found.
	Major *MajorFindings `json:"major,omitempty"`
}

// Rule names the planner rule that produced a step.
type Rule string

// The planner's rules, in order of priority.
const (
	RulePrimary Rule = "primary"
	RuleResume  Rule = "resume"
	RuleRepair  Rule = "repair"
	RuleMembers Rule = "members"
	RuleUpgrade Rule = "upgrade"
	RuleUpkeep  Rule = "upkeep"
)

// Step is one idempotent operation on one node. Its intent is committed
// before it runs and its outcome after.
type Step struct {
	ID   uint64 `json:"id"`
	Op   Op     `json:"op"`
	Node NodeID `json:"node"`
	// Service is the name of the service; empty means the node itself.
	Service string `json:"service,omitempty"`
	Args    Args   `json:"args,omitzero"`
	// Attempt counts from 1 for each operation on a service in a rollout.
	Attempt int `json:"attempt"`
	// Deadline is measured from Since or from the current leader's election, whichever is later.
	Deadline Duration  `json:"deadline"`
	Since    time.Time `json:"since"`
	Rule     Rule      `json:"rule"`
	// Generation identifies the desired state under which the step was planned.
	Generation uint64 `json:"generation,omitempty"`
	// After is the ID of an open step that must finish first and whose result supplies this step's
	// history and position, or zero. If that step fails, this one is cancelled.
	After uint64 `json:"after,omitempty"`
	// Outcome is nil while the step is open.
	Outcome *Outcome `json:"outcome,omitempty"`
}

// Open reports whether the step has no outcome yet.
func (s Step) Open() bool { return s.Outcome == nil }

// OutcomeStatus is how a step ended.
type OutcomeStatus string

// A step that ran is done or failed. The leader closes a step as timed out
// when its deadline passed, and as cancelled when a rule withdrew it.
const (
	StatusRunning   OutcomeStatus = "running" // in answers to RunStep only, never committed
	StatusDone      OutcomeStatus = "done"
	StatusFailed    OutcomeStatus = "failed"
	StatusTimedOut  OutcomeStatus = "timed out"
	StatusCancelled OutcomeStatus = "cancelled"
)

// Outcome is the outcome of one attempt of a step.
type Outcome struct {
	Step   uint64        `json:"step"`
	Status OutcomeStatus `json:"status"`
	// Reason explains a failure. For a successful start it describes how the previous process
	// crashed, if it did.
	Reason string    `json:"reason,omitempty"`
	Result Result    `json:"result,omitzero"`
	Began  time.Time `json:"began,omitzero"`
	Ended  time.Time `json:"ended,omitzero"`
	// Told is the position that the step received from the step named in its After field.
	Told *Place `json:"told,omitempty"`
	// PriorExit accompanies a successful start from FormatControls on.
	PriorExit ProcessExit `json:"priorExit,omitempty"`
}

// ProcessExit says how a service's previous process exited.
type ProcessExit string

// The ways in which a process exits.
const (
	// ExitNormal means a clean shutdown, or that no abnormal exit is known.
	ExitNormal ProcessExit = "normal"
	// ExitAbnormal means a crash, a kill or a nonzero exit status.
	ExitAbnormal ProcessExit = "abnormal"
)

// FollowsCrash reports whether a successful start replaced a process that had exited abnormally.
func (o *Outcome) FollowsCrash() bool {
	if o.PriorExit == "" { // older agents gave a successful start a reason only after a crash
		return o.Reason != ""
	}
	return o.PriorExit == ExitAbnormal
}

// Done reports whether the step succeeded.
func (o *Outcome) Done() bool { return o != nil && o.Status == StatusDone }
