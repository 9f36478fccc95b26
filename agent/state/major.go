package state

import (
	"maps"
	"slices"
	"time"

	"ferryman/internal/rules/operation"
	"ferryman/model"
)

// This file has the state machine of a major upgrade up to its commit. reserve.go has the way back,
// and major_steps.go the steps. docs/decisions/0025-major-upgrades.md has the diagram.

func (a *applier) beginMajor() error {
	pp, last := a.s.Rollout.Part(model.PartDatabase), a.s.Major
	switch {
	case a.s.Format < model.FormatOperations:
		return refuse("an older agent in this cluster does not support major upgrades")
	case !a.s.Rollout.Open() || pp.Status != model.PartOpen || !a.s.AwaitsMajorUpgrade(pp):
		return refuse("no rollout of a higher major version is in progress")
	case last.Open() || last != nil && len(last.Nodes) > 0:
		return refuse("the previous major upgrade has not ended on all nodes")
	case len(a.s.Rollout.Passages) > 0:
		return refuse("a node is being updated")
	case a.s.Primary.Epoch == 0 && a.s.Standby == nil:
		return refuse("the cluster has no primary")
	}
	a.event("major", model.EventMajorStarted, "", 0, false,
		"the rehearsal of the major upgrade from %s to %s started", pp.From.Target.Version, pp.To.Target.Version)
	a.s.Major = &model.MajorUpgrade{ID: a.s.LastEvent, From: pp.From, To: pp.To, Began: a.at}
	a.enterMajorPhaseAtPrimary(model.MajorRehearsing)
	return nil
}

func (a *applier) enterMajorPhase(phase model.MajorPhase) {
	m := a.s.Major
	m.Phase, m.Since, m.FirstStep = phase, a.at, a.s.LastStep+1
}

func (a *applier) enterMajorPhaseAtPrimary(phase model.MajorPhase) {
	a.s.Major.Source, a.s.Major.Epoch = a.s.Primary.Node, a.s.Primary.Epoch
	a.enterMajorPhase(phase)
}

// majorMove applies MoveMajor.
func (a *applier) majorMove(t model.Transition) error {
	m := a.s.Major
	leads := func(to model.MajorPhase, from ...model.MajorPhase) bool { return t.Phase == to && m.In(from...) }
	switch {
	case leads(model.MajorFinishing, model.MajorUndone):
		return a.takeUndoBack(t.Reason)
	case !m.Open():
		return refuse("no major upgrade is in progress")
	case t.Phase == model.MajorFailed && m.Undecided():
		a.cancelMajor(t.Reason, true)
		return a.part(model.Transition{Part: model.PartDatabase, Status: model.PartHalted, Reason: t.Reason})
	case leads(model.MajorRehearsing, model.MajorRehearsing):
		a.cancelMajorSteps("the primary has changed")
		m.Findings = nil
		a.enterMajorPhaseAtPrimary(t.Phase)
	case leads(model.MajorRehearsed, model.MajorRehearsing, model.MajorPreparing):
		a.rehearsed(t)
	case leads(model.MajorPreparing, model.MajorRehearsed):
		return a.prepareMajor(t.Node)
	case leads(model.MajorComplete, model.MajorRehearsed):
		return a.followMajor()
	case leads(model.MajorConverting, model.MajorPreparing):
		return a.fenceForMajor()
	case leads(model.MajorFinishing, model.MajorConverting):
		return a.commitMajor()
	case leads(model.MajorReversible, model.MajorFinishing) && m.Analyzed && m.Reserve != "",
		leads(model.MajorComplete, model.MajorFinishing) && m.Analyzed && m.Reserve == "" && !m.Published:
		a.enterMajorPhase(t.Phase)
	case leads(model.MajorUndoing, model.MajorChecking):
		return a.fenceForUndo(t.Lost)
	case leads(model.MajorUndone, model.MajorUndoing):
		return a.commitUndo()
	case leads(model.MajorFinishing, model.MajorChecking, model.MajorUndoing):
		a.giveUpUndo(t.Reason)
	default:
		return refuse("the major upgrade is in phase %s", m.Phase)
	}
	return nil
}

// rehearsed ends the rehearsal, or takes the preparation back.
func (a *applier) rehearsed(t model.Transition) {
	m := a.s.Major
	first := m.In(model.MajorRehearsing)
	a.cancelMajorSteps("the preparation was interrupted")
	a.revertMajorNodes()
	m.Reserve = t.Node
	a.enterMajorPhase(model.MajorRehearsed)
	if !first {
		a.event("major", model.EventMajorRehearsed, "", 0, true,
			"the preparation of the major upgrade was taken back: %s", t.Reason)
		return
	}
	effect := "writes will be blocked for about " + m.Downtime().String()
	if m.Source == "" {
		effect = "each node will be cloned again"
	}
	a.event("major", model.EventMajorRehearsed, "", 0, false,
		"the rehearsal of the major upgrade to %s passed; %s; %s", m.To.Target.Version, effect, a.s.DescribeWayBack())
	if a.s.Policy().MajorUpgrade.Approve == m.To.Major() && len(m.Risks()) == 0 {
		a.approveMajor()
	}
}

// continueMajor handles `ferryman rollout continue` before the commit.
func (a *applier) continueMajor() error {
	switch m := a.s.Major; {
	case m.In(model.MajorRehearsing):
		return refuse("the rehearsal of the major upgrade has not finished; approve the upgrade once " +
			"`ferryman rollout status` shows its findings")
	case !m.Approved.IsZero():
		return refuse("the major upgrade has already been approved; `ferryman status` shows what it is waiting for")
	}
	a.approveMajor()
	return nil
}

// approveMajor also requests a backup, for which the upgrade waits.
func (a *applier) approveMajor() {
	a.s.Major.Approved = a.at
	if b := a.s.BackupSet(!a.s.WritesBackups()); b != nil && b.Writable && a.s.Standby == nil {
		b.Create.Requested, b.Create.Failures = a.s.LastStep+1, 0
	}
}

func (a *applier) prepareMajor(reserve model.NodeID) error {
	m := a.s.Major
	if m.Approved.IsZero() || len(m.Nodes) > 0 {
		return refuse("the major upgrade has not been approved, or its last preparation has not been taken back")
	}
	for id, member := range a.s.Members {
		if hasService(member, a.s.Primary.Slot) && member.Want != model.WantLeaving {
			m.Nodes = put(m.Nodes, id, model.StageEnlisted)
		}
	}
	if m.Nodes[a.s.Primary.Node] == "" || reserve != "" && (m.Nodes[reserve] == "" || reserve == a.s.Primary.Node) {
		return refuse("the primary and the reserve must be two nodes that stay in the cluster")
	}
	m.Reserve = reserve
	a.enterMajorPhaseAtPrimary(model.MajorPreparing)
	return nil
}

// fenceForMajor begins the downtime.
func (a *applier) fenceForMajor() error {
	m := a.s.Major
	unprepared := slices.ContainsFunc(slices.Collect(maps.Values(m.Nodes)),
		func(stage model.MajorStage) bool { return stage != model.StagePrepared })
	switch err := a.check(operation.MajorFence); {
	case err != nil:
		return err
	case unprepared || m.Approved.IsZero() || m.Epoch != a.s.Primary.Epoch:
		return refuse("not all nodes are prepared for the upgrade of the current primary")
	}
	a.cancelSteps("a major upgrade is stopping the databases", func(st model.Step) bool {
		return st.Service != "" || st.Op.InBackupLane() || st.Op == model.OpUpkeepStop
	})
	m.Fenced = a.at
	a.enterMajorPhase(model.MajorConverting)
	a.event("major", model.EventMajorFenced, m.Source, 0, false,
		"stopping the primary %s for the major upgrade to %s", a.name(m.Source), m.To.Target.Version)
	return nil
}

// commitMajor makes the converted data the cluster's, in a new epoch that shares no history with
// the previous ones. Each node counts as superseded until its data are of the new version.
func (a *applier) commitMajor() error {
	m, p := a.s.Major, a.s.Primary
	replicas, converted := 0, 0
	for id, stage := range m.Nodes {
		if id != m.Source && id != m.Reserve {
			if replicas++; stage == model.StageConverted {
				converted++
			}
		}
	}
	switch {
	case m.Nodes[m.Source] != model.StageConverted || m.Epoch != p.Epoch:
		return refuse("the primary's data have not been converted")
	case m.Reserve != "" && m.Nodes[m.Reserve] != model.StageHalted:
		return refuse("the reserve %s has not stopped at the primary's final position", a.name(m.Reserve))
	case converted < min(replicas, 1):
		return refuse("no replica has the converted data yet")
	}
	a.supersedeAllBut("")
	for _, id := range a.s.Superseded {
		if m.Nodes[id] == "" && hasService(a.s.Members[id], p.Slot) { // it joined during the preparation, or is leaving
			m.Nodes[id] = model.StageObsolete
		}
	}
	a.s.Primary = model.Primary{
		Node: p.Node, Slot: p.Slot, Epoch: p.Epoch + 1, Since: a.at, Before: m.History, Lease: a.nextLease(p.Node),
		Granted: p.Granted, SyncReplicas: min(p.SyncReplicas, a.s.Accepted.Document.Database.Guarantees()),
	}
	m.Committed, m.Published = a.at, m.Reserve != ""
	a.adoptMajorVersion(m.To)
	a.enterMajorPhase(model.MajorFinishing)
	a.event("major", model.EventMajorCommitted, p.Node, 0, false,
		"the data were converted to %s in %s; %s stays the primary (epoch %d)", m.To.Target.Version,
		a.at.Sub(m.Fenced).Round(100*time.Millisecond), a.name(p.Node), a.s.Primary.Epoch)
	return nil
}

// adoptMajorVersion makes goal the only one that the data allow, and has a full backup taken.
func (a *applier) adoptMajorVersion(goal model.Goal) {
	a.s.Complete = put(a.s.Complete, model.PartDatabase, goal)
	delete(a.s.Previous, model.PartDatabase)
	a.s.NodeRequests = nil
	a.resetProgress()
	for _, b := range a.s.BackupSets() {
		b.FullFrom, b.Create.Failures = a.s.LastStep+1, 0
	}
}

// cancelMajor ends an upgrade that has not been committed, if there is one.
func (a *applier) cancelMajor(reason string, failed bool) {
	m := a.s.Major
	if !m.Undecided() {
		return
	}
	a.cancelMajorSteps("the major upgrade has ended")
	a.revertMajorNodes()
	m.Reason, m.Reserve = reason, ""
	a.enterMajorPhase(model.MajorFailed)
	a.event("major", model.EventMajorFinished, "", 0, failed,
		"the major upgrade to %s did not take place, and the cluster stays on %s: %s",
		m.To.Target.Version, m.From.Target.Version, reason)
}

func (a *applier) revertMajorNodes() {
	for id := range a.s.Major.Nodes {
		a.s.Major.Nodes[id] = model.StageReverting
	}
}

func (a *applier) cancelMajorSteps(reason string) {
	a.cancelSteps(reason, func(st model.Step) bool { return st.Rule == model.RuleMajor })
}

// checkNotHeld refuses to make a node the primary whose data the upgrade has yet to deal with.
func (a *applier) checkNotHeld(id model.NodeID) error {
	switch m := a.s.Major; {
	case m.IsReserve(id):
		return refuse("%s is the reserve and runs the old major version; only `ferryman rollout undo` "+
			"makes it the primary", a.name(id))
	case m.Holds(id) && a.s.IsSuperseded(id):
		return refuse("the data on %s are not of the cluster's major version yet; choose another node, or "+
			"wait for the major upgrade", a.name(id))
	}
	return nil
}

// checkNotInMajor refuses a request for a database that only the upgrade's operations may touch.
func (a *applier) checkNotInMajor(id model.NodeID) error {
	switch m := a.s.Major; {
	case m.IsReserve(id):
		return refuse("%s", operation.ExplainReserve(&a.s))
	case m.Holds(id):
		return refuse("a major upgrade has yet to deal with the data on %s; `ferryman status` shows what it is "+
			"waiting for", a.name(id))
	}
	return nil
}

// interruptMajorForPause takes back a preparation or an undo that has not stopped anything yet.
// After the pause, its checks would be out of date and nobody would expect the downtime.
func (a *applier) interruptMajorForPause() {
	switch m := a.s.Major; {
	case m.In(model.MajorPreparing):
		a.rehearsed(model.Transition{Node: m.Reserve, Reason: "Ferryman was paused"})
	case m.In(model.MajorChecking):
		a.giveUpUndo("Ferryman was paused")
	}
	a.sealUndo()
}

// abandonConversions has the replicas cloned that a committed upgrade has yet to make startable.
func (a *applier) abandonConversions() {
	m := a.s.Major
	if m == nil || m.Committed.IsZero() {
		return
	}
	late := []model.MajorStage{model.StagePrepared, model.StageHalted, model.StageConverted}
	for id, stage := range m.Nodes {
		if id != m.Reserve && slices.Contains(late, stage) {
			m.Nodes[id] = model.StageObsolete
			a.cancelSteps("the node will be cloned instead", func(st model.Step) bool {
				return st.Node == id && st.Rule == model.RuleMajor
			})
		}
	}
}

// forgetMajorNode takes a member that has left out of the upgrade.
func (a *applier) forgetMajorNode(id model.NodeID) {
	if m := a.s.Major; m != nil {
		if m.IsReserve(id) {
			a.dropReserve("has left the cluster", true)
		}
		delete(m.Nodes, id)
	}
}
