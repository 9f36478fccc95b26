package agent

import (
	"context"
	"fmt"

	"ferryman"
	"ferryman/agent/rpc"
)

// Observe implements rpc.Direct.
func (b backend) Observe(ctx context.Context, req rpc.ObserveRequest) (ferryman.Instance, error) {
	if req.Fresh {
		if err := b.n.runner.Refresh(ctx); err != nil {
			return ferryman.Instance{}, err
		}
	}
	svc, ok := b.n.runner.Status().Service(req.Service)
	switch {
	case !ok:
		return ferryman.Instance{}, fmt.Errorf("%w: no service %q", ferryman.ErrInvalid, req.Service)
	case svc.Up() && !svc.Instance.Running:
		return ferryman.Instance{}, fmt.Errorf("database is not responding: %s", svc.Instance.Reason)
	}
	svc.Instance.Detail = nil
	return svc.Instance, nil
}

// observe returns the status of a member's database without asking the leader.
func (n *node) observe(ctx context.Context, m ferryman.Member, req rpc.ObserveRequest) (ferryman.Instance, error) {
	if m.ID == n.id {
		return backend{n}.Observe(ctx, req)
	}
	peer, err := n.direct(m.Name, m.Address)
	if err != nil {
		return ferryman.Instance{}, err
	}
	return peer.Observe(ctx, req)
}

// direct returns the client for the calls that need no leader.
func (n *node) direct(name, address string) (rpc.Direct, error) {
	peer, err := n.network.Peer(name, address)
	if err != nil {
		return nil, err
	}
	d, ok := peer.(rpc.Direct)
	if !ok {
		return nil, fmt.Errorf("call %s directly: %w", name, ferryman.ErrUnsupported)
	}
	return d, nil
}
