package review

import (
	"context"
	"maps"
	"net"
	"net/netip"
	"slices"
	"sync"
	"time"

	"ferryman/model"
)

// Resolver returns the addresses of a host name.
type Resolver func(ctx context.Context, name string) ([]netip.Addr, error)

// slowLookup is less than the five seconds for which a resolver waits for a dead server.
const slowLookup = 2 * time.Second

// Names resolves the members' host names on this host, and returns the findings.
func Names(ctx context.Context, report model.Report, self string, resolve Resolver) []Finding {
	owners := map[string]string{}
	for _, m := range report.State.Members {
		addresses := []string{m.Address}
		for _, s := range m.Services {
			addresses = append(addresses, s.Address)
		}
		for _, address := range addresses {
			host, _, _ := net.SplitHostPort(address) // the member's agent has checked it
			if _, err := netip.ParseAddr(host); err != nil && host != "" {
				owners[host] = m.Name
			}
		}
	}
	ctx, cancel := context.WithTimeout(ctx, slowLookup)
	defer cancel()
	names := slices.Sorted(maps.Keys(owners))
	found, errs := make([][]netip.Addr, len(names)), make([]error, len(names))
	var lookups sync.WaitGroup
	for i, name := range names {
		lookups.Go(func() { found[i], errs[i] = resolve(ctx, name) })
	}
	lookups.Wait()

	const remedy = "correct DNS, or list the cluster's hosts in /etc/hosts on each of them"
	var r reviewer
	for i, name := range names {
		switch {
		case errs[i] != nil:
			r.add("names", remedy, "on this host, %s does not resolve within %s: %v", name, slowLookup, errs[i])
		case slices.ContainsFunc(found[i], netip.Addr.IsLoopback) && owners[name] != self:
			r.add("names", remedy, "on this host, the name %s of node %s resolves to a loopback address", name, owners[name])
		}
	}
	return r.findings
}
