package endpoints

import (
	"context"
	"slices"
	"time"

	"ferryman/agent/internal/status/observe"
	"ferryman/agent/rpc"
	"ferryman/internal/wait"
	"ferryman/model"
)

// primaryPoll is how often a replica with health endpoints reads the primary's position.
const primaryPoll = time.Second

// primarySighting is a database that was seen accepting writes.
type primarySighting struct {
	node     model.NodeID
	epoch    uint64 // of the cluster at the time
	position uint64
}

// watchPrimary keeps u.primary up to date until ctx is done. While the primary is unreachable, its
// last position remains a lower bound. During a pause, the operator may move or restore the
// primary, so all nodes are asked and nothing is remembered.
func (u *Updater) watchPrimary(ctx context.Context) {
	for ; ctx.Err() == nil; wait.Sleep(ctx, wait.Tick(primaryPoll)) {
		s := u.Group.State()
		req := rpc.ObserveRequest{Service: s.Primary.Slot}
		var found []observe.Result
		switch {
		case s.Unmanaged != nil:
			found = u.Observer.All(ctx, s, req)
		case s.Primary.Epoch > 0 && s.Primary.Node != u.Group.Self && u.Config.HealthListen != "":
			found = append(found, u.Observer.Member(ctx, s.Members[s.Primary.Node], req))
		}
		found = slices.DeleteFunc(found, func(o observe.Result) bool { return !o.Writable })
		if len(found) == 1 {
			u.primary.Store(&primarySighting{found[0].Member.ID, s.Primary.Epoch, found[0].Position})
		} else if s.Unmanaged != nil {
			u.primary.Store(nil)
		}
	}
}
