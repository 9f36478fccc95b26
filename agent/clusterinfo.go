package agent

import (
	"context"
	"errors"
	"reflect"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"ferryman"
	"ferryman/agent/config"
	"ferryman/agent/runner"
	"ferryman/dbhooks"
	"ferryman/internal/engine/builtin"
)

// clusterInfoInterval is how often a file that was deleted or could not be written is restored.
const clusterInfoInterval = 5 * time.Second

// clusterInfoWriter serializes the writes of dbhooks.ClusterInfo, so that an older state never
// replaces a newer one.
type clusterInfoWriter struct {
	mu       sync.Mutex
	failing  bool
	services []informedService
	paused   atomic.Bool // all engines know of the pause
}

type informedService struct {
	runner.Service
	known *dbhooks.ClusterInfo // what the engine was last notified of
}

// notifyTimeout bounds a call of dbhooks.ClusterInfoListener, which a step may be waiting for.
const notifyTimeout = 2 * time.Second

// publish writes info and notifies the engine of a change. The caller holds w.mu.
func (w *clusterInfoWriter) publish(ctx context.Context, db config.Database, info dbhooks.ClusterInfo) error {
	if err := dbhooks.WriteClusterInfo(db.DataDir, info); err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, notifyTimeout)
	defer cancel()
	for i, s := range w.services {
		listener, ok := s.Engine.(dbhooks.ClusterInfoListener)
		if !ok || s.Slot != db.Slot || reflect.DeepEqual(s.known, &info) {
			continue
		}
		if err := listener.ClusterInfoChanged(ctx); err != nil {
			return err
		}
		w.services[i].known = &info
	}
	return nil
}

// maintainClusterInfo keeps the engines' dbhooks.ClusterInfo current until ctx is done.
func (n *node) maintainClusterInfo(ctx context.Context) {
	for ctx.Err() == nil {
		changed, wait := n.store.Changed(), touchAgain
		// While the Raft log is being replayed, the file is newer than the state.
		if n.caughtUp.Load() {
			n.writeClusterInfo(ctx)
			wait = clusterInfoInterval
		}
		select {
		case <-ctx.Done():
		case <-changed:
		case <-time.After(wait):
		}
	}
}

// writeClusterInfo updates the file of each service. A failure is only logged, because a failover
// must also work on a full disk.
func (n *node) writeClusterInfo(ctx context.Context) {
	n.info.mu.Lock()
	defer n.info.mu.Unlock()
	s, _ := n.store.State()
	if s.Accepted == nil && s.Unmanaged == nil && !n.info.paused.Load() {
		return
	}
	verified := n.trust.Trusts(s)
	var err error
	for _, db := range n.cfg.All() {
		// The directory of an exec engine belongs to the user's program, which may need it empty.
		if db.DataDir == "" || builtin.Get(db.Engine).External {
			continue
		}
		info := clusterInfo(s, n.id, db.Slot)
		if !verified {
			previous, _ := dbhooks.ReadClusterInfo(db.DataDir)
			info.Settings = previous.Settings
		}
		err = errors.Join(err, n.info.publish(ctx, db, info))
	}
	if err != nil && !n.info.failing {
		n.log.Warn("cannot update the cluster information for the database; retrying", "error", err)
	}
	n.info.failing = err != nil
	n.info.paused.Store(err == nil && s.Unmanaged != nil)
	if s.Unmanaged != nil {
		n.nudge()
	}
}

// clusterInfo returns what the engine of a service on node self needs to know of s.
func clusterInfo(s ferryman.State, self ferryman.NodeID, service string) dbhooks.ClusterInfo {
	info := dbhooks.ClusterInfo{Settings: s.Settings(self), Paused: s.Unmanaged != nil}
	for _, m := range s.Members {
		for _, svc := range m.Services {
			if svc.Slot == service {
				info.Members = append(info.Members, svc.Address)
			}
		}
	}
	slices.Sort(info.Members)
	info.Members = slices.Compact(info.Members)
	if s.Primary.Slot == service {
		info.Epoch = s.Primary.Epoch
		all := append(slices.Clone(s.Histories), s.Primary.Before, s.Primary.History)
		info.Histories = slices.Compact(slices.DeleteFunc(all, func(h string) bool { return h == "" }))
	}
	return info
}
