package state

import (
	"maps"
	"slices"
	"time"

	"ferryman"
	"ferryman/internal/operation"
)

// This file has the state machine of a major upgrade up to its commit. reserve.go has the way back,
// and major_steps.go the steps. docs/decisions/0025-major-upgrades.md has the diagram.

func (a *applier) beginMajor() error {
	pp, last := a.s.Rollout.Part(ferryman.PartDatabase), a.s.Major
	switch {
	case a.s.Format < ferryman.FormatOperations:
		return refuse("an older agent in this cluster does not support major upgrades")
	case !a.s.Rollout.Open() || pp.Status != ferryman.PartOpen || !a.s.AwaitsMajorUpgrade(pp):
		return refuse("no rollout of a higher major version is in progress")
	case last.Open() || last != nil && len(last.Nodes) > 0:
		return refuse("the previous major upgrade has not ended on all nodes")
	case len(a.s.Rollout.Passages) > 0:
		return refuse("a node is being updated")
	case a.s.Primary.Epoch == 0 && a.s.Standby == nil:
		return refuse("the cluster has no primary")
	}
	a.event("major", ferryman.EventMajorStarted, "", 0, false,
		"the rehearsal of the major upgrade from %s to %s started", pp.From.Target.Version, pp.To.Target.Version)
	a.s.Major = &ferryman.MajorUpgrade{ID: a.s.LastEvent, From: pp.From, To: pp.To, Began: a.at}
	a.enterMajorPhaseAtPrimary(ferryman.MajorRehearsing)
	return nil
}

func (a *applier) enterMajorPhase(phase ferryman.MajorPhase) {
	m := a.s.Major
	m.Phase, m.Since, m.FirstStep = phase, a.at, a.s.LastStep+1
}

func (a *applier) enterMajorPhaseAtPrimary(phase ferryman.MajorPhase) {
	a.s.Major.Source, a.s.Major.Epoch = a.s.Primary.Node, a.s.Primary.Epoch
	a.enterMajorPhase(phase)
}

// majorMove applies MoveMajor.
func (a *applier) majorMove(t ferryman.Transition) error {
	m := a.s.Major
	leads := func(to ferryman.MajorPhase, from ...ferryman.MajorPhase) bool { return t.Phase == to && m.In(from...) }
	switch {
	case leads(ferryman.MajorFinishing, ferryman.MajorUndone):
		return a.takeUndoBack(t.Reason)
	case !m.Open():
		return refuse("no major upgrade is in progress")
	case t.Phase == ferryman.MajorFailed && m.Undecided():
		a.cancelMajor(t.Reason, true)
		return a.part(ferryman.Transition{Part: ferryman.PartDatabase, Status: ferryman.PartHalted, Reason: t.Reason})
	case leads(ferryman.MajorRehearsing, ferryman.MajorRehearsing):
		a.cancelMajorSteps("the primary has changed")
		m.Findings = nil
		a.enterMajorPhaseAtPrimary(t.Phase)
	case leads(ferryman.MajorRehearsed, ferryman.MajorRehearsing, ferryman.MajorPreparing):
		a.rehearsed(t)
	case leads(ferryman.MajorPreparing, ferryman.MajorRehearsed):
		return a.prepareMajor(t.Node)
	case leads(ferryman.MajorComplete, ferryman.MajorRehearsed):
		return a.followMajor()
	case leads(ferryman.MajorConverting, ferryman.MajorPreparing):
		return a.fenceForMajor()
	case leads(ferryman.MajorFinishing, ferryman.MajorConverting):
		return a.commitMajor()
	case leads(ferryman.MajorReversible, ferryman.MajorFinishing) && m.Analyzed && m.Reserve != "",
		leads(ferryman.MajorComplete, ferryman.MajorFinishing) && m.Analyzed && m.Reserve == "" && !m.Published:
		a.enterMajorPhase(t.Phase)
	case leads(ferryman.MajorUndoing, ferryman.MajorChecking):
		return a.fenceForUndo(t.Lost)
	case leads(ferryman.MajorUndone, ferryman.MajorUndoing):
		return a.commitUndo()
	case leads(ferryman.MajorFinishing, ferryman.MajorChecking, ferryman.MajorUndoing):
		a.giveUpUndo(t.Reason)
	default:
		return refuse("the major upgrade is in phase %s", m.Phase)
	}
	return nil
}

// rehearsed ends the rehearsal, or takes the preparation back.
func (a *applier) rehearsed(t ferryman.Transition) {
	m := a.s.Major
	first := m.In(ferryman.MajorRehearsing)
	a.cancelMajorSteps("the preparation was interrupted")
	a.revertMajorNodes()
	m.Reserve = t.Node
	a.enterMajorPhase(ferryman.MajorRehearsed)
	if !first {
		a.event("major", ferryman.EventMajorRehearsed, "", 0, true,
			"the preparation of the major upgrade was taken back: %s", t.Reason)
		return
	}
	effect := "writes will be blocked for about " + m.Downtime().String()
	if m.Source == "" {
		effect = "each node will be cloned again"
	}
	a.event("major", ferryman.EventMajorRehearsed, "", 0, false,
		"the rehearsal of the major upgrade to %s passed; %s; %s", m.To.Target.Version, effect, a.s.DescribeWayBack())
	if a.s.Policy().MajorUpgrade.Approve == m.To.Major() && len(m.Risks()) == 0 {
		a.approveMajor()
	}
}

// continueMajor handles `ferryman rollout continue` before the commit.
func (a *applier) continueMajor() error {
	switch m := a.s.Major; {
	case m.In(ferryman.MajorRehearsing):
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

func (a *applier) prepareMajor(reserve ferryman.NodeID) error {
	m := a.s.Major
	if m.Approved.IsZero() || len(m.Nodes) > 0 {
		return refuse("the major upgrade has not been approved, or its last preparation has not been taken back")
	}
	for id, member := range a.s.Members {
		if hasService(member, a.s.Primary.Slot) && member.Want != ferryman.WantLeaving {
			m.Nodes = put(m.Nodes, id, ferryman.StageEnlisted)
		}
	}
	if m.Nodes[a.s.Primary.Node] == "" || reserve != "" && (m.Nodes[reserve] == "" || reserve == a.s.Primary.Node) {
		return refuse("the primary and the reserve must be two nodes that stay in the cluster")
	}
	m.Reserve = reserve
	a.enterMajorPhaseAtPrimary(ferryman.MajorPreparing)
	return nil
}

// fenceForMajor begins the downtime.
func (a *applier) fenceForMajor() error {
	m := a.s.Major
	unprepared := slices.ContainsFunc(slices.Collect(maps.Values(m.Nodes)),
		func(stage ferryman.MajorStage) bool { return stage != ferryman.StagePrepared })
	switch err := a.check(operation.MajorFence); {
	case err != nil:
		return err
	case unprepared || m.Approved.IsZero() || m.Epoch != a.s.Primary.Epoch:
		return refuse("not all nodes are prepared for the upgrade of the current primary")
	}
	a.cancelSteps("a major upgrade is stopping the databases", func(st ferryman.Step) bool {
		return st.Service != "" || st.Op.InBackupLane() || st.Op == ferryman.OpUpkeepStop
	})
	m.Fenced = a.at
	a.enterMajorPhase(ferryman.MajorConverting)
	a.event("major", ferryman.EventMajorFenced, m.Source, 0, false,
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
			if replicas++; stage == ferryman.StageConverted {
				converted++
			}
		}
	}
	switch {
	case m.Nodes[m.Source] != ferryman.StageConverted || m.Epoch != p.Epoch:
		return refuse("the primary's data have not been converted")
	case m.Reserve != "" && m.Nodes[m.Reserve] != ferryman.StageHalted:
		return refuse("the reserve %s has not stopped at the primary's final position", a.name(m.Reserve))
	case converted < min(replicas, 1):
		return refuse("no replica has the converted data yet")
	}
	a.supersedeAllBut("")
	for _, id := range a.s.Superseded {
		if m.Nodes[id] == "" && hasService(a.s.Members[id], p.Slot) { // it joined during the preparation, or is leaving
			m.Nodes[id] = ferryman.StageObsolete
		}
	}
	a.s.Primary = ferryman.Primary{
		Node: p.Node, Slot: p.Slot, Epoch: p.Epoch + 1, Since: a.at, Before: m.History, Lease: a.nextLease(p.Node),
		Granted: p.Granted, SyncReplicas: min(p.SyncReplicas, a.s.Accepted.Document.Database.Guarantees()),
	}
	m.Committed, m.Published = a.at, m.Reserve != ""
	a.adoptMajorVersion(m.To)
	a.enterMajorPhase(ferryman.MajorFinishing)
	a.event("major", ferryman.EventMajorCommitted, p.Node, 0, false,
		"the data were converted to %s in %s; %s stays the primary (epoch %d)", m.To.Target.Version,
		a.at.Sub(m.Fenced).Round(100*time.Millisecond), a.name(p.Node), a.s.Primary.Epoch)
	return nil
}

// adoptMajorVersion makes goal the only one that the data allow, and has a full backup taken.
func (a *applier) adoptMajorVersion(goal ferryman.Goal) {
	a.s.Complete = put(a.s.Complete, ferryman.PartDatabase, goal)
	delete(a.s.Previous, ferryman.PartDatabase)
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
	a.enterMajorPhase(ferryman.MajorFailed)
	a.event("major", ferryman.EventMajorFinished, "", 0, failed,
		"the major upgrade to %s did not take place, and the cluster stays on %s: %s",
		m.To.Target.Version, m.From.Target.Version, reason)
}

func (a *applier) revertMajorNodes() {
	for id := range a.s.Major.Nodes {
		a.s.Major.Nodes[id] = ferryman.StageReverting
	}
}

func (a *applier) cancelMajorSteps(reason string) {
	a.cancelSteps(reason, func(st ferryman.Step) bool { return st.Rule == ferryman.RuleMajor })
}

// checkNotHeld refuses to make a node the primary whose data the upgrade has yet to deal with.
func (a *applier) checkNotHeld(id ferryman.NodeID) error {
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
func (a *applier) checkNotInMajor(id ferryman.NodeID) error {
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
	case m.In(ferryman.MajorPreparing):
		a.rehearsed(ferryman.Transition{Node: m.Reserve, Reason: "Ferryman was paused"})
	case m.In(ferryman.MajorChecking):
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
	late := []ferryman.MajorStage{ferryman.StagePrepared, ferryman.StageHalted, ferryman.StageConverted}
	for id, stage := range m.Nodes {
		if id != m.Reserve && slices.Contains(late, stage) {
			m.Nodes[id] = ferryman.StageObsolete
			a.cancelSteps("the node will be cloned instead", func(st ferryman.Step) bool {
				return st.Node == id && st.Rule == ferryman.RuleMajor
			})
		}
	}
}

// forgetMajorNode takes a member that has left out of the upgrade.
func (a *applier) forgetMajorNode(id ferryman.NodeID) {
	if m := a.s.Major; m != nil {
		if m.IsReserve(id) {
			a.dropReserve("has left the cluster", true)
		}
		delete(m.Nodes, id)
	}
}
