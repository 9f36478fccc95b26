package runner

import (
	"context"
	"maps"
	"slices"
	"time"

	"ferryman/dbhooks"
	"ferryman/internal/wait"
	"ferryman/model"
)

// peerCheckEvery is how often the other members' databases are checked while all accept
// connections. A failed one is checked every probeEvery.
const peerCheckEvery = 30 * time.Second

// checkPeers keeps ServiceStatus.Peers current. Replication connections run toward the primary, so
// nothing else shows that a replica could not be reached after its promotion.
func (w *watcher) checkPeers(ctx context.Context) {
	prober, ok := w.svc.Engine.(dbhooks.PeerProber)
	if !ok || w.r.deps.State == nil || w.r.deps.StateChanged == nil {
		return
	}
	checker := peerChecker{prober: prober, own: w.svc.Service}
	for ctx.Err() == nil {
		changed := w.r.deps.StateChanged()
		check, delay := checker.update(ctx, w.r.deps.State()), peerCheckEvery
		if len(check.Failed) > 0 {
			delay = probeEvery
		}
		if ctx.Err() == nil {
			publishIfChanged(w, &w.peers, &check)
		}
		wait.ForChange(ctx, changed, delay)
	}
}

// peerChecker remembers which databases were checked when.
type peerChecker struct {
	prober           dbhooks.PeerProber
	own              model.Service
	last             model.PeerCheck
	lastAll, lastAny time.Time
}

// update makes the checks that are due in state s.
func (k *peerChecker) update(ctx context.Context, s model.State) model.PeerCheck {
	peers, due := peerAddresses(s, k.own), []string(nil)
	next := model.PeerCheck{Failed: map[string]string{}, Switchover: k.last.Switchover}
	for address, why := range k.last.Failed {
		if slices.Contains(peers, address) {
			next.Failed[address] = why
		}
	}
	switch sw := s.Switchover; {
	case s.Unmanaged != nil, s.Shutdown.KeepsStopped():
		clear(next.Failed)
	case sw != nil && !sw.Began.Equal(next.Switchover): // alone, so that no dead host delays the fence
		next.Switchover = sw.Began
		for _, svc := range s.Members[sw.To].Services {
			if slices.Contains(peers, svc.Address) {
				due = append(due, svc.Address)
			}
		}
	case time.Since(k.lastAll) >= peerCheckEvery && len(peers) > 0:
		due, k.lastAll = peers, time.Now()
	case time.Since(k.lastAny) >= probeEvery:
		due = slices.Sorted(maps.Keys(next.Failed))
	}
	for i, err := range probeAll(ctx, k.prober, due) {
		if k.lastAny = time.Now(); err == nil {
			delete(next.Failed, due[i])
		} else {
			next.Failed[due[i]] = err.Error()
		}
	}
	k.last = next
	return next
}
