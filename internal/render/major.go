package render

import (
	"cmp"
	"fmt"
	"strings"
	"time"

	"ferryman"
)

// This file has the progress of a major upgrade and the state of its reserve. major_findings.go has
// what an operator reads before deciding.

// AwaitsApproval reports whether a major upgrade has been rehearsed and needs `ferryman rollout
// continue`.
func AwaitsApproval(s ferryman.State) bool {
	return s.Major.In(ferryman.MajorRehearsed) && s.Major.Approved.IsZero()
}

// MajorProgress is an unfinished major upgrade, as Status prints it.
type MajorProgress struct {
	// Change names the two versions.
	Change string `json:"change"`
	Phase  Cell   `json:"phase"`
	// Reserve describes the reserve and the way back, once the upgrade is committed.
	Reserve Cell `json:"reserve,omitzero"`
	// Next names the commands that end the upgrade, while it waits with its reserve.
	Next string `json:"next,omitempty"`
	// Findings are the rows of the rehearsal's results, until the upgrade begins.
	Findings [][]Cell `json:"findings,omitempty"`
}

func (r report) majorProgress() *MajorProgress {
	phase, findings := r.majorPhase(), collectRows(r.findings)
	if phase.s == "" && len(findings) == 0 {
		return nil
	}
	phase = cmp.Or(phase, text{"rehearsed " + r.ago(r.State.Major.Began) + " ago, not in progress", dim})
	return &MajorProgress{
		Change: majorChange(r.State.Major), Phase: phase.cell(), Reserve: r.reserve().cell(),
		Next: r.reserveCommands(), Findings: findings,
	}
}

func majorChange(m *ferryman.MajorUpgrade) string { return goal(m.From) + " → " + goal(m.To) }

// MajorPhase returns in words what a major upgrade is doing, or "" if it needs nothing more.
func MajorPhase(rep ferryman.Report) string { return report{rep}.majorPhase().s }

func (r report) majorPhase() text {
	switch m := r.State.Major; {
	case m.In(ferryman.MajorRehearsing):
		return text{"rehearsing; clients are not affected", amber}
	case AwaitsApproval(r.State):
		return text{"rehearsed, waiting for approval", amber}
	case m.In(ferryman.MajorRehearsed):
		return text{"approved, waiting to begin", amber}
	case m.In(ferryman.MajorPreparing):
		return text{"preparing; writes will soon be blocked for about " + m.Downtime().String(), amber}
	case m.In(ferryman.MajorConverting):
		return text{fmt.Sprintf("converting for %s (expected %s, limit %s); writes are blocked",
			r.ago(m.Since), m.Downtime(), r.maxDowntime()), red}
	case m.In(ferryman.MajorFinishing) && !m.Analyzed && r.AssessWrites().Status != ferryman.WritesAvailable:
		return text{"converted; starting the new version", amber}
	case m.In(ferryman.MajorFinishing) && !m.Analyzed:
		return text{"converted; gathering statistics", amber}
	case m.In(ferryman.MajorFinishing):
		return text{"converted; cleaning up", amber}
	case m.In(ferryman.MajorReversible):
		return text{"done " + r.ago(m.Committed) + " ago; the reserve is kept", green}
	case m.In(ferryman.MajorChecking):
		return text{"checking what an undo would lose", amber}
	case m.In(ferryman.MajorUndoing):
		return text{"undoing for " + r.ago(m.Since) + "; writes are blocked", red}
	case r.heldNodes() == "":
		return text{}
	case m.In(ferryman.MajorUndone):
		return text{"undone; waiting for " + r.heldNodes(), amber}
	case m.In(ferryman.MajorFailed):
		return text{"given up; waiting for " + r.heldNodes(), amber}
	}
	return text{"done; waiting for " + r.heldNodes(), amber}
}

func (r report) maxDowntime() time.Duration {
	return r.State.MaxMajorDowntime().Std().Round(time.Second)
}

// heldNodes names the nodes whose databases the major upgrade holds.
func (r report) heldNodes() string {
	var names []string
	for _, m := range r.members() {
		if r.State.Major.Holds(m.ID) {
			names = append(names, m.Name)
		}
	}
	return strings.Join(names, ", ")
}

// major prints the phase of a major upgrade, and reminds of its reserve.
func (r report) major(p *page) {
	if phase := r.majorPhase(); phase.s != "" {
		p.line(text{"Upgrade ", dim}, text{s: majorChange(r.State.Major) + ", "}, phase)
	}
	if reserve := r.reserve(); reserve.s != "" {
		p.line(text{"Reserve ", dim}, reserve)
	}
	if next := r.reserveCommands(); next != "" {
		p.line(text{"        " + next, dim})
	}
}

// reserveCommands names the two ways to end an upgrade that waits with its reserve, or returns "".
func (r report) reserveCommands() string {
	m := r.State.Major
	if !m.In(ferryman.MajorReversible) {
		return ""
	}
	return "`ferryman rollout undo --major` returns to " + goal(m.From) +
		"; `ferryman rollout release-reserve` makes the upgrade final"
}

// reserve describes the reserve, if there is one. The Attention section has the reason why the way
// back is not complete.
func (r report) reserve() text {
	w := r.WayBack()
	if w == nil {
		return text{}
	}
	kept := fmt.Sprintf("%s stays on %s; ", w.Reserve, w.Version)
	switch w.Status {
	case ferryman.WayBackIncomplete:
		return text{kept + "the way back is INCOMPLETE", red}
	case ferryman.WayBackUnknown:
		return text{kept + "the way back is unconfirmed: " + ferryman.Brief(w.Reason), amber}
	}
	return text{kept + "the way back is complete", green}
}

// majorProblems returns the rows of the Attention section that concern the way back. Until the
// upgrade has finished, the reserve is expected to be still starting.
func (r report) majorProblems() (rows [][]text) {
	m, w := r.State.Major, r.WayBack()
	switch {
	case w == nil:
		return nil
	case w.Status == ferryman.WayBackIncomplete:
		rows = append(rows, []text{{"way back", red}, {s: "incomplete" + r.since(w) + "; an undo would lose: " +
			ferryman.Brief(w.Reason)}})
	case w.Status == ferryman.WayBackUnknown && m.Analyzed && !m.BlocksWrites():
		rows = append(rows, []text{{"way back", amber}, {s: "unconfirmed: " + ferryman.Brief(w.Reason) +
			"; restore " + w.Reserve + ", or give the way back up with `ferryman rollout release-reserve`"}})
	}
	if m.Undo != nil && m.Reason != "" {
		rows = append(rows, []text{{"undo", dim}, {s: fmt.Sprintf("requested by %s %s ago, and given up: %s",
			m.Undo.By, r.ago(m.Undo.At), ferryman.Brief(m.Reason))}})
	}
	return rows
}

// since says since when the way back is incomplete, as a suffix. The leader may not have recorded
// that yet.
func (r report) since(w *ferryman.WayBack) string {
	if w.Since.IsZero() {
		return ""
	}
	return fmt.Sprintf(" since %s (%s)", Timestamp(w.Since), r.ago(w.Since))
}

// MajorNodeState returns what a major upgrade is doing with the database of a node other than its
// reserve, or "" if the database's own status applies.
func MajorNodeState(s ferryman.State, id ferryman.NodeID) string {
	m := s.Major
	if !m.Holds(id) || m.IsReserve(id) {
		return ""
	}
	switch stage := m.Nodes[id]; {
	case stage == ferryman.StageObsolete && m.In(ferryman.MajorUndone):
		return "waiting to be cloned on " + goal(m.From)
	case stage == ferryman.StageObsolete:
		return "waiting to be cloned on " + goal(m.To)
	case stage == ferryman.StageReturning:
		return "becoming the primary on " + goal(m.From)
	case stage == ferryman.StageReverting && !m.Committed.IsZero():
		return "resuming on " + goal(m.To)
	case stage == ferryman.StageReverting:
		return "resuming on " + goal(m.From)
	case m.In(ferryman.MajorUndoing):
		return "stopped for the undo"
	case id == m.Reserve:
		return "stopping, to become the reserve"
	}
	return "being converted to " + goal(m.To)
}

// databaseState is serviceState for a database that a major upgrade may hold.
func (r report) databaseState(id ferryman.NodeID, v ferryman.NodeView, s ferryman.ServiceStatus) text {
	if state := MajorNodeState(r.State, id); state != "" {
		return text{state, amber}
	}
	if !r.State.Major.IsReserve(id) {
		return r.serviceState(v, s)
	}
	switch r.WayBack().Status {
	case ferryman.WayBackComplete:
		return text{"way back complete", green}
	case ferryman.WayBackIncomplete:
		return text{"way back incomplete", red}
	}
	return text{"way back unconfirmed", amber}
}

// reserveLag returns how much WAL a reserve has yet to apply, or "-" if that is not known.
func reserveLag(in ferryman.Instance) string {
	if in.Reserve == nil || in.Reserve.Checked.IsZero() {
		return "-"
	}
	return in.Reserve.Lag.Human()
}
