package state

import (
	"ferryman/agent/state/internal/backups"
	"ferryman/agent/state/internal/major"
	"ferryman/agent/state/internal/primary"
	"ferryman/agent/state/internal/rollout"
	"ferryman/agent/state/internal/txn"
	"ferryman/agent/state/operation"
	"ferryman/model"
	"ferryman/upgrade"
)

func applyTransition(tx *txn.Tx, t model.Transition) error {
	action := operation.Transitions[t.Kind]
	if t.Kind == model.TransitionBeginUpdate && upgrade.Paused(tx.State, tx.State.Rollout.Part(t.Part)).Open() {
		action.Despite |= operation.RolloutPause // an operator has asked for a rollback since
	}
	if err := tx.Check(action); err != nil {
		return err
	}
	switch t.Kind {
	case model.TransitionBeginUpdate:
		return rollout.BeginUpdate(tx, t)
	case model.TransitionEndUpdate:
		return rollout.EndUpdate(tx, t)
	case model.TransitionPart:
		return rollout.SetPartStatus(tx, t)
	case model.TransitionSupersede:
		return rollout.Supersede(tx)
	case model.TransitionBeginSwitchover:
		return primary.BeginSwitchover(tx, t.Node, t.By, t.Lost, "")
	case model.TransitionAbortSwitchover:
		return primary.AbortSwitchover(tx, t.Reason)
	case model.TransitionEndSwitchover:
		return primary.EndSwitchover(tx)
	case model.TransitionBeginFailover:
		return primary.BeginFailover(tx, model.Failover{Why: t.Reason, Cause: t.Cause})
	case model.TransitionAbortFailover:
		return primary.CancelFailover(tx, t.Reason)
	case model.TransitionUpdateAgent:
		return rollout.ReopenForAgent(tx, t.Node)
	case model.TransitionFenced:
		return primary.RecordFence(tx, t)
	case model.TransitionSyncReplicas:
		return primary.SetSyncReplicas(tx, t)
	case model.TransitionManageSync:
		return primary.SetManagesSync(tx, t.ManagesSync)
	case model.TransitionHistory:
		return primary.RecordHistory(tx, t)
	case model.TransitionSlots:
		return primary.RecordSlots(tx, t)
	case model.TransitionLease:
		return primary.SetLease(tx, t.Lease, t.Reason)
	case model.TransitionSuspend, model.TransitionEndSuspension, model.TransitionAcknowledgeStop:
		return primary.ChangeSuspension(tx, t)
	case model.TransitionPrimary:
		return primary.Commit(tx, t)
	case model.TransitionWant:
		return setWant(tx, t)
	case model.TransitionTemporary:
		return makeTemporary(tx, t.Node)
	case model.TransitionForget:
		forgetHalt(tx, t.Node)
		return forgetMember(tx, t.Node)
	case model.TransitionRetireHost:
		return retireHost(tx, t)
	case model.TransitionForgetRequest:
		tx.State.HostRequest = nil
	case model.TransitionEndHold:
		return endHolds(tx)
	case model.TransitionEndNodeRequest:
		return endNodeRequest(tx, t.Node, t.Reason)
	case model.TransitionTurn:
		return enterTurnPhase(tx, t)
	case model.TransitionEndTurn:
		return endTurn(tx, t)
	case model.TransitionHaltHosts:
		if tx.State.Format < model.FormatHosts {
			return txn.Refuse("an older agent in this cluster does not support work on hosts")
		}
		haltHosts(tx, t.Node, t.Reason)
	case model.TransitionEndPass:
		return completePass(tx)
	case model.TransitionShutdown:
		return advanceShutdown(tx, t)
	case model.TransitionPausePoolers, model.TransitionResumePoolers:
		return changePoolerPause(tx, t)
	case model.TransitionRunSchedule:
		return primary.RunSchedule(tx, t.Node)
	case model.TransitionDropSchedule:
		return primary.DropSchedule(tx, t.Reason)
	case model.TransitionBeginBootstrap, model.TransitionPlaceRestore, model.TransitionFenceRestore,
		model.TransitionCommitRestore, model.TransitionAbortRestore, model.TransitionEndRestore:
		return backups.AdvanceRestore(tx, t)
	case model.TransitionBeginMajor:
		return major.Begin(tx)
	case model.TransitionMajor:
		return advanceMajor(tx, t)
	case model.TransitionWayBack:
		return major.RecordWayBack(tx, t.Reason)
	case model.TransitionTopology:
		return changeTopology(tx, t)
	case model.TransitionRoleDefaults:
		return changeRoleDefaults(tx, t.RoleDefaults)
	case model.TransitionUnreplicated, model.TransitionReplicateByDefault:
		return recordUnreplicated(tx, t)
	case model.TransitionDemoteCluster:
		return demoteCluster(tx)
	case model.TransitionStandbySeeded, model.TransitionPromoteCluster, model.TransitionExpirePromotion:
		return advanceStandby(tx, t)
	case model.TransitionDefaultTLS, model.TransitionNoDefaultTLS:
		return changeDefaultTLS(tx, t.Kind == model.TransitionDefaultTLS)
	case model.TransitionKeys:
		return advanceKeyRenewal(tx)
	case model.TransitionRaiseFormat:
		if t.Format <= tx.State.Format || t.Format > Format {
			return txn.Refuse("cannot raise the cluster state's format version from %d to %d", tx.State.Format, t.Format)
		}
		tx.Event("cluster", model.EventFormatRaised, "", 0, false,
			"the cluster state was upgraded from format %d to %d; older agents can no longer run in this cluster",
			tx.State.Format, t.Format)
		tx.State.Format = t.Format
	default:
		return txn.Refuse("this agent's version does not support the requested change to the cluster state")
	}
	return nil
}

func endHolds(tx *txn.Tx) error {
	ended := false
	for _, h := range []**model.Hold{&tx.State.Paused, &tx.State.Frozen} {
		if *h != nil && !(*h).Until.IsZero() && !tx.At.Before((*h).Until) {
			*h, ended = nil, true
		}
	}
	if !ended {
		return txn.Refuse("no freeze or rollout pause has expired")
	}
	tx.ResetProgress()
	tx.Event("hold", model.EventHoldExpired, "", 0, false, "a freeze or rollout pause has ended, "+
		"because its time limit expired")
	return nil
}

func advanceMajor(tx *txn.Tx, t model.Transition) error {
	m := tx.State.Major
	leads := func(to model.MajorPhase, from ...model.MajorPhase) bool { return t.Phase == to && m.In(from...) }
	switch {
	case leads(model.MajorFinishing, model.MajorUndone):
		return takeBackUndo(tx, t.Reason)
	case !m.Open():
		return txn.Refuse("no major upgrade is in progress")
	case t.Phase == model.MajorFailed && m.Undecided():
		major.Cancel(tx, t.Reason, true)
		return rollout.SetPartStatus(tx, model.Transition{Part: model.PartDatabase, Status: model.PartHalted, Reason: t.Reason})
	case leads(model.MajorRehearsing, model.MajorRehearsing):
		major.CancelSteps(tx, "the primary has changed")
		m.Findings = nil
		major.EnterPhaseAtPrimary(tx, t.Phase)
	case leads(model.MajorRehearsed, model.MajorRehearsing, model.MajorPreparing):
		major.EndRehearsal(tx, t)
	case leads(model.MajorPreparing, model.MajorRehearsed):
		return major.Prepare(tx, t.Node)
	case leads(model.MajorComplete, model.MajorRehearsed):
		return major.FollowSource(tx)
	case leads(model.MajorConverting, model.MajorPreparing):
		return major.Fence(tx)
	case leads(model.MajorFinishing, model.MajorConverting):
		return major.Commit(tx)
	case leads(model.MajorReversible, model.MajorFinishing) && m.Analyzed && m.Reserve != "",
		leads(model.MajorComplete, model.MajorFinishing) && m.Analyzed && m.Reserve == "" && !m.Published:
		major.EnterPhase(tx, t.Phase)
	case leads(model.MajorUndoing, model.MajorChecking):
		return fenceForUndo(tx, t.Lost)
	case leads(model.MajorUndone, model.MajorUndoing):
		return commitUndo(tx)
	case leads(model.MajorFinishing, model.MajorChecking, model.MajorUndoing):
		major.GiveUpUndo(tx, t.Reason)
	default:
		return txn.Refuse("the major upgrade is in phase %s", m.Phase)
	}
	return nil
}
