package state

import (
	"maps"
	"slices"
	"strings"
	"time"

	"ferryman/internal/rules/operation"
	"ferryman/model"
	"ferryman/upgrade"
)

// This file has the way back from a major upgrade: its reserve, and the undo.

func (a *applier) requireReserve() error {
	switch m := a.s.Major; {
	case m.Undecided():
		return refuse("%s", operation.ExplainMajor(&a.s))
	case m == nil || !m.IsReserve(m.Reserve):
		return refuse("no major upgrade has a reserve; an older major version can only be restored from a backup")
	}
	return nil
}

func (a *applier) recordWayBack(lacks string) error {
	if err := a.requireReserve(); err != nil {
		return err
	}
	switch m := a.s.Major; {
	case lacks == m.Incomplete:
		return refuse("the state of the reserve has not changed")
	case lacks == "":
		m.IncompleteSince = time.Time{}
		a.event("major", model.EventWayBackChanged, m.Reserve, 0, false,
			"the way back to %s is complete again", m.From.Target.Version)
	case m.Incomplete == "":
		m.IncompleteSince = a.at
		a.event("major", model.EventWayBackChanged, m.Reserve, 0, true,
			"the way back to %s is incomplete: %s", m.From.Target.Version, lacks)
	}
	a.s.Major.Incomplete = lacks
	return nil
}

// releaseReserve handles `ferryman rollout release-reserve`.
func (a *applier) releaseReserve() error {
	if err := a.requireReserve(); err != nil {
		return err
	}
	a.dropReserve("was released", false)
	return nil
}

// dropReserve gives the way back up. The reserve's node is then reset and cloned.
func (a *applier) dropReserve(what string, bad bool) {
	m := a.s.Major
	if m.In(model.MajorChecking, model.MajorUndoing) {
		a.giveUpUndo("the reserve " + what)
	}
	a.cancelSteps("the reserve "+what, func(st model.Step) bool {
		return st.Node == m.Reserve && st.Rule == model.RuleMajor
	})
	a.event("major", model.EventReserveReleased, m.Reserve, 0, bad,
		"the reserve %s %s; only a backup now leads back to %s", a.name(m.Reserve), what, m.From.Target.Version)
	m.Nodes[m.Reserve] = model.StageObsolete
	m.Reserve, m.Incomplete, m.IncompleteSince = "", "", time.Time{}
	a.enterMajorPhase(model.MajorFinishing)
}

// requestMajorUndo handles `ferryman rollout undo` after a major upgrade. Repeating it changes the
// consent to data loss.
func (a *applier) requestMajorUndo(r model.Request) error {
	if err := a.requireReserve(); err != nil {
		return err
	}
	m := a.s.Major
	if settings := a.s.Settings(m.Reserve); !settings.Promotable() {
		return refuse("the reserve %s cannot become the primary: it has %s set; change its nodeSettings first",
			a.name(m.Reserve), promotionBar(settings))
	}
	a.cancelUndoSteps("the undo was requested again")
	warned := m.Undo != nil && m.Undo.Behind && a.at.Sub(m.Undo.At) < time.Hour
	m.Undo = &model.MajorUndo{By: r.By, At: a.at, AcceptLoss: r.AcceptLoss, AcceptBehind: r.AcceptLoss && warned}
	m.Reason = ""
	a.enterMajorPhase(model.MajorChecking)
	return nil
}

func (a *applier) cancelUndoSteps(reason string) {
	ops := []model.Op{model.OpReserveCheck, model.OpMajorFence, model.OpReserveExport, model.OpReserveImport}
	a.cancelSteps(reason, func(st model.Step) bool { return slices.Contains(ops, st.Op) })
}

// fenceForUndo begins the downtime of an undo. If alone is set, the undo does without the primary's
// last changes.
func (a *applier) fenceForUndo(alone bool) error {
	m, action := a.s.Major, operation.MajorUndo
	if alone {
		action = operation.MajorUndoAlone
	}
	switch err := a.check(action); {
	case err != nil:
		return err
	case m.Nodes[m.Reserve] != model.StageReserve:
		return refuse("the reserve is not ready")
	case alone && !a.s.NeverServed() && !m.Undo.AcceptLoss:
		return refuse("the primary's last changes may not have reached the reserve")
	case !alone && (m.Undo.Done != model.OpReserveCheck || m.Undo.LacksConsent()):
		return refuse("the reserve has not shown that it has all changes")
	}
	a.cancelSteps("the major upgrade is being undone", func(st model.Step) bool {
		return st.Rule == model.RuleMajor || a.targetsPrimary(st) || st.Op.InBackupLane()
	})
	a.enterMajorPhaseAtPrimary(model.MajorUndoing)
	m.Undo.Alone, m.Undo.Done, m.Undo.Losses, m.Undo.Behind = alone, "", nil, false
	switch {
	case !alone:
		a.abandonConversions() // they need the final position of the old version
		m.Checkpoint, m.Nodes[m.Source] = model.Place{}, model.StageHalted
	case a.s.NeverServed() || a.s.FencedByFailover():
		m.Undo.Done = model.OpFence
		return nil
	}
	m.Fenced = a.at
	a.event("major", model.EventMajorFenced, m.Source, 0, false,
		"stopping the primary %s in order to return to %s", a.name(m.Source), m.From.Target.Version)
	return nil
}

// giveUpUndo stays on the new version, and has its primary started again.
func (a *applier) giveUpUndo(reason string) {
	m := a.s.Major
	a.cancelUndoSteps("the undo was given up")
	if m.In(model.MajorUndoing) && !m.Undo.Alone {
		m.Nodes[m.Source] = model.StageReverting
	}
	m.Reason = reason
	a.enterMajorPhase(model.MajorFinishing)
	a.event("major", model.EventMajorUndone, "", 0, true,
		"the major upgrade was not undone, and the cluster stays on %s: %s", m.To.Target.Version, reason)
}

// commitUndo makes the reserve's data the cluster's. All other nodes are reset and cloned.
func (a *applier) commitUndo() error {
	m, undo := a.s.Major, a.s.Major.Undo
	if undo.Done != model.OpReserveImport || undo.LacksConsent() {
		return refuse("the reserve has not shown that it has all changes")
	}
	losses := undo.Losses
	if undo.Alone && !a.s.NeverServed() {
		losses = append(slices.Clip(losses), "changes that the failed primary had not sent to the reserve")
	}
	reserve, undone, reason := a.s.Members[m.Reserve], a.s.Complete[model.PartDatabase], "undone by "+undo.By
	a.cancelMajorSteps("the major upgrade was undone")
	a.cancelBackupSteps("the major upgrade was undone")
	a.replacePrimary(reserve, "rollout undo", "the major upgrade was undone")
	a.markObsolete()
	m.Nodes[reserve.ID], m.Incomplete, m.IncompleteSince = model.StageReturning, "", time.Time{}
	a.enterMajorPhase(model.MajorUndone)

	// As in any undo, the restart generation is kept, and the desired state stays unmet.
	m.From.Target.RestartGeneration = undone.Target.RestartGeneration
	m.From.Target.Parameters = withArchivingOf(m.From.Target.Parameters, undone.Target.Parameters)
	m.To = undone
	a.adoptMajorVersion(m.From)
	a.open()
	for part, pp := range a.parts(model.PartOpen, model.PartHalted) {
		if part == model.PartDatabase && pp.RaisesMajor() {
			pp.Status, pp.Reason, pp.Requested = model.PartReverting, reason, a.at
			if pp.To.Major() == undone.Major() && pp.To.Target.Version != undone.Target.Version {
				a.quarantine(part, pp.To, m.From, reason) // or the next desired state would upgrade again
			}
		}
	}
	a.quarantine(model.PartDatabase, undone, m.From, reason)
	a.event("major", model.EventMajorUndone, reserve.ID, 0, len(losses) > 0,
		"the major upgrade was undone, and the cluster returns to %s on %s%s", m.From.Target.Version, reserve.Name,
		upgrade.Detail(describeLosses(losses)))
	return nil
}

// sealUndo records that the former reserve may accept writes from now on.
func (a *applier) sealUndo() {
	if m := a.s.Major; m.In(model.MajorUndone) {
		m.Undo.Done = model.OpPromote
	}
}

// takeUndoBack returns to the new version, whose primary still has all data, because the reserve
// cannot be made writable. All other nodes are reset and cloned.
func (a *applier) takeUndoBack(reason string) error {
	m := a.s.Major
	source := a.s.Members[m.Source]
	if m.Undo.Done != model.OpReserveImport || m.Undo.Alone || m.Nodes[m.Source] != model.StageObsolete ||
		a.s.Primary.Epoch != m.Epoch+1 || a.s.Restore.Open() || source.Want == model.WantLeaving {
		return refuse("the undo cannot be taken back: the old version may have accepted writes, or the primary of the " +
			"new one is gone")
	}
	a.cancelMajorSteps("the undo was taken back")
	a.replacePrimary(source, "rollout undo", "the undo was taken back")
	a.s.Superseded = a.otherMembers(a.s.Superseded, source.ID)
	a.markObsolete()
	m.Nodes[source.ID], m.Reserve, m.Reason = model.StageReverting, "", reason
	a.enterMajorPhase(model.MajorFinishing)
	a.adoptMajorVersion(m.To)
	delete(a.s.Quarantined, m.To.Release.Digest())
	a.open()
	a.event("major", model.EventMajorUndone, source.ID, 0, true,
		"the major upgrade was not undone after all, and the cluster stays on %s without a reserve: %s",
		m.To.Target.Version, reason)
	return nil
}

// markObsolete replaces all stages, so that the superseded nodes are reset.
func (a *applier) markObsolete() {
	a.s.Major.Nodes = map[model.NodeID]model.MajorStage{}
	for _, id := range a.s.Superseded {
		if hasService(a.s.Members[id], a.s.Primary.Slot) {
			a.s.Major.Nodes[id] = model.StageObsolete
		}
	}
}

// withArchivingOf returns parameters with the archiving that is in effect, which is not the
// operator's parameter but follows from the backups block.
func withArchivingOf(parameters, current map[string]string) map[string]string {
	parameters = maps.Clone(parameters)
	delete(parameters, model.ParameterArchive)
	if mode := current[model.ParameterArchive]; mode != "" {
		return put(parameters, model.ParameterArchive, mode)
	}
	return parameters
}

func describeLosses(losses []string) string {
	if len(losses) == 0 {
		return ""
	}
	return "data loss, of which the preserved data directories have a copy: " + strings.Join(losses, "; ")
}
