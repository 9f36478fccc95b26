package model

import (
	"slices"
	"time"
)

// Part is one half of a rollout. Agents are updated before databases, and each part completes or
// rolls back independently.
type Part string

// The parts of a rollout, in order.
const (
	PartAgents   Part = "agents"
	PartDatabase Part = "database"
)

// Parts lists the parts in order.
var Parts = [...]Part{PartAgents, PartDatabase}

// Rollout is the transition of the cluster from one desired state to the next.
type Rollout struct {
	Generation uint64                `json:"generation"`
	Opened     time.Time             `json:"opened"`
	Ended      time.Time             `json:"ended,omitzero"`
	Parts      map[Part]PartProgress `json:"parts"`
	// Updates are the node updates in progress.
	Updates map[NodeID]NodeUpdate `json:"passages,omitempty"`
}

// Open reports whether the rollout is unfinished.
func (r *Rollout) Open() bool { return r != nil && r.Ended.IsZero() }

// ChangesTemplate reports whether the rollout has yet to finish a change of the hosts' template,
// even if it has halted.
func (r *Rollout) ChangesTemplate() bool {
	part := r.Part(PartDatabase)
	return r.Open() && !part.First && !part.Status.Done() && part.To.Template != part.From.Template
}

// Supersedable reports whether a new rollout may start now: between node updates, and not during a
// rollback. A halted part does not prevent it.
func (r *Rollout) Supersedable() bool {
	if !r.Open() {
		return true
	}
	for _, pp := range r.Parts {
		if pp.Status == PartReverting {
			return false
		}
	}
	for _, p := range r.Updates {
		if r.Parts[p.Part].Status != PartHalted {
			return false
		}
	}
	return true
}

// Overtaken reports whether the desired version has changed during the cluster's first database
// rollout, after that rollout began to start services.
func (s State) Overtaken() bool {
	pp := s.Rollout.Part(PartDatabase)
	return pp.First && pp.Status == PartOpen && pp.To.Target.Version != s.Desired(PartDatabase).Target.Version &&
		slices.ContainsFunc(s.Steps, func(st Step) bool { return st.Op == OpStart })
}

// Of reports whether st belongs to the part pp. Steps from before `rollout continue` count too,
// because that command resets the attempts but keeps the preflight results.
func (s State) Of(pp PartProgress, st Step) bool {
	return st.ID >= pp.FirstStep || s.Rollout != nil && !st.Since.Before(s.Rollout.Opened)
}

// NoReturn reports whether the previous version cannot read the new version's data, according to a
// preflight for the part or to the traits of a role.
func (s State) NoReturn(pp PartProgress) bool {
	return s.Converted(pp) || len(s.irreversible(pp)) > 0 || slices.ContainsFunc(s.Steps, func(st Step) bool {
		return s.Of(pp, st) && st.Op == OpPreflight && st.Outcome.Done() && st.Outcome.Result.NoReturn
	})
}

// Beyond reports whether a part can no longer be rolled back: the primary, or a service that cannot
// be downgraded, runs the new version, whose data the previous one cannot read.
func (s State) Beyond(pp PartProgress) bool {
	if s.Converted(pp) {
		return true
	}
	if s.Topology != nil {
		return s.startedIrreversibly(pp)
	}
	version := ""
	for _, c := range pp.Finished {
		if c.Node == s.Primary.Node {
			version = c.Version
		}
	}
	for _, st := range s.Steps { // its update may be unfinished or abandoned
		if s.Of(pp, st) && st.Node == s.Primary.Node && st.Service == s.Primary.Slot && st.Op == OpStart && st.Outcome.Done() {
			version = st.Args.Version
		}
	}
	return version != "" && version == pp.To.Target.Version && s.NoReturn(pp)
}

// Part returns one part of the rollout, or the zero value if r is nil.
func (r *Rollout) Part(p Part) PartProgress {
	if r == nil {
		return PartProgress{}
	}
	return r.Parts[p]
}

// PartStatus is the status of one part of a rollout.
type PartStatus string

// A part is in progress, rolling back, halted until an operator acts, or finished.
const (
	PartOpen       PartStatus = "open"
	PartReverting  PartStatus = "reverting"
	PartHalted     PartStatus = "halted"
	PartComplete   PartStatus = "complete"
	PartReverted   PartStatus = "reverted"
	PartSuperseded PartStatus = "superseded"
)

// Done reports whether the part needs no more steps.
func (s PartStatus) Done() bool {
	return s == PartComplete || s == PartReverted || s == PartSuperseded
}

// PartProgress is one part of a rollout.
type PartProgress struct {
	Status PartStatus `json:"status"`
	// To is the desired goal, and From the last complete one.
	To   Goal `json:"to"`
	From Goal `json:"from"`
	// First reports that there is no previous version to roll back to.
	First bool `json:"first,omitempty"`
	// Reason is why the part is rolling back or halted.
	Reason string `json:"reason,omitempty"`
	// Progress is when the part started or last finished a node update.
	Progress time.Time `json:"progress"`
	// FirstStep is the lowest step ID that can belong to the current status.
	FirstStep uint64 `json:"firstStep"`
	// Finished are the finished node updates, in order.
	Finished []FinishedUpdate `json:"carried,omitempty"`
	// Continue records `ferryman rollout continue`, which skips the bake time or finalizes.
	Continue bool `json:"continue,omitempty"`
	// Requested is when an operator asked for the rollback. It requires FormatOperations.
	Requested time.Time `json:"requested,omitzero"`
}

// Goal returns the goal to which the part is now updating nodes.
func (p PartProgress) Goal() Goal {
	if p.Status == PartReverting || p.Status == PartReverted {
		return p.From
	}
	return p.To
}

// NodeUpdate is the update of one service or agent. Its next step is derived from the observed
// state. A node has at most one at a time.
type NodeUpdate struct {
	Part Part `json:"part"`
	// Service is the name of the service being updated. It is empty for an agent, and before
	// FormatKeys, when all services of a node were updated together.
	Service string    `json:"service,omitempty"`
	Began   time.Time `json:"began"`
	// FirstStep is the lowest step ID that can belong to the update.
	FirstStep uint64 `json:"firstStep"`
	// BootID is the agent's boot ID when the update started.
	BootID string `json:"bootID,omitempty"`
	// Voter reports that the node was a Raft voter when the update started.
	Voter bool `json:"voter,omitempty"`
	// Goal is the target of the update. It changes only if the part is rolled back.
	Goal Goal `json:"goal"`
}

// FinishedUpdate is a finished node update.
type FinishedUpdate struct {
	Node    NodeID    `json:"node"`
	Service string    `json:"service,omitempty"` // as in NodeUpdate
	Began   time.Time `json:"began"`
	Ended   time.Time `json:"ended"`
	// Version is the version to which the node was updated.
	Version string `json:"version,omitempty"`
}

// TransitionKind names a change of the replicated state that is not a step.
type TransitionKind string

// The transitions that the planner proposes. state.Apply refuses unsafe ones.
const (
	TransitionBeginUpdate     TransitionKind = "begin-passage"
	TransitionEndUpdate       TransitionKind = "end-passage"
	TransitionPart            TransitionKind = "part"             // Part goes to Status for Reason
	TransitionSupersede       TransitionKind = "supersede"        // start the rollout of the current desired state
	TransitionUpdateAgent     TransitionKind = "carry-agents"     // reopen the rollout to update Node's agent
	TransitionBeginSwitchover TransitionKind = "begin-switchover" // from the primary to Node
	TransitionAbortSwitchover TransitionKind = "back-switchover"  // abort the switchover, for Reason
	TransitionEndSwitchover   TransitionKind = "end-switchover"   // remove the completed or aborted switchover
	TransitionBeginFailover   TransitionKind = "begin-failover"   // start a failover and stop granting the lease
	TransitionAbortFailover   TransitionKind = "back-failover"    // cancel the failover, for Reason
	TransitionFenced          TransitionKind = "fenced"           // the old primary accepts no writes
	TransitionSyncReplicas    TransitionKind = "sync-replicas"    // SyncReplicas replicas confirm each write
	TransitionManageSync      TransitionKind = "manage-sync"      // set State.ManagesSync
	TransitionHistory         TransitionKind = "history"          // the primary's history changed within the epoch
	TransitionPrimary         TransitionKind = "primary"          // Node is the primary of Epoch: the commit point
	TransitionLease           TransitionKind = "lease"            // the primary's lease is Lease; none ends it
	TransitionWant            TransitionKind = "want"             // set Node's Want to Want, for Reason
	TransitionForget          TransitionKind = "forget"           // remove Node from the members
	TransitionEndHold         TransitionKind = "end-hold"         // a rollout pause or freeze expired
	TransitionForgetRequest   TransitionKind = "forget-request"   // the host request was met, or is void
	TransitionRaiseFormat     TransitionKind = "raise-format"     // all agents understand Format
	TransitionKeys            TransitionKind = "keys"             // advance the key rotation
)

// Transition is a change of the replicated state that is not a step.
type Transition struct {
	Kind   TransitionKind `json:"kind"`
	Node   NodeID         `json:"node,omitempty"`
	Slot   string         `json:"slot,omitempty"`
	Part   Part           `json:"part,omitempty"`
	Status PartStatus     `json:"status,omitempty"`
	Want   Want           `json:"want,omitempty"`
	Epoch  uint64         `json:"epoch,omitempty"`
	Format uint32         `json:"format,omitempty"`
	Goal   Goal           `json:"goal,omitzero"`
	BootID string         `json:"bootID,omitempty"`
	Voter  bool           `json:"voter,omitempty"`
	// Lost reports that Node is permanently unreachable, that its update was abandoned or ended at
	// the interim Goal, or that writes are or may be lost.
	Lost   bool   `json:"lost,omitempty"`
	By     string `json:"by,omitempty"`
	Reason string `json:"reason,omitempty"`
	// Loss accompanies a TransitionWant that reports data loss and is copied to its event. It is
	// dropped from the Raft log before FormatControls, so Reason must name the node and print both
	// places.
	Loss Loss `json:"loss,omitzero"`
	// Lease accompanies TransitionLease.
	Lease *Lease `json:"lease,omitempty"`
	// Expired accompanies TransitionFenced: the leader has waited for every lease of the old
	// primary to expire.
	Expired      bool `json:"expired,omitempty"`
	SyncReplicas int  `json:"syncReplicas,omitempty"`
	// Asynchronous accompanies TransitionSyncReplicas and replaces State.Asynchronous.
	Asynchronous []NodeID `json:"asynchronous,omitempty"`
	// ManagesSync accompanies TransitionManageSync.
	ManagesSync bool `json:"managesSync,omitempty"`
	// InPlace accompanies TransitionPlaceRestore; see Restore.Overwritten.
	InPlace bool `json:"inPlace,omitempty"`
	// History accompanies TransitionHistory.
	History string `json:"history,omitempty"`
	// Topology accompanies TransitionTopology.
	Topology *Topology `json:"topology,omitempty"`
	// RoleDefaults is for TransitionRoleDefaults.
	RoleDefaults map[string]string `json:"roleDefaults,omitempty"`
	// Phase accompanies TransitionMajor.
	Phase MajorPhase `json:"phase,omitempty"`
	// Maintenance accompanies TransitionWant to maintenance.
	Maintenance *Maintenance `json:"maintenance,omitempty"`
	// Cause accompanies TransitionBeginFailover, and PassedOver TransitionPrimary. Both require
	// FormatCauses.
	Cause      FailoverCause `json:"cause,omitempty"`
	PassedOver NodeID        `json:"passedOver,omitempty"`
	// Kept accompanies the TransitionPrimary of a failover. It requires FormatConsents.
	Kept KeptWrites `json:"kept,omitzero"`
	// Defects is Turn.Defects, for the TransitionTurn that begins a turn. It requires
	// FormatConsents.
	Defects string `json:"defects,omitempty"`
	// Slots accompanies TransitionSlots.
	Slots *SlotRecord `json:"slots,omitempty"`
	// For accompanies TransitionPausePoolers.
	For Duration `json:"for,omitempty"`
	// TurnPhase accompanies TransitionTurn, and Shutdown TransitionShutdown.
	TurnPhase TurnPhase     `json:"turn,omitempty"`
	Shutdown  ShutdownPhase `json:"shutdown,omitempty"`
}
