package render

import (
	"fmt"
	"time"

	"ferryman/agent/plan/assess"
	"ferryman/model"
)

// writes prints the first line of the status.
func (r report) writes(p *page, w model.Writes) {
	label := text{"Writes  ", dim}
	if w.Status == model.WritesAvailable {
		p.line(label, text{"available", green}, text{s: " on " + w.On})
		return
	}
	if w.Code == model.CodeStandby {
		p.line(label, text{"unavailable", amber}, text{s: ": " + w.Reason})
		return
	}
	status := text{"UNAVAILABLE", red}
	if w.Status == model.WritesUnknown {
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
func (v LocalView) Writes() model.Writes {
	const leaderless = "this node cannot reach a Raft leader (no quorum, or a network partition)"
	r := report{model.Report{Time: v.Time, State: v.State}}
	w, primary := v.ownWrites(), v.State.Primary
	switch {
	case w.Status == model.WritesAvailable:
		return w
	case primary.Epoch == 0:
		return model.Writes{Status: model.WritesUnknown, Code: "no-leader", Reason: leaderless}
	case primary.Node != v.Status.ID:
		return model.Writes{Status: model.WritesUnknown, Code: "no-leader", Since: v.LeaderContact,
			Reason: leaderless + "; run `ferryman status` on " + r.name(primary.Node)}
	}
	if w.Status == model.WritesUnavailable && primary.Lease != nil {
		// A majority beyond the partition may have promoted another node.
		return model.Writes{Status: model.WritesUnknown, Code: "no-leader", Since: v.LeaderContact,
			Reason: leaderless + " and cannot tell whether another node was promoted; locally, " + w.Reason}
	}
	w.Code, w.Reason = "no-leader", w.Reason+"; "+leaderless
	return w
}

// ownWrites assesses the cluster as if only this node were reachable.
func (v LocalView) ownWrites() model.Writes {
	nodes := map[model.NodeID]model.NodeView{v.Status.ID: {Reachable: true, Status: v.Status}}
	return assess.Writes(model.Report{Time: v.Time, State: v.State, View: model.View{Nodes: nodes}})
}
