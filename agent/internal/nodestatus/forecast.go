package nodestatus

import (
	"slices"
	"time"

	"ferryman/model"
)

// forecastWindows are the periods over which growth is measured. Each is extrapolated to at most
// forecastReach times its length, so a short burst predicts only the near future.
var forecastWindows = []time.Duration{6 * time.Hour, time.Hour, 10 * time.Minute, time.Minute}

const forecastReach = 28

// forecastRecent is the divisor of a window that gives the period in which growth must continue.
const forecastRecent = 24

// diskHistory holds the measurements of one disk within the longest window, oldest first.
type diskHistory []diskSample

type diskSample struct {
	at   time.Time
	free model.Bytes
}

func (h diskHistory) with(d model.Disk, now time.Time) diskHistory {
	return append(h.since(now.Add(-forecastWindows[0])), diskSample{now, d.Free})
}

func (h diskHistory) since(t time.Time) diskHistory {
	i, _ := slices.BinarySearchFunc(h, t, func(s diskSample, t time.Time) int { return s.at.Compare(t) })
	return h[i:]
}

// forecast returns the time until the disk is full, or 0 if that is not in sight. The slower half
// of a window gives its rate, so that one large file is no trend. Nor is growth that has ended.
func (h diskHistory) forecast() (soonest time.Duration) {
	last := h[len(h)-1]
	rate := func(a, b diskSample) float64 { return float64(a.free-b.free) / b.at.Sub(a.at).Seconds() }
	for _, window := range forecastWindows {
		part := h.since(last.at.Add(-window))
		first, middle := part[0], part[len(part)/2]
		span := last.at.Sub(first.at)
		if len(part) < 3 || span < time.Minute/2 {
			continue
		}
		perSecond := min(rate(first, middle), rate(middle, last))
		if recent := h.since(last.at.Add(-max(span/forecastRecent, time.Minute/2)))[0]; rate(recent, last) < perSecond/4 {
			continue
		}
		if seconds := float64(last.free) / perSecond; perSecond > 0 && seconds <= forecastReach*span.Seconds() {
			if left := time.Duration(max(1, seconds)) * time.Second; soonest == 0 || left < soonest {
				soonest = left
			}
		}
	}
	return soonest
}

// fillsBefore reports whether a is expected to be full before b.
func fillsBefore(a, b model.Disk) bool {
	if a.FullIn == b.FullIn {
		return a.Free < b.Free
	}
	return b.FullIn == 0 || a.FullIn > 0 && a.FullIn < b.FullIn
}
