package runner

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"net"
	"slices"
	"time"

	"ferryman/dbhooks"
	"ferryman/internal/wait"
	"ferryman/model"
)

const (
	// peerCheckEvery is how often the other members' databases are checked while all accept
	// connections. A failed one is checked every probeEvery.
	peerCheckEvery = 30 * time.Second
	// primaryCheckEvery is the same for the primary. Two failures fit in twice the default lease.
	primaryCheckEvery = 4 * time.Second
)

// checkPeers keeps ServiceStatus.Peers and Probes current. Replication connections run toward the
// primary, so nothing else shows that a replica could not be reached after its promotion.
func (w *watcher) checkPeers(ctx context.Context) {
	prober, ok := w.svc.Engine.(dbhooks.PeerProber)
	if !ok || w.r.deps.State == nil || w.r.deps.StateChanged == nil {
		return
	}
	checker := peerChecker{prober: prober, own: w.svc.Service,
		streaming: func() bool { return w.status().Current().Streaming }}
	for ctx.Err() == nil {
		changed := w.r.deps.StateChanged()
		s := w.r.deps.State()
		check, delay := checker.update(ctx, s), time.Until(checker.nextPrimary)
		if len(check.Failed) > 0 || needsProbes(s) {
			delay = time.Until(checker.nextProbe)
		}
		if ctx.Err() == nil {
			publishIfChanged(w, &w.peers, &check)
			publishIfChanged(w, &w.probes, checker.probes)
		}
		wait.ForChange(ctx, changed, delay)
	}
}

// needsProbes reports whether writes with required durability are interrupted. A probe costs the
// server a process, so only then is every peer probed every probeEvery.
func needsProbes(s model.State) bool {
	return s.Outage != nil && s.Unmanaged == nil && s.Accepted != nil && s.Accepted.Document.Database.Guarantees() > 0
}

// peerChecker remembers which databases were checked when.
type peerChecker struct {
	prober             dbhooks.PeerProber
	own                model.Service
	streaming          func() bool
	last               model.PeerCheck
	lastAll, nextProbe time.Time

	nextPrimary   time.Time
	failedPrimary string // the primary's address, if its last check failed while the node streamed

	probes       []model.Probe // of the current outage
	failingSince map[string]time.Time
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
	began, primary := time.Now(), primaryAmong(s, peers)
	probeDue, primaryDue := !began.Before(k.nextProbe), !began.Before(k.nextPrimary)
	if primaryDue {
		k.nextPrimary = began.Add(wait.Tick(primaryCheckEvery))
	}
	switch sw := s.Switchover; {
	case s.Unmanaged != nil, s.Shutdown.KeepsStopped():
		clear(next.Failed)
	case sw != nil && !sw.Began.Equal(next.Switchover): // alone, so that no dead host delays the fence
		next.Switchover, probeDue = sw.Began, false
		for _, svc := range s.Members[sw.To].Services {
			if slices.Contains(peers, svc.Address) {
				due = append(due, svc.Address)
			}
		}
	case began.Sub(k.lastAll) >= peerCheckEvery && len(peers) > 0:
		due, k.lastAll = peers, began
	case probeDue:
		due = slices.Sorted(maps.Keys(next.Failed))
		if primaryDue && primary != "" && !slices.Contains(due, primary) {
			due = append(due, primary)
		}
	}
	var errs map[string]error
	if needsProbes(s) && probeDue {
		errs = probeAll(ctx, k.prober, peers)
		k.recordProbes(began, errs)
	} else {
		errs = probeAll(ctx, k.prober, due)
	}
	if !needsProbes(s) {
		k.probes, k.failingSince = nil, nil
	}
	for _, address := range due {
		if delete(next.Failed, address); errs[address] != nil {
			next.Failed[address] = errs[address].Error()
		}
	}
	switch err := errs[primary]; {
	case next.Failed[primary] == "" || errors.As(err, new(*net.DNSError)) || !k.streaming():
		k.failedPrimary = ""
	case err == nil: // not checked this time
		next.OnlyStream = k.last.OnlyStream
	default:
		// A single failure may have met a server that had just stopped.
		next.OnlyStream, k.failedPrimary = k.failedPrimary, primary
	}
	if probeDue {
		k.nextProbe = time.Now().Add(wait.Tick(probeEvery))
	}
	k.last = next
	return next
}

// primaryAmong returns the one of addresses that belongs to the primary, or "".
func primaryAmong(s model.State, addresses []string) string {
	for _, svc := range s.Members[s.Primary.Node].Services {
		if slices.Contains(addresses, svc.Address) {
			return svc.Address
		}
	}
	return ""
}

// recordProbes replaces k.probes with the results of the probes that started at began.
func (k *peerChecker) recordProbes(began time.Time, errs map[string]error) {
	before := k.failingSince
	k.probes, k.failingSince = nil, map[string]time.Time{}
	for _, address := range slices.Sorted(maps.Keys(errs)) {
		switch err := errs[address]; {
		case err == nil:
			k.probes = append(k.probes, model.Probe{Address: address})
		case !errors.As(err, new(*net.DNSError)): // a failed lookup says nothing about the peer
			since := cmp.Or(before[address], began)
			k.failingSince[address] = since
			k.probes = append(k.probes, model.Probe{Address: address, Error: err.Error(),
				Failing: model.Duration(time.Since(since).Truncate(100 * time.Millisecond))})
		}
	}
}
