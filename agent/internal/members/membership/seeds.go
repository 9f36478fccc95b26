package membership

import (
	"context"
	"log/slog"
	"net"
	"slices"
	"time"

	"ferryman/agent/reconcile"
)

// callTimeout bounds a call to another agent or to the api-server.
const callTimeout = 5 * time.Second

// Seeds are the configured ways to find the cluster.
type Seeds struct {
	Join  []string        // the join key
	Hosts reconcile.Hosts // the api-server, or nil
	Self  string          // this node's address
	Log   *slog.Logger
}

// addresses returns the join addresses and the api-server's hosts. A host without a port gets this
// node's port.
func (s Seeds) addresses(ctx context.Context) []string {
	addresses := slices.Clone(s.Join)
	if s.Hosts == nil {
		return addresses
	}
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	hosts, _, err := s.Hosts.Current(ctx)
	if err != nil {
		s.Log.Debug("cannot get the host list from the api-server", "error", err)
		return addresses
	}
	_, port, _ := net.SplitHostPort(s.Self)
	for _, host := range hosts {
		if _, _, err := net.SplitHostPort(host); err != nil {
			host = net.JoinHostPort(host, port)
		}
		addresses = append(addresses, host)
	}
	return addresses
}
