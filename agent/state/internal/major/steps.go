package major

import (
	"slices"
	"time"

	"ferryman/agent/state/internal/txn"
	"ferryman/model"
)

// maxLateAttempts is how often a replica may fail to be converted before it is cloned instead.
const maxLateAttempts = 3

// CheckStep allows a step of a major upgrade only at its point in the upgrade, and keeps other
// steps away from the databases that the upgrade holds.
func CheckStep(tx *txn.Tx, st model.Step) error {
	m, args := tx.State.Major, st.Args.Major
	switch {
	case args == nil && st.Rule != model.RuleMajor:
		return nil
	case m == nil || st.Rule != model.RuleMajor:
		return txn.Refuse("internal error: the operation does not belong to a major upgrade")
	case args == nil && isOrdinaryStepDue(tx, st):
		return nil
	case args == nil || args.Upgrade != m.ID || st.Op.RunsBesideService() != (st.Service == "") || !isStepDue(tx, st):
		return txn.Refuse("the major upgrade is in phase %s, and does not need this operation on the node", m.Phase)
	}
	return nil
}

// isOrdinaryStepDue reports whether the upgrade may use st, whose operation is not one of its own.
func isOrdinaryStepDue(tx *txn.Tx, st model.Step) bool {
	m := tx.State.Major
	resumes := tx.State.Frozen != nil && !m.BlocksWrites() && !m.Holds(st.Node)
	switch st.Op {
	case model.OpStage:
		return true
	case model.OpStart:
		return resumes || m.Nodes[st.Node] == model.StageReserve
	case model.OpFollow:
		return resumes
	case model.OpFence:
		return m.In(model.MajorUndoing) && m.Undo.Alone && m.Undo.Done == "" && st.Node == m.Source && st.Args.Kill
	}
	return false
}

func isStepDue(tx *txn.Tx, st model.Step) bool {
	m := tx.State.Major
	stage, source, primary := m.Nodes[st.Node], st.Node == m.Source, st.Node == tx.State.Primary.Node
	committed := !m.Committed.IsZero() && !m.In(model.MajorUndoing, model.MajorUndone)
	converting := m.In(model.MajorConverting) && m.Checkpoint != model.Place{}
	switch st.Op {
	case model.OpMajorRehearse:
		return m.In(model.MajorRehearsing)
	case model.OpMajorPrepare:
		return m.In(model.MajorPreparing) && stage == model.StageEnlisted
	case model.OpMajorFence:
		return m.BlocksWrites() && source && m.Checkpoint == model.Place{} && (m.Undo == nil || !m.Undo.Alone)
	case model.OpMajorHalt:
		return (converting || committed) && stage == model.StagePrepared && !primary
	case model.OpMajorConvert:
		return converting && source && stage == model.StageHalted
	case model.OpMajorRelink:
		return (converting || committed) && m.History != "" && stage == model.StageHalted && st.Node != m.Reserve
	case model.OpMajorRevert:
		return stage == model.StageReverting
	case model.OpMajorActivate:
		return committed && stage == model.StageConverted
	case model.OpMajorReset:
		return stage == model.StageObsolete && !primary
	case model.OpMajorClean:
		return stage == model.StageUpgraded
	case model.OpMajorAnalyze:
		return committed && primary
	case model.OpReserveDrop:
		return committed && primary && m.Reserve == ""
	case model.OpReserveFollow:
		return m.IsReserve(st.Node) && stage == model.StageHalted
	case model.OpReserveCheck:
		return m.In(model.MajorChecking) && stage == model.StageReserve
	case model.OpReserveExport:
		return m.In(model.MajorUndoing) && source && m.Undo.Done == model.OpMajorFence
	case model.OpReserveImport:
		return m.In(model.MajorUndoing) && stage == model.StageReserve &&
			(m.Undo.Done == model.OpFence || m.Undo.Done == model.OpReserveExport)
	case model.OpReservePromote:
		return stage == model.StageReturning
	}
	return false
}

// stageAfter is the stage that a node has after an operation has succeeded. Empty means none.
var stageAfter = map[model.Op]model.MajorStage{
	model.OpMajorHalt:      model.StageHalted,
	model.OpMajorConvert:   model.StageConverted,
	model.OpMajorRelink:    model.StageConverted,
	model.OpMajorActivate:  model.StageUpgraded,
	model.OpReserveFollow:  model.StageReserve,
	model.OpMajorRevert:    "",
	model.OpMajorReset:     "",
	model.OpMajorClean:     "",
	model.OpReservePromote: "",
}

// RecordOutcome records the outcome of st, if it is a step of a major upgrade. Each change of phase
// cancels the steps that it makes pointless, so st still applies.
func RecordOutcome(tx *txn.Tx, st model.Step) {
	m, result := tx.State.Major, st.Outcome.Result
	if st.Args.Major == nil {
		if st.Rule == model.RuleMajor && st.Op == model.OpFence && st.Outcome.Done() && m.In(model.MajorUndoing) {
			m.Undo.Done = st.Op
		}
		return
	}
	if !st.Outcome.Done() {
		converts := slices.Contains([]model.Op{model.OpMajorHalt, model.OpMajorRelink, model.OpMajorActivate}, st.Op)
		if converts && !m.Committed.IsZero() && st.Attempt >= maxLateAttempts && st.Node != tx.State.Primary.Node {
			m.Nodes[st.Node] = model.StageObsolete
		}
		return
	}
	var found model.MajorFindings
	if result.Major != nil {
		found = *result.Major
		st.Outcome.Result.Major = nil // the outcome is this command's own copy
	}
	if stage, changes := stageAfter[st.Op]; stage != "" {
		m.Nodes[st.Node] = stage
	} else if changes {
		delete(m.Nodes, st.Node)
	}
	switch st.Op {
	case model.OpMajorRehearse:
		m.Findings = txn.Put(m.Findings, st.Node, found)
	case model.OpMajorPrepare:
		recordPreparation(tx, st.Node, found)
	case model.OpMajorFence:
		m.Checkpoint, m.Nodes[st.Node] = result.Place(), model.StageHalted
	case model.OpMajorConvert:
		m.History = result.History
	case model.OpMajorActivate, model.OpMajorReset, model.OpReservePromote:
		tx.State.Superseded = tx.OtherMembers(tx.State.Superseded, st.Node)
	case model.OpMajorAnalyze:
		m.Analyzed = true
		statistics := "and all tables have statistics"
		if len(result.Notes) > 0 { // each is an event of its own
			statistics = "but ANALYZE failed on some tables, which `ferryman events` names"
		}
		tx.Event("major", model.EventMajorFinished, st.Node, st.ID, len(result.Notes) > 0,
			"the major upgrade to %s has finished, %s", m.To.Target.Version, statistics)
	case model.OpReserveDrop:
		m.Published = false
	}
	undoSteps := []model.Op{model.OpReserveCheck, model.OpMajorFence, model.OpReserveExport, model.OpReserveImport}
	if m.In(model.MajorChecking, model.MajorUndoing) && slices.Contains(undoSteps, st.Op) {
		m.Undo.Done, m.Undo.Losses, m.Undo.Behind = st.Op, found.Losses, found.Behind
	}
}

// recordPreparation records what a node found while preparing. A new risk revokes the approval.
func recordPreparation(tx *txn.Tx, node model.NodeID, found model.MajorFindings) {
	m := tx.State.Major
	known := m.Risks()
	if slices.ContainsFunc(found.Risks, func(risk string) bool { return !slices.Contains(known, risk) }) {
		m.Approved = time.Time{}
	}
	if m.Findings = txn.Put(m.Findings, node, found); len(found.Blockers) == 0 {
		m.Nodes[node] = model.StagePrepared
	}
}
