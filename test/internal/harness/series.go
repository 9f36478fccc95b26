package harness

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"
)

// Series holds repeated measurements of one duration.
type Series []time.Duration

func (s Series) At(q float64) time.Duration {
	s = slices.Sorted(slices.Values(s))
	return s[int(q*float64(len(s)-1)+0.5)]
}

// Report reports the minimum, median and maximum in milliseconds. On a busy machine, the minimum is
// the most telling.
func (s Series) Report(b *testing.B, what string) {
	b.Helper()
	if len(s) == 0 {
		return
	}
	ms := func(d time.Duration) float64 { return float64(d.Microseconds()) / 1000 }
	b.ReportMetric(ms(s.At(0)), "ms-"+what+"-min")
	b.ReportMetric(ms(s.At(0.5)), "ms-"+what+"-median")
	b.ReportMetric(ms(s.At(1)), "ms-"+what+"-max")
	b.ReportMetric(0, "ns/op")
	if b.N > 1 {
		var all []string
		for _, d := range s {
			all = append(all, fmt.Sprintf("%.0f", ms(d)))
		}
		b.Logf("%s, ms: %s", what, strings.Join(all, " "))
	}
}
