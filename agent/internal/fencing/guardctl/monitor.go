package guardctl

import (
	"context"
	"errors"
	"sync"
	"time"

	"ferryman/agent/lease"
)

// Guard is a lease.Guard that can be stopped.
type Guard interface {
	lease.Guard
	Quit(ctx context.Context) error
}

// Monitor wraps a Guard and records the result of the last Check or Arm.
type Monitor struct {
	Guard
	mu      sync.Mutex
	failure string
}

// Check implements lease.Guard.
func (m *Monitor) Check(ctx context.Context) error { return m.record(m.Guard.Check(ctx)) }

// Arm implements lease.Guard.
func (m *Monitor) Arm(ctx context.Context, epoch uint64, deadline time.Duration) error {
	return m.record(m.Guard.Arm(ctx, epoch, deadline))
}

func (m *Monitor) record(err error) error {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.failure = ""
	if err != nil {
		m.failure = err.Error()
	}
	return err
}

// Failure returns the error of the last Check or Arm, or "".
func (m *Monitor) Failure() string {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.failure
}

// None is the Guard of a node that has nothing to fence. It cannot be armed.
type None struct{}

var errNoGuard = errors.New("this agent has no fencing watchdog (ferryman-guard), so it cannot " +
	"request the primary's lease")

func (None) Check(context.Context) error                      { return errNoGuard }
func (None) Arm(context.Context, uint64, time.Duration) error { return errNoGuard }
func (None) Disarm(context.Context) error                     { return nil }
func (None) Dismiss(context.Context) error                    { return nil }
func (None) Give(context.Context, uint64) error               { return errNoGuard }
func (None) Given(context.Context) error                      { return nil }
func (None) Fenced(context.Context, uint64) bool              { return false }
func (None) Quit(context.Context) error                       { return nil }
