package render_test

import (
	"testing"
	"time"

	"ferryman/model"
	"ferryman/render"
)

func TestWarningBeforeDataMemoryIsFull(t *testing.T) {
	t.Parallel()
	for used, want := range map[model.Bytes]int{800 << 20: 0, 900 << 20: 1} {
		d := &model.Detail{Node: &model.NodeDetail{MemoryUsed: used, MemoryTotal: 1 << 30}}
		if got := render.DetailWarnings(d, time.Time{}); len(got) != want {
			t.Errorf("%s of 1 GiB: got %q", used.Human(), got)
		}
	}
}
