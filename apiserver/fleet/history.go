package fleet

import (
	"slices"
	"time"

	"ferryman/agent/plan/assess"
	"ferryman/model"
)

// The bounds of a cluster's history.
const (
	// SampleEvery is the resolution of lag samples, and SampleRetention how long they are kept.
	SampleEvery     = 10 * time.Second
	SampleRetention = 24 * time.Hour
	// Retention is how long outages, and the data of a removed cluster, are kept.
	Retention  = 30 * 24 * time.Hour
	MaxOutages = 200
	MaxEvents  = 1000
	// maxSamples is about the number of samples in one response.
	maxSamples = 360
	// leaderChange is the longest time that no leader observes around a transfer of leadership.
	leaderChange = 2 * time.Second
)

// RecordGap returns outages with a period without reports added.
func RecordGap(outages []Outage, from, to time.Time) []Outage {
	outages = slices.Clone(outages)
	if n := len(outages); n > 0 {
		last := &outages[n-1]
		from = latest(from, latest(last.From, last.To))
		if last.To.IsZero() {
			last.To = from
		}
	}
	return append(outages, Outage{From: from, To: to, Status: model.WritesUnknown, Code: CodeStale,
		Reason: "the api-server received no status updates from the cluster"})
}

// AccountsFor reports whether r lists all downtime from the given time on.
func AccountsFor(r model.Report, from time.Time) bool {
	all := r.State.Outages
	return !assess.Writes(r).OrEarlier &&
		(len(all) < model.KeepOutages || all[0].From.Before(from)) &&
		!slices.ContainsFunc(all, func(o Outage) bool { return o.OrEarlier && o.To.After(from) })
}

// RecordReport returns outages updated with what r says about writes. The cluster's own record
// takes precedence, because the server may have missed reports.
func RecordReport(outages []Outage, r model.Report) []Outage {
	if IsObserving(r) {
		return outages
	}
	if n := len(outages); n > 0 && outages[n-1].To.IsZero() {
		outages = outages[:n-1] // it has ended and is in the cluster's record, or is added again
	}
	for _, o := range r.State.Outages {
		o.Code, o.Reason = clip(o.Code, maxWord), clip(o.Reason, maxText)
		outages = insert(outages, o)
	}
	w := assess.Writes(r)
	w.Code, w.Reason = clip(w.Code, maxWord), clip(w.Reason, maxText)
	if _, deployed := r.State.Complete[model.PartDatabase]; !deployed { // so it has no downtime
		w.Status = model.WritesAvailable
	}
	outages = assess.RecordWrites(outages, w, r.Time)
	for _, measured := range switchovers(r.State) {
		outages = insert(outages, measured)
	}
	for i := len(outages) - 1; i > 0; i-- {
		// A new leader may find the rest of an outage that the last one had not recorded yet.
		if o, before := outages[i], &outages[i-1]; o.OrEarlier && !o.To.IsZero() && o.Status == model.WritesUnavailable &&
			before.Status == o.Status && o.From.Sub(before.To) < leaderChange {
			before.To, outages = o.To, slices.Delete(outages, i, i+1)
		}
	}
	outages = slices.DeleteFunc(outages, func(o Outage) bool {
		return !o.To.IsZero() && r.Time.Sub(o.To) > Retention
	})
	return outages[max(0, len(outages)-MaxOutages):]
}

// switchovers returns the time from fence to promotion of each switchover in the step history. Most
// are too short for any report to be sent during them.
func switchovers(s model.State) (all []Outage) {
	var fence model.Step
	for _, st := range s.Steps {
		switch {
		case !st.Outcome.Done() || st.Rule != model.RulePrimary:
		case st.Op == model.OpFence:
			fence = st
		case fence.ID != 0 && (st.Op == model.OpPromote || st.Op == model.OpUnfence):
			from, to := fence.Outcome.Began, st.Outcome.Ended
			if !from.IsZero() && to.After(from) && duringSwitchover(s.Events, fence.Since, st.Since) {
				all = append(all, Outage{From: from, To: to, Status: model.WritesUnavailable,
					Code: "switchover", Reason: "switchover from " + clip(s.NodeName(fence.Node), maxWord)})
			}
			fence = model.Step{}
		}
	}
	return all
}

// duringSwitchover reports whether a switchover was in progress from one time to the other. Fences
// also occur in failovers and on nodes that should not be writable.
func duringSwitchover(events []model.Event, from, to time.Time) bool {
	active := false
	for _, e := range events {
		switch {
		case e.Time.After(to):
			return active
		case e.Kind == "failover":
			active = false
		case e.Kind != "switchover":
		case e.Code == model.EventSwitchoverCompleted || e.Code == model.EventSwitchoverRolledBack:
			active = active && !e.Time.Before(to)
		case !e.Time.After(from):
			active = e.Code == model.EventSwitchoverStarted
		}
	}
	return active
}

// insert returns outages with a finished one added. It is merged with the overlapping ones that
// have its status, and replaces the overlapping parts of the others.
func insert(outages []Outage, o Outage) []Outage {
	if !o.To.After(o.From) {
		return outages
	}
	var before, after []Outage
	for _, old := range outages {
		endsLater := old.To.IsZero() || old.To.After(o.To)
		switch {
		case !endsLater && !old.To.After(o.From):
			before = append(before, old)
		case o.To.IsZero() || !old.From.Before(o.To):
			after = append(after, old)
		case old.Status == o.Status && old.Code != CodeStale:
			if old.From.Before(o.From) {
				o.From, o.Code, o.Reason, o.OrEarlier = old.From, old.Code, old.Reason, old.OrEarlier
			}
			if endsLater {
				o.To = old.To
			}
		default:
			if head := old; old.From.Before(o.From) {
				head.To = o.From
				before = append(before, head)
			}
			if old.From = o.To; endsLater {
				after = append(after, old)
			}
		}
	}
	return slices.Concat(before, []Outage{o}, after)
}

// NewHistory returns the history of the span that ends at now. Samples are merged so that there are
// at most about 360.
func NewHistory(now time.Time, span time.Duration, samples []Sample, outages []Outage) History {
	step := max(SampleEvery, (min(span, SampleRetention) / maxSamples).Round(SampleEvery))
	h := History{From: now.Add(-span), To: now, StepSeconds: int(step / time.Second),
		Samples: []Sample{}, Outages: []Outage{}}
	for _, s := range samples {
		if s.Time.Before(h.From.Truncate(SampleEvery)) {
			continue
		}
		if at := s.Time.Truncate(step); len(h.Samples) == 0 || !h.Samples[len(h.Samples)-1].Time.Equal(at) {
			h.Samples = append(h.Samples, Sample{Time: at})
		}
		h.Samples[len(h.Samples)-1].Merge(s.LagBytes)
	}
	for _, o := range outages {
		if o.To.IsZero() || o.To.After(h.From) {
			h.Outages = append(h.Outages, o)
		}
	}
	return h
}

// maxSeries is the number of replicas that a sample can hold.
const maxSeries = 64

// Merge raises each of the sample's lags to at least the given one.
func (s *Sample) Merge(lags map[string]int64) {
	for name, lag := range lags {
		if s.LagBytes == nil {
			s.LagBytes = map[string]int64{}
		}
		if old, ok := s.LagBytes[name]; ok || len(s.LagBytes) < maxSeries {
			s.LagBytes[name] = max(old, lag)
		}
	}
}

func latest(a, b time.Time) time.Time {
	if a.After(b) {
		return a
	}
	return b
}
