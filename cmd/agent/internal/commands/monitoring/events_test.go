package monitoring

import (
	"strings"
	"testing"

	"ferryman/model"
)

func TestSeeAboveRefersToThePrecedingEvent(t *testing.T) {
	t.Parallel()
	full, crash := "outage: "+strings.Repeat("disk full ", 7), "outage: "+strings.Repeat("crash ", 11)
	got := abbreviate([]model.Event{{Text: full}, {Text: full}, {Text: crash}, {Text: full}})
	for i, want := range []string{full, "outage: see above", crash, full} {
		if got[i].Text != want {
			t.Errorf("event %d: got %q, want %q", i, got[i].Text, want)
		}
	}
}
