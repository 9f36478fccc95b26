package state

import (
	"slices"
	"time"

	"ferryman"
)

// maxLateAttempts is how often a replica may fail to be converted before it is cloned instead.
const maxLateAttempts = 3

// checkMajorStep allows a step of a major upgrade only at its point in the upgrade, and keeps other
// steps away from the databases that the upgrade holds.
func (a *applier) checkMajorStep(st ferryman.Step) error {
	m, args := a.s.Major, st.Args.Major
	switch {
	case m.Excludes(st):
		return refuse("a major upgrade is in charge of the node's database")
	case args == nil && st.Rule != ferryman.RuleMajor:
		return nil
	case m == nil || st.Rule != ferryman.RuleMajor:
		return refuse("internal error: the operation does not belong to a major upgrade")
	case args == nil && a.isOrdinaryStepDue(st):
		return nil
	case args == nil || args.Upgrade != m.ID || st.Op.RunsBesideService() != (st.Service == "") || !a.isMajorStepDue(st):
		return refuse("the major upgrade is in phase %s, and does not need this operation on the node", m.Phase)
	}
	return nil
}

// isOrdinaryStepDue reports whether the upgrade may use st, whose operation is not one of its own.
func (a *applier) isOrdinaryStepDue(st ferryman.Step) bool {
	m := a.s.Major
	resumes := a.s.Frozen != nil && !m.BlocksWrites() && !m.Holds(st.Node)
	switch st.Op {
	case ferryman.OpStage:
		return true
	case ferryman.OpStart:
		return resumes || m.Nodes[st.Node] == ferryman.StageReserve
	case ferryman.OpFollow:
		return resumes
	case ferryman.OpFence:
		return m.In(ferryman.MajorUndoing) && m.Undo.Alone && m.Undo.Done == "" && st.Node == m.Source && st.Args.Kill
	}
	return false
}

func (a *applier) isMajorStepDue(st ferryman.Step) bool {
	m := a.s.Major
	stage, source, primary := m.Nodes[st.Node], st.Node == m.Source, st.Node == a.s.Primary.Node
	committed := !m.Committed.IsZero() && !m.In(ferryman.MajorUndoing, ferryman.MajorUndone)
	converting := m.In(ferryman.MajorConverting) && m.Checkpoint != ferryman.Place{}
	switch st.Op {
	case ferryman.OpMajorRehearse:
		return m.In(ferryman.MajorRehearsing)
	case ferryman.OpMajorPrepare:
		return m.In(ferryman.MajorPreparing) && stage == ferryman.StageEnlisted
	case ferryman.OpMajorFence:
		return m.BlocksWrites() && source && m.Checkpoint == ferryman.Place{} && (m.Undo == nil || !m.Undo.Alone)
	case ferryman.OpMajorHalt:
		return (converting || committed) && stage == ferryman.StagePrepared && !primary
	case ferryman.OpMajorConvert:
		return converting && source && stage == ferryman.StageHalted
	case ferryman.OpMajorRelink:
		return (converting || committed) && m.History != "" && stage == ferryman.StageHalted && st.Node != m.Reserve
	case ferryman.OpMajorRevert:
		return stage == ferryman.StageReverting
	case ferryman.OpMajorActivate:
		return committed && stage == ferryman.StageConverted
	case ferryman.OpMajorReset:
		return stage == ferryman.StageObsolete && !primary
	case ferryman.OpMajorClean:
		return stage == ferryman.StageUpgraded
	case ferryman.OpMajorAnalyze:
		return committed && primary
	case ferryman.OpReserveDrop:
		return committed && primary && m.Reserve == ""
	case ferryman.OpReserveFollow:
		return m.IsReserve(st.Node) && stage == ferryman.StageHalted
	case ferryman.OpReserveCheck:
		return m.In(ferryman.MajorChecking) && stage == ferryman.StageReserve
	case ferryman.OpReserveExport:
		return m.In(ferryman.MajorUndoing) && source && m.Undo.Done == ferryman.OpMajorFence
	case ferryman.OpReserveImport:
		return m.In(ferryman.MajorUndoing) && stage == ferryman.StageReserve &&
			(m.Undo.Done == ferryman.OpFence || m.Undo.Done == ferryman.OpReserveExport)
	case ferryman.OpReservePromote:
		return stage == ferryman.StageReturning
	}
	return false
}

// stageAfter is the stage that a node has after an operation has succeeded. Empty means none.
var stageAfter = map[ferryman.Op]ferryman.MajorStage{
	ferryman.OpMajorHalt:      ferryman.StageHalted,
	ferryman.OpMajorConvert:   ferryman.StageConverted,
	ferryman.OpMajorRelink:    ferryman.StageConverted,
	ferryman.OpMajorActivate:  ferryman.StageUpgraded,
	ferryman.OpReserveFollow:  ferryman.StageReserve,
	ferryman.OpMajorRevert:    "",
	ferryman.OpMajorReset:     "",
	ferryman.OpMajorClean:     "",
	ferryman.OpReservePromote: "",
}

// majorOutcome records the outcome of st, if it is a step of a major upgrade. Each change of phase
// cancels the steps that it makes pointless, so st still applies.
func (a *applier) majorOutcome(st ferryman.Step) {
	m, result := a.s.Major, st.Outcome.Result
	if st.Args.Major == nil {
		if st.Rule == ferryman.RuleMajor && st.Op == ferryman.OpFence && st.Outcome.Done() && m.In(ferryman.MajorUndoing) {
			m.Undo.Done = st.Op
		}
		return
	}
	if !st.Outcome.Done() {
		converts := slices.Contains([]ferryman.Op{ferryman.OpMajorHalt, ferryman.OpMajorRelink, ferryman.OpMajorActivate}, st.Op)
		if converts && !m.Committed.IsZero() && st.Attempt >= maxLateAttempts && st.Node != a.s.Primary.Node {
			m.Nodes[st.Node] = ferryman.StageObsolete
		}
		return
	}
	var found ferryman.MajorFindings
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
	case ferryman.OpMajorRehearse:
		m.Findings = put(m.Findings, st.Node, found)
	case ferryman.OpMajorPrepare:
		a.prepared(st.Node, found)
	case ferryman.OpMajorFence:
		m.Checkpoint, m.Nodes[st.Node] = result.Place(), ferryman.StageHalted
	case ferryman.OpMajorConvert:
		m.History = result.History
	case ferryman.OpMajorActivate, ferryman.OpMajorReset, ferryman.OpReservePromote:
		a.s.Superseded = a.otherMembers(a.s.Superseded, st.Node)
	case ferryman.OpMajorAnalyze:
		m.Analyzed = true
		a.event("major", ferryman.EventMajorFinished, st.Node, st.ID, false,
			"the major upgrade to %s has finished, and all tables have statistics", m.To.Target.Version)
	case ferryman.OpReserveDrop:
		m.Published = false
	}
	undoSteps := []ferryman.Op{ferryman.OpReserveCheck, ferryman.OpMajorFence, ferryman.OpReserveExport, ferryman.OpReserveImport}
	if m.In(ferryman.MajorChecking, ferryman.MajorUndoing) && slices.Contains(undoSteps, st.Op) {
		m.Undo.Done, m.Undo.Losses, m.Undo.Behind = st.Op, found.Losses, found.Behind
	}
}

// prepared records a node's second findings. An approval covers only the risks that were known.
func (a *applier) prepared(node ferryman.NodeID, found ferryman.MajorFindings) {
	m := a.s.Major
	known := m.Risks()
	if slices.ContainsFunc(found.Risks, func(risk string) bool { return !slices.Contains(known, risk) }) {
		m.Approved = time.Time{}
	}
	if m.Findings = put(m.Findings, node, found); len(found.Blockers) == 0 {
		m.Nodes[node] = ferryman.StagePrepared
	}
}
