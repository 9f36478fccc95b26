package quickstart

import (
	"context"
	"fmt"
	"strings"
	"time"

	"ferryman/internal/wait"
)

// AwaitAgent returns once the agent answers or ctx is done. It fails if the unit has stopped
// instead, as on a node that has left its cluster; only the agent's log says why.
func AwaitAgent(ctx context.Context, h Host, unit string, answers func() bool) error {
	for !answers() && wait.Sleep(ctx, 100*time.Millisecond) {
		state, err := h.Run(ctx, "", "", "systemctl", "show", "--property=ActiveState", "--value", unit)
		if state = strings.TrimSpace(state); err != nil || state != "inactive" && state != "failed" {
			continue
		}
		last, _ := h.Run(ctx, "", "", "journalctl", "--quiet", "--output=cat", "--lines=1", "_SYSTEMD_UNIT="+unit)
		return fmt.Errorf("%s has stopped, with the message %q; see `journalctl -u %[1]s`", unit, strings.TrimSpace(last))
	}
	return nil
}
