package agent

import (
	"context"

	"ferryman/agent/config"
	"ferryman/agent/rpc"
)

// RunStandIn does the guard's part in failsafe over a test's network, until ctx is done.
func RunStandIn(ctx context.Context, cfg config.Config, dial func(name, address string) (rpc.Direct, error)) {
	for ; ctx.Err() == nil; pause(ctx, confirmPoll) {
		standIn(cfg.Node.Name, cfg.DataDir, dial).run(ctx)
	}
}
