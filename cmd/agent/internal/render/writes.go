package render

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"ferryman"
)

// writes prints the first line of the status.
func (r report) writes(p *page, w ferryman.Writes) {
	label := text{"Writes  ", dim}
	if w.Status == ferryman.WritesAvailable && r.isReadOnlyByDefault(w.On) {
		p.line(label, text{"READ-ONLY by default", amber},
			text{s: " on " + w.On + ": " + readOnlySetting + " is on"})
		return
	}
	if w.Status == ferryman.WritesAvailable {
		p.line(label, text{"available", green}, text{s: " on " + w.On})
		return
	}
	status := text{"UNAVAILABLE", red}
	if w.Status == ferryman.WritesUnknown {
		status = text{"unknown", amber}
	}
	since := ""
	if !w.Since.IsZero() {
		since = fmt.Sprintf(" since %s (%s)", Timestamp(w.Since), r.ago(w.Since))
	}
	if w.OrEarlier {
		since += " or earlier"
	}
	p.line(label, status, text{s: since + ": " + w.Reason})
}

// readOnlySetting begins the PostgreSQL engine's warning about it.
const readOnlySetting = "default_transaction_read_only"

// isReadOnlyByDefault reports whether clients of a node must ask for writable transactions. That is
// an operator's choice, so it does not count as an outage.
func (r report) isReadOnlyByDefault(node string) bool {
	m, _ := r.State.Member(node)
	svc, _ := r.View.Nodes[m.ID].Status.Service(r.State.Primary.Slot)
	return slices.ContainsFunc(svc.Instance.Warnings, func(warning string) bool {
		return strings.HasPrefix(warning, readOnlySetting)
	})
}

// Timestamp formats t in UTC, to the second.
func Timestamp(t time.Time) string { return t.UTC().Format(time.DateTime + " MST") }

// Writes returns what this node alone knows of writes. Only the primary's host can be certain.
func (v LocalView) Writes() ferryman.Writes {
	const leaderless = "this node reaches no leader (no quorum, or a network partition)"
	r := report{ferryman.Report{Time: v.Time, State: v.State}}
	r.View.Nodes = map[ferryman.NodeID]ferryman.NodeView{v.Status.ID: {Reachable: true, Status: v.Status}}
	w, primary := r.AssessWrites(), v.State.Primary
	switch {
	case w.Status == ferryman.WritesAvailable:
		return w
	case primary.Epoch == 0:
		return ferryman.Writes{Status: ferryman.WritesUnknown, Code: "no-leader", Reason: leaderless}
	case primary.Node != v.Status.ID:
		return ferryman.Writes{Status: ferryman.WritesUnknown, Code: "no-leader", Since: v.LeaderContact,
			Reason: leaderless + "; run `ferryman status` on " + r.name(primary.Node)}
	}
	if w.Status == ferryman.WritesUnavailable && primary.Lease != nil {
		// A majority beyond the partition may have promoted another node.
		w.Status, w.Since, w.OrEarlier = ferryman.WritesUnknown, v.LeaderContact, false
		w.Reason = "none on this node: " + w.Reason
	}
	w.Code, w.Reason = "no-leader", w.Reason+"; "+leaderless
	return w
}
