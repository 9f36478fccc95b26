package hostname

import (
	"context"
	"net"
	"net/netip"
	"slices"
	"strings"
	"time"
)

// nextAddressAfter is the delay before the next address is dialed in parallel, as in package net.
const nextAddressAfter = 300 * time.Millisecond

// Dial is like net.Dialer.DialContext, but resolves names with Lookup.
func Dial(ctx context.Context, network, address string) (net.Conn, error) {
	return std.dial(ctx, network, address, new(net.Dialer).DialContext)
}

// DialWithin returns a Dial that gives up after timeout.
func DialWithin(timeout time.Duration) func(ctx context.Context, network, address string) (net.Conn, error) {
	return func(ctx context.Context, network, address string) (net.Conn, error) {
		ctx, cancel := context.WithTimeout(ctx, timeout)
		defer cancel()
		return Dial(ctx, network, address)
	}
}

type dialFunc func(ctx context.Context, network, address string) (net.Conn, error)

func (r *resolver) dial(ctx context.Context, network, address string, dial dialFunc) (net.Conn, error) {
	host, port, err := net.SplitHostPort(address)
	if err != nil || !strings.HasPrefix(network, "tcp") || !isName(host) {
		return dial(ctx, network, address)
	}
	ips, err := r.lookup(ctx, host)
	if err != nil {
		return nil, &net.OpError{Op: "dial", Net: network, Err: err}
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	type attempt struct {
		conn net.Conn
		err  error
	}
	ended := make(chan attempt)
	var first attempt // the first connection, or else the first error
	for running := 0; running > 0 || len(ips) > 0; {
		var next <-chan time.Time
		if len(ips) > 0 {
			to := net.JoinHostPort(ips[0].String(), port)
			ips, next, running = ips[1:], time.After(nextAddressAfter), running+1
			go func() {
				conn, err := dial(ctx, network, to)
				ended <- attempt{conn, err}
			}()
		}
		select {
		case <-next:
		case a := <-ended:
			switch running--; {
			case a.err == nil && first.conn != nil:
				a.conn.Close()
			case a.err == nil:
				first, ips = a, nil
				cancel()
			case first.conn == nil && first.err == nil:
				first = a
			}
		}
	}
	return first.conn, first.err
}

// Listen is like net.Listen for TCP, but resolves names with Lookup. It too prefers IPv4.
func Listen(ctx context.Context, address string) (net.Listener, error) {
	if host, port, err := net.SplitHostPort(address); err == nil && isName(host) {
		ips, err := Lookup(ctx, host)
		if err != nil {
			return nil, &net.OpError{Op: "listen", Net: "tcp", Err: err}
		}
		address = net.JoinHostPort(ips[max(0, slices.IndexFunc(ips, netip.Addr.Is4))].String(), port)
	}
	return new(net.ListenConfig).Listen(ctx, "tcp", address)
}

// LocalFallback is Fallback for a name to listen on. It omits addresses that this host has lost.
func LocalFallback(ctx context.Context, host string) []netip.Addr {
	return slices.DeleteFunc(Fallback(ctx, host), func(ip netip.Addr) bool { return !IsLocal(ip) })
}

// IsLocal reports whether this host has the address.
func IsLocal(ip netip.Addr) bool {
	l, err := net.Listen("tcp", netip.AddrPortFrom(ip, 0).String())
	if err == nil {
		l.Close()
	}
	return err == nil
}

// Strings formats addresses.
func Strings(addresses []netip.Addr) (all []string) {
	for _, a := range addresses {
		all = append(all, a.String())
	}
	return all
}
