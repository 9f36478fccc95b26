package agent

import (
	"context"

	"ferryman/agent/rpc"
)

// ConfirmMove is `ferryman confirm-move` for an agent without a control socket.
func ConfirmMove(ctx context.Context, backend rpc.Peer) error {
	return controlAPI{backend.(peerAPI).n}.ConfirmMove(ctx)
}
