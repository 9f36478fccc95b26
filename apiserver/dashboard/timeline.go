package dashboard

import (
	"slices"
	"time"

	"ferryman/apiserver/fleet"
	"ferryman/model"
	"ferryman/render"
)

// Timeline is one failover or switchover.
type Timeline struct {
	// Seq is the sequence number of the first event.
	Seq uint64 `json:"seq"`
	// Kind is "failover" or "switchover".
	Kind string `json:"kind"`
	// From and To name the old and the new primary. To is empty until one has been chosen.
	From    string      `json:"from,omitempty"`
	To      string      `json:"to,omitempty"`
	Outcome render.Cell `json:"outcome"`
	// Ended is zero while it is in progress.
	Ended time.Time      `json:"ended,omitzero"`
	Steps []TimelineStep `json:"steps"`
	// DowntimeSeconds is how long writes were unavailable; zero if no finished outage is known.
	DowntimeSeconds float64 `json:"downtimeSeconds,omitempty"`

	epoch uint64 // of the new primary
}

// TimelineStep is a moment in a Timeline.
type TimelineStep struct {
	Time  time.Time   `json:"time"`
	Label render.Cell `json:"label"`
	Text  string      `json:"text"`
}

const (
	kindFailover   = "failover"
	kindSwitchover = "switchover"

	maxTimelines = 8
)

var (
	inProgress = render.Cell{Text: "in progress", Tone: render.ToneBusy}
	completed  = render.Cell{Text: "completed", Tone: render.ToneGood}
	cancelled  = render.Cell{Text: "cancelled", Tone: render.ToneWarn}
	unfinished = render.Cell{Text: "ended without a promotion", Tone: render.ToneWarn}
	dataLoss   = render.Cell{Text: "possible data loss", Tone: render.ToneBad}
)

// stepLabels names the events that belong on a timeline.
var stepLabels = map[model.EventCode]render.Cell{
	model.EventFailoverStarted:       {Text: "Failure detected", Tone: render.ToneBad},
	model.EventFailoverFenced:        {Text: "Old primary fenced", Tone: render.ToneWarn},
	model.EventFailoverDecided:       {Text: "New primary chosen", Tone: render.ToneBusy},
	model.EventFailoverCancelled:     {Text: "Cancelled", Tone: render.ToneWarn},
	model.EventSwitchoverStarted:     {Text: "Started", Tone: render.ToneBusy},
	model.EventSwitchoverAborted:     {Text: "Aborted", Tone: render.ToneBad},
	model.EventSwitchoverRolledBack:  {Text: "Rolled back", Tone: render.ToneWarn},
	model.EventSwitchoverCompleted:   {Text: "Completed", Tone: render.ToneGood},
	model.EventPrimaryChosen:         {Text: "Committed", Tone: render.ToneBusy},
	model.EventPrimaryChosenWithLoss: {Text: "Committed with possible data loss", Tone: render.ToneBad},
	model.EventPrimaryPromoted:       {Text: "Promoted", Tone: render.ToneGood},
	model.EventRoleChangeAbandoned:   {Text: "Abandoned", Tone: render.ToneWarn},
	model.EventDataLoss:              {Text: "Data loss reported", Tone: render.ToneBad},
}

// timelines returns the latest failovers and switchovers in events, newest first.
func timelines(s model.State, events []model.Event) []Timeline {
	var all []Timeline
	for _, e := range events {
		var last *Timeline
		if len(all) > 0 {
			last = &all[len(all)-1]
		}
		if e.NodeName == "" && e.Node != "" {
			e.NodeName = s.NodeName(e.Node)
		}
		switch e.Code {
		case model.EventFailoverStarted, model.EventSwitchoverStarted:
			last.end(e.Time, unfinished)
			t := Timeline{Seq: e.Seq, Kind: kindFailover, From: e.NodeName, Outcome: inProgress}
			if e.Code == model.EventSwitchoverStarted {
				t.Kind, t.From, t.To = kindSwitchover, "", e.NodeName
			}
			t.add(e)
			all = append(all, t)
		case model.EventDataLoss: // usually reported later, when the old primary returns
			if last != nil && last.Kind == kindFailover && last.epoch != 0 && last.epoch == e.Epoch {
				last.add(e)
			}
		default:
			if last.open() {
				last.add(e)
			}
		}
	}
	if n := len(all); n > 0 && s.Failover == nil && s.Switchover == nil {
		// Nothing is in progress, so close the last timeline, unless it is a failover that has
		// chosen a node: the state drops a failover at that point, before the node is promoted.
		if last := &all[n-1]; last.To == "" || last.Kind == kindSwitchover {
			last.end(last.Steps[len(last.Steps)-1].Time, unfinished)
		}
	}
	slices.Reverse(all)
	return all[:min(len(all), maxTimelines)]
}

func (t *Timeline) open() bool { return t != nil && t.Ended.IsZero() }

// end closes an open timeline with outcome, but never overwrites an outcome of data loss.
func (t *Timeline) end(at time.Time, outcome render.Cell) {
	if !t.open() {
		return
	}
	if t.Ended = at; t.Outcome != dataLoss {
		t.Outcome = outcome
	}
}

func (t *Timeline) add(e model.Event) {
	label, shown := stepLabels[e.Code]
	switch e.Code {
	case model.EventFailoverDecided:
		t.To = e.NodeName
	case model.EventPrimaryChosen:
		shown = t.Kind == kindSwitchover // a failover has its own event for this moment
	case model.EventPrimaryChosenWithLoss, model.EventDataLoss:
		t.Outcome = dataLoss
	case model.EventPrimaryPromoted:
		t.epoch = e.Epoch
		if t.Kind == kindFailover {
			t.end(e.Time, completed)
		}
	case model.EventSwitchoverCompleted:
		t.end(e.Time, completed)
	case model.EventFailoverCancelled, model.EventSwitchoverRolledBack, model.EventRoleChangeAbandoned:
		t.end(e.Time, cancelled)
	}
	if shown {
		t.Steps = append(t.Steps, TimelineStep{e.Time, label, model.Shorten(model.Brief(e.Text))})
	}
}

// addOutage adds the write downtime to the timeline.
func (t *Timeline) addOutage(outages []fleet.Outage) {
	if t.Kind == kindFailover {
		t.extend(outages)
	}
	for _, o := range outages {
		if o.Status == model.WritesUnavailable && o.From.Before(t.Ended) && o.To.After(t.Steps[0].Time) {
			t.DowntimeSeconds += o.To.Sub(o.From).Seconds()
		}
	}
}

// extend extends a failover's timeline back to the start of the outage, which precedes the
// failure's detection. If writes returned well after the promotion, it extends the end too.
func (t *Timeline) extend(outages []fleet.Outage) {
	var first *fleet.Outage
	start := t.Steps[0].Time
	for _, o := range slices.Backward(outages) { // an outage changes its status and code as it goes
		if o.Code != fleet.CodeStale && o.From.Before(start) && (o.To.IsZero() || !o.To.Before(start)) {
			first, start = &o, o.From
		}
	}
	if first != nil {
		label := render.Cell{Text: "Writes " + string(first.Status), Tone: render.ToneBad}
		t.Steps = slices.Insert(t.Steps, 0, TimelineStep{start, label, model.Shorten(first.Reason)})
	}
	end := t.Ended
	for _, o := range outages {
		if o.Code != fleet.CodeStale && !o.From.After(end) && o.To.After(end) {
			end = o.To
		}
	}
	if t.Outcome == completed && end.Sub(t.Ended) > time.Second {
		t.Ended = end
		t.Steps = append(t.Steps, TimelineStep{end, render.Cell{Text: "Writes available", Tone: render.ToneGood},
			"clients can commit again"})
	}
}
