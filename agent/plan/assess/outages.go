package assess

import (
	"slices"
	"time"

	"ferryman/model"
)

// RecordWrites returns outages, which are oldest first, after the observation of w at time now. If
// writes are known to have been unavailable since an earlier time, that replaces the periods of
// unknown availability since then. A standby cluster has no downtime.
func RecordWrites(outages []model.Outage, w model.Writes, now time.Time) []model.Outage {
	outages = slices.Clone(outages)
	if n := len(outages) - 1; n >= 0 && outages[n].To.IsZero() {
		switch last := &outages[n]; {
		case last.Status != w.Status || w.Code == model.CodeStandby:
			last.To = slices.MaxFunc([]time.Time{last.From, now}, time.Time.Compare)
		case last.OrEarlier && !w.OrEarlier: // its beginning has become known
			outages = outages[:n]
		default:
			return outages
		}
	}
	if w.Status == model.WritesAvailable || w.Code == model.CodeStandby {
		return outages
	}
	from := w.Since
	if from.IsZero() {
		from = now
	}
	for len(outages) > 0 && outages[len(outages)-1].To.After(from) {
		switch last := &outages[len(outages)-1]; {
		case w.Status == model.WritesUnknown || last.Status != model.WritesUnknown:
			from = last.To
		case last.From.Before(from):
			last.To = from
		default:
			outages = outages[:len(outages)-1]
		}
	}
	return append(outages, model.Outage{From: from, Status: w.Status, Code: w.Code, Reason: w.Reason, OrEarlier: w.OrEarlier})
}
