package runner

import (
	"testing"
	"time"

	"ferryman/model"
)

func TestPaceMeasuresEachTask(t *testing.T) {
	t.Parallel()
	var p pace
	for _, tt := range []struct {
		second     int64
		what       string
		done, rate model.Bytes
	}{
		{0, "copy", 100, 0},
		{1, "copy", 200, 0}, // too early
		{4, "copy", 500, 100},
		{9, "copy", 500, 100}, // a changed rate would count as progress
		{10, "copy", 600, 50},
		{11, "copy", 10, 0}, // another attempt
		{13, "check", 900, 0},
	} {
		if got := p.measure(model.Work{What: tt.what, Done: tt.done, Total: 1000}, time.Unix(tt.second, 0)); got.Rate != tt.rate {
			t.Errorf("%+v: got the rate %d", tt, got.Rate)
		}
	}
}
