package agent

import (
	"context"
	"slices"
	"sync/atomic"
	"time"

	"ferryman"
	"ferryman/agent/rpc"
)

// primaryPoll is how often a replica with health endpoints reads the primary's position.
const primaryPoll = time.Second

// primarySighting is a database that was seen accepting writes.
type primarySighting struct {
	node     ferryman.NodeID
	epoch    uint64 // of the cluster at the time
	position uint64
}

// watchPrimary keeps latest up to date until ctx is done. While the primary is unreachable, its
// last position remains a lower bound. During a pause, the operator may move or restore the
// primary, so all nodes are asked and nothing is remembered.
func (n *node) watchPrimary(ctx context.Context, latest *atomic.Pointer[primarySighting]) {
	for ; ctx.Err() == nil; pause(ctx, primaryPoll) {
		s, _ := n.store.State()
		req := rpc.ObserveRequest{Service: s.Primary.Slot}
		var found []observation
		switch {
		case s.Unmanaged != nil:
			found = n.observeAll(ctx, s, req)
		case s.Primary.Epoch > 0 && s.Primary.Node != n.id && n.cfg.Clients().HealthListen != "":
			found = append(found, n.observe(ctx, s.Members[s.Primary.Node], req))
		}
		found = slices.DeleteFunc(found, func(o observation) bool { return !o.Writable })
		if len(found) == 1 {
			latest.Store(&primarySighting{found[0].member.ID, s.Primary.Epoch, found[0].Position})
		} else if s.Unmanaged != nil {
			latest.Store(nil)
		}
	}
}
