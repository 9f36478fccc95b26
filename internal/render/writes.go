package render

import (
	"fmt"
	"time"

	"ferryman"
)

// writes prints the first line of the status.
func (r report) writes(p *page, w ferryman.Writes) {
	label := text{"Writes  ", dim}
	if w.Status == ferryman.WritesAvailable {
		p.line(label, text{"available", green}, text{s: " on " + w.On})
		return
	}
	if w.Code == ferryman.CodeStandby {
		p.line(label, text{"unavailable", amber}, text{s: ": " + w.Reason})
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

// Timestamp formats t in UTC, to the second.
func Timestamp(t time.Time) string { return t.UTC().Format(time.DateTime + " MST") }

// Writes returns what this node alone knows of writes. Only the primary's host can be certain.
func (v LocalView) Writes() ferryman.Writes {
	const leaderless = "this node cannot reach a Raft leader (no quorum, or a network partition)"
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
		return ferryman.Writes{Status: ferryman.WritesUnknown, Code: "no-leader", Since: v.LeaderContact,
			Reason: leaderless + " and cannot tell whether another node was promoted; locally, " + w.Reason}
	}
	w.Code, w.Reason = "no-leader", w.Reason+"; "+leaderless
	return w
}
