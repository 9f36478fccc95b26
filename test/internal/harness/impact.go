package harness

import (
	"fmt"
	"time"
)

// Write is an acknowledged write.
type Write struct {
	Key       string
	Addr      string
	Began, At time.Time
}

// ReadFunc looks keys up at the primary.
type ReadFunc func(keys []string) (map[string]string, error)

// Impact is the write downtime and data loss that one event caused.
type Impact struct {
	Writes  int
	Gap     time.Duration // the longest time between two surviving writes
	From    time.Time     // the start of that gap
	Slowest time.Duration // the highest latency of a surviving write
	Lost    []Write
}

// MeasureImpact reads all writes back. A lost write counts as downtime.
func MeasureImpact(all []Write, read ReadFunc) (d Impact, err error) {
	keys := make([]string, len(all))
	for i, w := range all {
		keys[i] = w.Key
	}
	held, err := read(keys)
	if err != nil {
		return d, err
	}
	d.Writes = len(all)
	var last time.Time
	for _, w := range all {
		if held[w.Key] != w.Key {
			d.Lost = append(d.Lost, w)
			continue
		}
		if !last.IsZero() && w.At.Sub(last) > d.Gap {
			d.Gap, d.From = w.At.Sub(last), last
		}
		last = w.At
		d.Slowest = max(d.Slowest, w.At.Sub(w.Began))
	}
	return d, nil
}

// LostOver returns the length of the period whose acknowledged writes were lost.
func (d Impact) LostOver() time.Duration {
	if len(d.Lost) == 0 {
		return 0
	}
	return d.Lost[len(d.Lost)-1].At.Sub(d.Lost[0].At)
}

func (d Impact) String() string {
	s := fmt.Sprintf("%d writes, gap %.0f ms", d.Writes, d.Gap.Seconds()*1000)
	if len(d.Lost) > 0 {
		s += fmt.Sprintf(", %d lost, acknowledged over %.0f ms", len(d.Lost), d.LostOver().Seconds()*1000)
	}
	return s
}
