package agent

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"sync"
	"time"

	"ferryman"
	"ferryman/agent/rpc"
	"ferryman/dbhooks"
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
	var err error
	if req.Fresh && svc.Instance.Writable {
		svc.Instance.Fork, err = b.n.forkPosition(ctx, req.Service)
	}
	return svc.Instance, err
}

// forkPosition returns where the current history of a service began, or 0 if its engine cannot say.
func (n *node) forkPosition(ctx context.Context, service string) (uint64, error) {
	n.info.mu.Lock()
	services := slices.Clone(n.info.services)
	n.info.mu.Unlock()
	for _, s := range services {
		if finder, ok := s.Engine.(dbhooks.ForkFinder); ok && s.Slot == service {
			return finder.ForkPosition(ctx)
		}
	}
	return 0, nil
}

// observeTimeout bounds the observation of one member.
const observeTimeout = 3 * time.Second

// observation is the status of a member's database, or why it is unknown.
type observation struct {
	ferryman.Instance
	member ferryman.Member
	err    error
}

// observe returns the status of a member's database without asking the leader.
func (n *node) observe(ctx context.Context, m ferryman.Member, req rpc.ObserveRequest) observation {
	ctx, cancel := context.WithTimeout(ctx, observeTimeout)
	defer cancel()
	o := observation{member: m}
	var peer rpc.Direct = backend{n}
	if m.ID != n.id {
		peer, o.err = n.direct(m.Name, m.Address)
	}
	if o.err == nil {
		o.Instance, o.err = peer.Observe(ctx, req)
	}
	return o
}

// observeAll observes all members that run the service, and returns them sorted by name.
func (n *node) observeAll(ctx context.Context, s ferryman.State, req rpc.ObserveRequest) []observation {
	var found []observation
	wanted := func(svc ferryman.Service) bool { return svc.Slot == req.Service }
	for _, m := range s.Members {
		if !m.Lost && slices.ContainsFunc(m.Services, wanted) {
			found = append(found, observation{member: m})
		}
	}
	slices.SortFunc(found, func(a, b observation) int { return cmp.Compare(a.member.Name, b.member.Name) })
	var calls sync.WaitGroup
	for i, o := range found {
		calls.Go(func() { found[i] = n.observe(ctx, o.member, req) })
	}
	calls.Wait()
	return found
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
