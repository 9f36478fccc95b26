package runner

import (
	"context"
	"errors"
	"net"
	"reflect"
	"slices"
	"sync"
	"time"

	"ferryman/dbhooks"
	"ferryman/internal/wait"
	"ferryman/model"
)

const (
	probeEvery = time.Second
	// probeTimeout leaves time for one retransmission of a connection request.
	probeTimeout = 1500 * time.Millisecond
)

// probePeers reports which of the other members' databases accept connections from this host. A
// probe costs the server a process, so these frequent ones wait until an outage is recorded.
func (w *watcher) probePeers(ctx context.Context) {
	prober, ok := w.svc.Engine.(dbhooks.PeerProber)
	if !ok || w.r.deps.State == nil {
		return
	}
	var failingSince map[string]time.Time
	for pause(ctx, wait.Tick(probeEvery)) == nil {
		addresses := peersToProbe(w.r.deps.State(), w.svc.Service)
		began, errs := time.Now(), probeAll(ctx, prober, addresses)
		var probes []model.Probe
		before := failingSince
		failingSince = map[string]time.Time{}
		for i, address := range addresses {
			switch err := errs[i]; {
			case err == nil:
				probes = append(probes, model.Probe{Address: address})
			case !errors.As(err, new(*net.DNSError)): // a failed lookup says nothing about the peer
				since, failed := before[address]
				if !failed {
					since = began
				}
				failingSince[address] = since
				probes = append(probes, model.Probe{Address: address, Error: err.Error(),
					Failing: model.Duration(time.Since(since).Truncate(100 * time.Millisecond))})
			}
		}
		if ctx.Err() == nil {
			publishIfChanged(w, &w.probes, probes)
		}
	}
}

// ProbePeer connects to another node's service. It returns model.ErrUnsupported if no local engine
// can do that.
func (r *Runner) ProbePeer(ctx context.Context, peer model.Service) error {
	for _, w := range r.watchers {
		if prober, ok := w.svc.Engine.(dbhooks.PeerProber); ok && w.svc.Slot == peer.Slot {
			return prober.ProbePeer(ctx, peer.Address)
		}
	}
	return model.ErrUnsupported
}

// peersToProbe returns the sorted addresses of the other members' instances of own, or nil unless
// writes with required durability are interrupted.
func peersToProbe(s model.State, own model.Service) []string {
	if s.Outage == nil || s.Unmanaged != nil || s.Accepted == nil || s.Accepted.Document.Database.Guarantees() == 0 {
		return nil
	}
	return peerAddresses(s, own)
}

func peerAddresses(s model.State, own model.Service) (addresses []string) {
	for _, m := range s.Members {
		for _, svc := range m.Services {
			if svc.Slot == own.Slot && svc.Address != own.Address && !m.Lost {
				addresses = append(addresses, svc.Address)
			}
		}
	}
	slices.Sort(addresses)
	return addresses
}

// probeAll probes the addresses concurrently, and returns the result for each.
func probeAll(ctx context.Context, prober dbhooks.PeerProber, addresses []string) []error {
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	errs := make([]error, len(addresses))
	var probes sync.WaitGroup
	for i, address := range addresses {
		probes.Go(func() { errs[i] = prober.ProbePeer(ctx, address) })
	}
	probes.Wait()
	return errs
}

// publishIfChanged sets a field of w that its status shows.
func publishIfChanged[T any](w *watcher, field *T, value T) {
	w.mu.Lock()
	changed := !reflect.DeepEqual(*field, value)
	*field = value
	w.mu.Unlock()
	if changed {
		w.r.mu.Lock()
		defer w.r.mu.Unlock()
		w.r.publish()
	}
}
