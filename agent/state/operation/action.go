package operation

import (
	"fmt"
	"slices"
	"time"

	"ferryman/model"
)

// An Action is a request, transition, step or planner rule. The zero value is always admitted.
type Action struct {
	Needs Claim
	// Despite are the phases that the action preempts or runs beside, whatever they claim.
	Despite Set
	// Stalled are the phases that it preempts once they have lasted for switchoverTimeout.
	Stalled Set
	// For is the rule that the action serves. A freeze admits it if that rule finishes a role
	// change.
	For model.Rule
}

// Managed is what ordinary work needs: a cluster that is neither paused nor frozen.
const Managed = Databases | Changes

// The actions that do not correspond to one kind of request, transition or step.
var (
	BeginSwitchover = Action{Needs: Managed | PrimaryRole}
	ForcedFailover  = Action{Needs: Databases | PrimaryRole, Despite: Switchover | RestoreFencing | RestoreStarting | MajorResuming}
	AutoFailover    = Action{Needs: Managed | PrimaryRole, Despite: ForcedFailover.Despite}
	RelyOnPrimary   = Action{Needs: PrimaryRole, Despite: Restore}
	Backup          = Action{Needs: Databases | Repository}
	// MajorWork is the upgrade's own work, which a freeze must not stop halfway.
	MajorWork = Action{Needs: Databases, Despite: MajorStopped}
	// MajorFence stops the primary for a major upgrade, and MajorUndo for undoing one.
	MajorFence = Action{Needs: Managed | PrimaryRole | Data | Updates, Despite: MajorRehearsing}
	MajorUndo  = Action{Needs: Managed | PrimaryRole | Data | Hosts, Despite: MajorReserve}
	// MajorUndoAlone undoes one without a working primary.
	MajorUndoAlone = Action{Needs: MajorUndo.Needs, Despite: MajorReserve | MajorResuming | Failover}
	// TakeDown grants a turn or stops the cluster. A rollout pause holds only what Ferryman starts.
	TakeDown = Action{Needs: Managed | PrimaryRole | Updates | Repository, Despite: RolloutPause}
)

// ChangesClaims reports whether a transition can forbid steps that were allowed before it. Apply
// runs the transitions of a command first, so such steps must be planned before or after it.
func ChangesClaims(t model.Transition) bool {
	return t.Kind == model.TransitionMajor || t.Kind == model.TransitionTurn || t.Kind == model.TransitionShutdown ||
		t.Kind == model.TransitionTemporary
}

// Requests has the action of each request that an operation can exclude.
var Requests = map[model.RequestKind]Action{
	// A pause may interrupt a stalled role change, but not a recent one, which will restore writes.
	model.RequestUnmanage:     {Needs: PrimaryRole, Despite: RestoreLoading, Stalled: Switchover | Failover | Restore | MajorResuming},
	model.RequestRestore:      {Needs: Managed | Data | Hosts, Stalled: restoreCommitted},
	model.RequestAdopt:        {Needs: Data},
	model.RequestUndo:         {Needs: Version},
	model.RequestFailover:     {Needs: Databases},
	model.RequestReinit:       {Needs: Managed},
	model.RequestRestartNode:  {Needs: Managed},
	model.RequestTurn:         {Needs: Managed, Despite: MajorStopped},
	model.RequestBackup:       Backup,
	model.RequestFullBackup:   Backup,
	model.RequestVerifyBackup: Backup,
	model.RequestListBackups:  Backup,

	model.RequestReclaimBackups: Backup,
	model.RequestUndoMajor:      {Needs: Managed | Data, Despite: MajorReserve | MajorResuming},
	model.RequestReleaseReserve: {Needs: Managed | PrimaryRole},
}

// Transitions has the action of each transition that an operation can exclude.
var Transitions = map[model.TransitionKind]Action{
	model.TransitionPrimary:         {Needs: Databases},
	model.TransitionLease:           {Needs: Databases | Lease},
	model.TransitionSuspend:         {Needs: Databases | Lease},
	model.TransitionSyncReplicas:    {Needs: Lease},
	model.TransitionManageSync:      {Needs: Lease},
	model.TransitionHistory:         RelyOnPrimary,
	model.TransitionBeginUpdate:     {Needs: Managed | Updates},
	model.TransitionBeginBootstrap:  {Needs: Databases | Repository},
	model.TransitionFenceRestore:    {Needs: Changes | PrimaryRole},
	model.TransitionDemoteCluster:   {Needs: Managed | PrimaryRole | Repository},
	model.TransitionStandbySeeded:   {Needs: Managed},
	model.TransitionPromoteCluster:  {Needs: Managed},
	model.TransitionExpirePromotion: {Needs: Managed},
	model.TransitionBeginMajor:      {Needs: Managed | Updates},
	model.TransitionMajor:           MajorWork,
}

// Step returns the action of a step that a rule proposes.
func Step(op model.Op, rule model.Rule) Action {
	if rule == model.RuleMajor {
		return MajorWork
	}
	a := Action{Needs: Managed, For: rule}
	switch op {
	case model.OpPromote, model.OpUnfence:
		a.Needs |= Writes
	case model.OpClone, model.OpFollow, model.OpRewind:
		a.Needs |= Replication
	case model.OpBackupPrepare, model.OpBackupCreate, model.OpBackupVerify, model.OpBackupExpire:
		a.Needs, a.Despite = Backup.Needs, RestorePreparing.If(op == model.OpBackupPrepare)
	case model.OpRestoreCopy, model.OpRestoreDiscard:
		a.Needs = Databases
	case model.OpSync: // no hold leaves commits waiting for an absent replica
		a.Despite = (Pause | Freeze).If(rule == model.RuleResume)
	case model.OpShutdown:
		a.Needs, a.Despite = Databases, Stopped
	}
	return a
}

// Conflict returns the operation among the active phases that excludes a, or nil.
func Conflict(active Set, a Action) *Operation {
	if active&Freeze != 0 && slices.ContainsFunc(table, func(op Operation) bool {
		return op.claims(active, PrimaryRole) && slices.Contains(op.finishers, a.For)
	}) {
		a.Despite |= Freeze
	}
	for i := range table {
		if table[i].claims(active&^a.Despite, a.Needs) {
			return &table[i]
		}
	}
	return nil
}

func (op *Operation) claims(active Set, c Claim) bool {
	return slices.ContainsFunc(op.phases, func(p phase) bool { return p.set&active != 0 && p.claims&c != 0 })
}

// Admit returns an error that wraps model.ErrRefused if an operation in s excludes a.
func Admit(s *model.State, now time.Time, a Action) error {
	active := Active(s)
	if Conflict(active, a) == nil {
		return nil
	}
	timeout := s.Policy().SwitchoverTimeout
	old := func(began time.Time) bool { return now.Sub(began) >= timeout.Std() }
	stalled := Switchover.If(s.Switchover != nil && old(s.Switchover.Began)) |
		Failover.If(s.Failover != nil && old(s.Failover.Began)) | Restore.If(s.Restore != nil && old(s.Restore.Since)) |
		MajorResuming.If(s.Major != nil && old(s.Major.Since))
	switch op := Conflict(active&^(stalled&a.Stalled), a); {
	case op == nil:
		return nil
	case Conflict(active&^a.Stalled, a) == nil:
		return fmt.Errorf("%w: a %s is in progress; retry when it has finished, or has stalled for %s",
			model.ErrRefused, op.Name, timeout)
	default:
		return fmt.Errorf("%w: %s", model.ErrRefused, op.Explain(s).Reason)
	}
}
