package cluster

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/hashicorp/raft"

	"ferryman/model"
)

func (l *leadership) Transfer(ctx context.Context, id string) error {
	if err := l.transfer(ctx, id); err != nil {
		return fmt.Errorf("cannot transfer Raft leadership to %s: %w", id, err)
	}
	return nil
}

func (l *leadership) transfer(ctx context.Context, id string) error {
	n := l.node
	if l.ctx.Err() != nil {
		return context.Cause(l.ctx)
	}
	if id == n.cfg.ID {
		return nil
	}
	s, ok := byID(n.replica.committed().Servers, id)
	if !ok {
		return fmt.Errorf("%w: the node is not a Raft member", model.ErrConflict)
	}
	if s.Suffrage != Voter {
		// Raft would step down for a nonvoter too, and report success.
		return fmt.Errorf("%w: the node is not a Raft voter", model.ErrConflict)
	}

	// Losing leadership is the goal, so it must not abort this wait, even if ctx is the
	// leadership's context. Any other cancellation does.
	wait, cancel := context.WithTimeoutCause(context.WithoutCancel(ctx), 5*n.cfg.Election,
		fmt.Errorf("the node did not become the Raft leader within %v", 5*n.cfg.Election))
	defer cancel()
	wait, give := context.WithCancelCause(wait)
	defer give(nil)
	defer context.AfterFunc(ctx, func() {
		if cause := context.Cause(ctx); !errors.Is(cause, model.ErrNotLeader) {
			give(cause)
		}
	})()
	defer context.AfterFunc(n.ctx, func() { give(n.Err()) })()

	_, err := await(wait, l, func() (struct{}, error) {
		return struct{}{}, n.raft.LeadershipTransferToServer(raft.ServerID(id), raft.ServerAddress(s.Address)).Error()
	})
	if err != nil {
		return err
	}
	// Raft's success means only that this node is no longer the leader.
	return n.awaitLeader(wait, id, l.term)
}

// awaitLeader waits for a leader in a term greater than after. It returns an error unless that
// leader is the node id.
func (n *Node) awaitLeader(ctx context.Context, id string, after uint64) error {
	// Raft does not announce every change of the known leader.
	tick := time.NewTicker(n.cfg.Heartbeat / 4)
	defer tick.Stop()
	for {
		heard := n.turned.changed()
		// Raft clears the old leader before it enters a new term, so reading in this order never
		// returns the old leader.
		if n.raft.CurrentTerm() > after {
			_, leader := n.raft.LeaderWithID()
			switch string(leader) {
			case id:
				return nil
			case "":
			default:
				return fmt.Errorf("%s became the Raft leader instead", leader)
			}
		}
		select {
		case <-heard:
		case <-tick.C:
		case <-ctx.Done():
			return context.Cause(ctx)
		}
	}
}
