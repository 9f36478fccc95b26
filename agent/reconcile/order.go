package reconcile

import (
	"context"
	"errors"
	"fmt"

	"ferryman/agent/state"
	"ferryman/model"
)

// order serializes the leader's commands, so that each is decided on the state that the previous
// one produced. Otherwise a decision made before an operator's request could be committed after it,
// and close a rollout that it did not take into account.
type order struct {
	turn chan struct{}
	// unsure reports that a failed command may still be committed. It is guarded by turn.
	unsure bool
}

func newOrder() *order { return &order{turn: make(chan struct{}, 1)} }

func (o *order) take(ctx context.Context) error {
	select {
	case o.turn <- struct{}{}:
		return nil
	case <-ctx.Done():
		return fmt.Errorf("stopped waiting for the previous Raft command to commit: %w", context.Cause(ctx))
	}
}

func (o *order) give() { <-o.turn }

// propose commits a command; the caller holds the turn.
func (o *order) propose(ctx context.Context, s model.State, to state.Proposer, c state.Command) error {
	err := state.Propose(ctx, s, to, c)
	o.unsure = o.unsure || err != nil && !errors.Is(err, model.ErrRefused)
	return err
}

// Propose commits an external command between two turns of the loop.
func (l *Loop) Propose(ctx context.Context, to state.Proposer, c state.Command) error {
	if err := l.order.take(ctx); err != nil {
		return err
	}
	defer l.order.give()
	s, _ := l.cfg.Store.State()
	return l.order.propose(ctx, s, to, c)
}

// settled reports whether the state reflects every command proposed to this leader so far.
func (t *term) settled() bool {
	o := t.loop.order
	if o.unsure {
		if _, err := t.leader.Barrier(t.ctx); err != nil {
			return false
		}
		o.unsure = false
	}
	return true
}
