package leasectl

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"ferryman/agent/internal/members/contacts"
	"ferryman/agent/internal/members/peers"
	"ferryman/agent/lease"
	"ferryman/agent/rpc"
	"ferryman/internal/wait"
	"ferryman/model"
)

// If only the link between the primary and the Raft leader fails, a voter that reaches both takes
// over the leadership. Relaying the renewals would not do: a leader that cannot see the primary's
// database cannot replace it when it fails.

// retriesPerLease divides leaseTTL into the interval at which a report is repeated.
const retriesPerLease = 20

// ReportFailedRenewals tells the other voters when a renewal fails, until ctx is done.
func (m *Manager) ReportFailedRenewals(ctx context.Context) {
	for {
		select {
		case <-ctx.Done():
			return
		case failed := <-m.failedRenewals:
			m.reportToVoters(ctx, failed)
		}
	}
}

// reportToVoters repeats the report for a while, because the leader ignores an early one.
func (m *Manager) reportToVoters(ctx context.Context, failed rpc.RenewRequest) {
	ttl := contacts.LeaseTTL(m.cfg.Group.State()).Std()
	ctx, cancel := context.WithTimeout(ctx, max(ttl/2, time.Second))
	defer cancel()
	var reporting sync.WaitGroup
	for _, id := range m.otherVoters() {
		reporting.Go(func() {
			for again := true; again && m.Holder.Status() != nil; again = wait.Sleep(ctx, ttl/retriesPerLease) {
				if peer, err := m.rerouter(id); err == nil && peer.Reroute(ctx, failed) == nil {
					cancel()
				}
			}
		})
	}
	reporting.Wait()
}

func (m *Manager) rerouter(id model.NodeID) (rpc.Rerouter, error) {
	peer, err := m.cfg.Group.Network.Peer(m.nameAndAddress(id))
	if err != nil {
		return nil, err
	}
	rerouter, ok := peer.(rpc.Rerouter)
	if !ok {
		return nil, model.ErrUnsupported
	}
	return rerouter, nil
}

func (m *Manager) statusOf(ctx context.Context, id model.NodeID) (model.NodeStatus, error) {
	peer, err := m.cfg.Group.Network.Peer(m.nameAndAddress(id))
	if err != nil {
		return model.NodeStatus{}, err
	}
	return peer.Status(ctx, 0, 0)
}

var errFutileTransfer = fmt.Errorf("%w: a transfer of the Raft leadership would not help the primary", model.ErrRefused)

// Reroute implements rpc.Rerouter.
func (m *Manager) Reroute(ctx context.Context, failed rpc.RenewRequest) error {
	s := m.cfg.Group.State()
	if _, err := lease.Grantable(s, s.Primary.Node, failed.Epoch); err != nil {
		return err
	}
	caller, _ := rpc.CallerFrom(ctx)
	id, _, _ := peers.Directory{Store: m.cfg.Group.Store}.MemberByName(caller.Name)
	if model.NodeID(id) == s.Primary.Node {
		return m.requestLeadership(ctx, s.Primary.Node, failed)
	}
	return m.yieldLeadership(ctx, s, s.Members[model.NodeID(id)])
}

// requestLeadership asks the leader to make way for this node, if that can save the lease.
func (m *Manager) requestLeadership(ctx context.Context, primary model.NodeID, failed rpc.RenewRequest) error {
	g := m.cfg.Group
	leader := g.Leader().ID
	if leader == g.Self || leader == primary || !g.Raft.HasWorkingLeader() {
		return errFutileTransfer
	}
	// Each new leader waits a whole lease before a failover, which a primary that accepts no
	// connections must not postpone.
	if status, err := m.statusOf(ctx, primary); err != nil || status.Lease == nil {
		return errFutileTransfer
	}
	peer, err := m.rerouter(leader)
	if err != nil {
		return err
	}
	return peer.Reroute(ctx, failed)
}

// yieldLeadership transfers the leadership if a renewal is overdue, and there is time left for an
// election. s must have a lease.
func (m *Manager) yieldLeadership(ctx context.Context, s model.State, to model.Member) error {
	g, ttl := m.cfg.Group, contacts.LeaseTTL(s).Std()
	leadership, err := g.Leadership()
	if err != nil {
		return err
	}
	late, overdue, tooLate := ttl/4, ttl/3, s.Primary.Lease.Length.Std()*3/4
	if to.Want != model.WantActive || commitsDependOn(s, g.Self) || m.Granter.Quiet() < late {
		return errFutileTransfer
	}
	applied, err := leadership.Barrier(ctx)
	if err != nil {
		return err
	}
	wait.Sleep(ctx, ttl/retriesPerLease) // if the network has just recovered, a renewal arrives
	// Raft commits nothing, not even a failover, while it waits for the new leader to catch up.
	if status, err := m.statusOf(ctx, to.ID); err != nil || status.Applied < applied {
		return errFutileTransfer
	}
	if quiet := m.Granter.Quiet(); quiet < overdue || quiet > tooLate {
		return errFutileTransfer
	}
	m.cfg.Log.Warn("the primary cannot reach this node to renew its lease, so the Raft leadership is being "+
		"transferred; check the network between the two hosts", "primary", s.Members[s.Primary.Node].Name, "to", to.Name)
	if err = leadership.Transfer(ctx, string(to.ID)); err != nil && ctx.Err() == nil {
		m.cfg.Log.Warn("cannot transfer the Raft leadership; the primary will be fenced unless it renews its "+
			"lease in time", "to", to.Name, "error", err)
	}
	return err
}

// commitsDependOn reports whether commits block without a replica, although a failover could
// unblock them, which takes a second replica.
func commitsDependOn(s model.State, replica model.NodeID) bool {
	holders := s.Holders()
	return slices.Contains(holders, replica) && len(holders) <= s.Primary.SyncReplicas &&
		len(holders)+len(s.Asynchronous) > 1
}

// reachTimeout is how long a node may take to get the primary's status.
const reachTimeout = 2 * time.Second

// ReachesPrimary implements rpc.Rerouter.
func (m *Manager) ReachesPrimary(ctx context.Context) (bool, error) {
	return m.reachesPrimary(ctx), nil
}

func (m *Manager) reachesPrimary(ctx context.Context) bool {
	primary := m.cfg.Group.State().Primary.Node
	if primary == m.cfg.Group.Self {
		return true
	}
	ctx, cancel := context.WithTimeout(ctx, reachTimeout)
	defer cancel()
	_, err := m.statusOf(ctx, primary)
	return err == nil
}

// CheckSuccessor returns an error if this leader can renew the primary's lease, and the given node
// could not.
func (m *Manager) CheckSuccessor(ctx context.Context, id model.NodeID) error {
	s := m.cfg.Group.State()
	p := s.Primary
	if p.Lease == nil || p.Node == id || s.Failover != nil || !m.reachesPrimary(ctx) {
		return nil
	}
	reaches := false
	peer, err := m.rerouter(id)
	if err == nil {
		reaches, err = peer.ReachesPrimary(ctx)
	}
	if reaches || errors.Is(err, model.ErrUnsupported) {
		return nil
	}
	if err == nil {
		err = fmt.Errorf("%w: it cannot reach the agent on the primary %s, which would lose its lease; check "+
			"the network between the two hosts", model.ErrUnavailable, s.Members[p.Node].Name)
	}
	return fmt.Errorf("cannot transfer Raft leadership to %s: %w", s.Members[id].Name, err)
}
