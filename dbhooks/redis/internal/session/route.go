package session

import (
	"context"
	"crypto/tls"
	"errors"
	"net"
	"net/netip"
	"path/filepath"
	"slices"
	"time"

	goredis "github.com/redis/go-redis/v9"

	"ferryman/dbhooks"
	"ferryman/dbhooks/redis/internal/certs"
	"ferryman/dbhooks/redis/internal/info"
	"ferryman/internal/host/hostname"
)

// route is one way to connect to a server.
type route struct {
	address string
	secure  bool
}

// routeTimeout limits a connection attempt that has an alternative. A firewall may drop it.
const routeTimeout = time.Second

// connectTimeout limits all attempts to connect to another host, which the kernel would continue
// for two minutes.
const connectTimeout = 10 * time.Second

// SecondPort returns the local server's second port.
func (d *Dialer) SecondPort() certs.SecondPort {
	p, err := certs.ReadSecondPort(d.cfg)
	if err != nil { // a failed disk must not prevent a fence
		p = d.secondPort.Load()
	}
	if wanted := d.wantedSecondPort(); p.Port == "" && wanted.Only { // the record was deleted or damaged
		p = wanted
	}
	d.secondPort.Store(p)
	return p
}

func (d *Dialer) wantedSecondPort() certs.SecondPort {
	cluster, _ := dbhooks.ReadClusterInfo(d.cfg.Dir) // without it, addresses are used as they are
	return certs.WantedSecondPort(d.cfg, cluster)
}

func (d *Dialer) isLocal(addr string) bool {
	return addr == d.LocalAddress() || addr == d.cfg.Address || addr == d.cfg.Bind()
}

// routes returns the ways to the server at addr, best first. A local connection does not leave the
// host, so it uses plaintext as long as that port is the server's.
func (d *Dialer) routes(addr string) []route {
	direct := route{addr, !filepath.IsAbs(addr) && d.UsesTLS()}
	if direct.secure {
		return []route{direct}
	}
	if d.isLocal(addr) {
		if p := d.SecondPort(); p.Only && !filepath.IsAbs(addr) {
			return []route{{p.Of(addr), true}, direct}
		}
		return []route{direct}
	}
	switch p := d.wantedSecondPort(); {
	case p.Only:
		return []route{{p.Of(addr), true}}
	case p.Port != "":
		return []route{{p.Of(addr), true}, direct}
	}
	return []route{direct}
}

// dial connects by the first route that works. The error satisfies IsNotListening only if all do.
func (d *Dialer) dial(ctx context.Context, addr string) (_ net.Conn, _ route, failure error) {
	if !d.isLocal(addr) {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, connectTimeout)
		defer cancel()
	}
	routes := d.routes(addr)
	for i, r := range routes {
		attempt, cancel := ctx, func() {}
		if i < len(routes)-1 {
			attempt, cancel = context.WithTimeout(ctx, routeTimeout)
		}
		conn, err := d.dialRoute(attempt, r.address, addr, r.secure)
		if cancel(); err == nil {
			return conn, r, nil
		} else if failure == nil || IsNotListening(failure) {
			failure = err
		}
	}
	return nil, route{}, failure
}

func (d *Dialer) dialRoute(ctx context.Context, address, server string, handshake bool) (net.Conn, error) {
	network := "tcp"
	if filepath.IsAbs(address) {
		network = "unix"
	}
	conn, err := hostname.Dial(ctx, network, address)
	if err != nil || !handshake {
		return conn, err
	}
	secured, err := d.handshake(ctx, conn, server)
	if err != nil {
		conn.Close()
		return nil, handshakeError{err}
	}
	return secured, nil
}

// Knock returns nil if a process accepts connections at addr, even if it does not respond. It
// completes a TLS handshake if it can, because Redis logs an error for each one that is missing.
func (d *Dialer) Knock(ctx context.Context, addr string) (failure error) {
	routes := d.routes(addr)
	if !d.isLocal(addr) {
		routes = routes[len(routes)-1:] // the others are optional, and a firewall may drop them
	}
	for _, r := range routes {
		conn, err := hostname.Dial(ctx, "tcp", r.address)
		if err != nil {
			if failure == nil || IsNotListening(failure) {
				failure = err
			}
			continue
		}
		defer conn.Close()
		if r.secure {
			ctx, cancel := context.WithTimeout(ctx, routeTimeout)
			defer cancel()
			if secured, err := d.handshake(ctx, conn, addr); err == nil {
				secured.Close()
			}
		}
		return nil
	}
	return failure
}

// ReplicaOf makes the local server replicate from a member, by the route that works for the agent.
func (d *Dialer) ReplicaOf(ctx context.Context, db *Client, from string) error {
	running, err := db.ConfigGet(ctx, "tls-*").Result() // empty in a build without TLS
	if err != nil {
		return err
	}
	link, err := d.chooseLink(ctx, from, running["tls-port"] != "" && running["tls-port"] != "0")
	if err != nil {
		return err
	}
	host, port, err := net.SplitHostPort(link.address)
	if err != nil {
		return err
	}
	if ips := hostname.Fallback(ctx, host); len(ips) > 0 { // DNS is failing
		host = ips[0].String()
	}
	if link.secure == (running["tls-replication"] == "yes") {
		return db.Do(ctx, "replicaof", host, port).Err()
	}
	// In one batch, so that the server cannot use the new setting toward its previous source.
	_, err = db.Pipelined(ctx, func(p goredis.Pipeliner) error {
		_, own, _ := net.SplitHostPort(d.cfg.Address) // an adopted server would announce its TLS port
		p.Do(ctx, "config", "set", "tls-replication", map[bool]string{false: "no", true: "yes"}[link.secure],
			"replica-announce-port", own)
		p.Do(ctx, "replicaof", host, port)
		return nil
	})
	return err
}

func (d *Dialer) chooseLink(ctx context.Context, from string, hasCertificate bool) (route, error) {
	switch routes := d.routes(from); {
	case hasCertificate && len(routes) > 1:
		conn, r, err := d.dial(ctx, from)
		if err != nil {
			return r, err
		}
		defer conn.Close()
		// Unlike the agent, Redis checks the expiry.
		if secured, ok := conn.(*tls.Conn); ok && time.Now().After(secured.ConnectionState().PeerCertificates[0].NotAfter) {
			r = routes[1]
		}
		return r, nil
	case !hasCertificate && routes[len(routes)-1].secure && !d.UsesTLS():
		return route{}, errors.New("the source accepts only TLS, but this server has not loaded its certificate yet")
	default:
		return routes[len(routes)-1], nil
	}
}

// nameSource replaces the result of ReplicaOf in a replica's INFO with the member's address. If the
// member's name now resolves elsewhere, an IP address stays, to show that the source is wrong.
func (d *Dialer) nameSource(in info.Fields) {
	ip, err := netip.ParseAddr(in["master_host"])
	second := in["master_port"] == d.secondPort.Load().Port
	if in.Upstream() == "" || err != nil && !second {
		return
	}
	cluster, _ := dbhooks.ReadClusterInfo(d.cfg.Dir) // without it, no member has the address
	if slices.Contains(cluster.Members, in.Upstream()) {
		return
	}
	for _, member := range cluster.Members {
		host, port, _ := net.SplitHostPort(member)
		if (second || port == in["master_port"]) && (host == in["master_host"] || slices.Contains(hostname.Remembered(host), ip)) {
			if second {
				in[info.Link] = net.JoinHostPort(host, in["master_port"])
			}
			in["master_host"], in["master_port"] = host, port
			return
		}
	}
}
