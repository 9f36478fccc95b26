package postgres

import (
	"context"
	"crypto/tls"
	"errors"
	"io"
	"net"
	"os"
	"path/filepath"
	"slices"
	"time"

	"github.com/jackc/pgx/v5/pgproto3"
)

// withSocket calls f with a connection on which nothing has been sent.
func (e *Engine) withSocket(ctx context.Context, addr string, f func(net.Conn) error) error {
	host, port, err := split(addr, e.cfg.Bind())
	if err != nil {
		return err
	}
	network := "tcp"
	if filepath.IsAbs(host) {
		network, addr = "unix", filepath.Join(host, ".s.PGSQL."+port)
	}
	ctx, cancel := context.WithTimeout(ctx, connectTime)
	defer cancel()
	conn, err := new(net.Dialer).DialContext(ctx, network, addr)
	if err != nil {
		return err
	}
	defer conn.Close()
	defer context.AfterFunc(ctx, func() { _ = conn.SetDeadline(time.Now()) })()
	return f(conn)
}

// ping returns nil if the postmaster accepts connections and starts processes for them. The server
// closes an empty connection without authenticating, locking or logging anything.
func (e *Engine) ping(ctx context.Context) (err error) {
	// Try host names last, because a DNS failure says nothing about the server.
	addrs := []string{e.socketPath(), e.localAddress(), e.cfg.Address}
	if ip := e.localIP.Load(); ip != nil {
		addrs = slices.Insert(addrs, 0, ip.String())
	}
	for _, addr := range addrs {
		if err = e.withSocket(ctx, addr, awaitClose); err == nil || errors.Is(err, os.ErrDeadlineExceeded) {
			break
		}
	}
	return err
}

func awaitClose(conn net.Conn) error {
	if err := closeWrite(conn); err != nil {
		return err
	}
	_, err := io.Copy(io.Discard, conn)
	return err
}

// offersTLS reports whether the server completes a TLS handshake. The ssl setting is unreliable: it
// is also on after a reload that could not load the certificate.
func (e *Engine) offersTLS(ctx context.Context) (offered bool, err error) {
	err = e.withSocket(ctx, e.cfg.Address, func(conn net.Conn) error {
		request, _ := new(pgproto3.SSLRequest).Encode(nil)
		if _, err := conn.Write(request); err != nil {
			return err
		}
		var reply [1]byte
		if _, err := io.ReadFull(conn, reply[:]); err != nil || reply[0] != 'S' {
			return err
		}
		secured := tls.Client(conn, &tls.Config{InsecureSkipVerify: true}) // carries no data
		defer secured.Close()
		offered = secured.Handshake() == nil
		return ctx.Err()
	})
	return offered, err
}
