package lease

import (
	"fmt"
	"sync"
	"time"

	"ferryman/model"
)

// Granter grants leases on the Raft leader. It keeps no durable state: a new leader waits as if it
// had just granted a lease.
type Granter struct {
	clock func() time.Duration

	mu     sync.Mutex
	epoch  uint64
	last   time.Duration // last grant for epoch, or the earliest time one was possible
	began  bool          // View has not been called since Lead
	length model.Duration
	steady time.Duration // when the committed length last changed
}

// NewGranter returns a granter that uses the given clock.
func NewGranter(clock func() time.Duration) *Granter { return &Granter{clock: clock} }

// Lead starts a term of leadership and must be called after its first barrier. Leases from earlier
// leaders are counted from now.
func (g *Granter) Lead() {
	g.mu.Lock()
	defer g.mu.Unlock()
	now := g.clock()
	g.epoch, g.last, g.steady, g.began = 0, now, now, true
}

// Grant records a renewal request. The caller may send the result only if a majority of voters has
// confirmed its term since the request arrived. read returns the committed epoch and lease length,
// or an error to refuse. It runs under the same lock as View, so a View taken after a failover was
// committed includes every grant.
func (g *Granter) Grant(read func() (epoch uint64, length model.Duration, err error)) (model.Duration, error) {
	g.mu.Lock()
	defer g.mu.Unlock()
	epoch, length, err := read()
	if err != nil {
		return 0, err
	}
	g.epoch, g.last = epoch, g.clock()
	return length, nil
}

// Quiet returns the time since the last grant, or since the term or the epoch began.
func (g *Granter) Quiet() time.Duration {
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.clock() - g.last
}

// Grantable returns the length of the lease that s allows node to hold in epoch, or a refusal.
func Grantable(s model.State, node model.NodeID, epoch uint64) (model.Duration, error) {
	var reason string
	switch p := s.Primary; {
	case p.Node != node || p.Epoch != epoch:
		reason = fmt.Sprintf("the current primary is %s (promotion epoch %d)", s.Members[p.Node].Name, p.Epoch)
	case p.Lease == nil:
		reason = "failover is manual, so no primary lease is needed"
	case s.Failover != nil:
		reason = "a failover is in progress: " + s.Failover.Why
	default:
		return p.Lease.Length, nil
	}
	return 0, fmt.Errorf("lease for epoch %d: %w: %s", epoch, model.ErrRefused, reason)
}

// View returns the planner's view of the lease in s, which must have been read before the call.
func (g *Granter) View(s model.State) model.LeaseView {
	g.mu.Lock()
	defer g.mu.Unlock()
	now := g.clock()
	if g.epoch != s.Primary.Epoch {
		g.epoch = s.Primary.Epoch
		if !g.began { // the first epoch seen predates this term, so it counts from Lead
			g.last = now
		}
	}
	g.began = false
	var length model.Duration
	if s.Primary.Lease != nil {
		length = s.Primary.Lease.Length
	}
	if g.length != length {
		g.length, g.steady = length, now
	}
	v := model.LeaseView{Epoch: g.epoch, Quiet: model.Duration(now - g.last),
		Steady: model.Duration(now - g.steady), Length: length}
	if s.Failover != nil {
		v.Closed = s.Failover.FirstStep
	}
	return v
}
