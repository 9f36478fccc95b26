package quickstart

import (
	"context"
	"strings"
	"testing"
)

// unitHost has one unit in a fixed state.
type unitHost struct {
	Host
	state string
}

func (h unitHost) Run(_ context.Context, _, _ string, argv ...string) (string, error) {
	return map[string]string{"systemctl": h.state + "\n", "journalctl": "this node left its cluster\n"}[argv[0]], nil
}

func TestAwaitAgent(t *testing.T) {
	for state, stopped := range map[string]bool{"active": false, "activating": false, "inactive": true, "failed": true} {
		calls := 0
		err := AwaitAgent(t.Context(), unitHost{state: state}, "ferryman.service", func() bool { calls++; return calls > 1 })
		if (err != nil) != stopped || stopped && !strings.Contains(err.Error(), "this node left its cluster") {
			t.Errorf("%s: got %v", state, err)
		}
	}
}
