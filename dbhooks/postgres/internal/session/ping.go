package session

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"path/filepath"
	"slices"
	"time"

	"github.com/jackc/pgx/v5/pgproto3"

	"ferryman/internal/host/hostname"
)

// withSocket calls f with a connection on which nothing has been sent.
func (d *Dialer) withSocket(ctx context.Context, addr string, f func(net.Conn) error) error {
	host, port, err := SplitAddress(addr, d.cfg.Bind())
	if err != nil {
		return err
	}
	network := "tcp"
	if filepath.IsAbs(host) {
		network, addr = "unix", filepath.Join(host, ".s.PGSQL."+port)
	}
	ctx, cancel := context.WithTimeout(ctx, ConnectTimeout)
	defer cancel()
	conn, err := hostname.Dial(ctx, network, addr)
	if err != nil {
		return err
	}
	defer conn.Close()
	defer context.AfterFunc(ctx, func() { _ = conn.SetDeadline(time.Now()) })()
	return f(conn)
}

// Ping returns nil if the postmaster accepts connections and starts processes for them. The server
// closes an empty connection without authenticating, locking or logging anything.
func (d *Dialer) Ping(ctx context.Context) (err error) {
	// Try host names last, because a DNS failure says nothing about the server.
	addrs := []string{d.socketPath(), d.LocalAddress(), d.cfg.Address}
	if ip := d.localIP.Load(); ip != nil {
		addrs = slices.Insert(addrs, 0, ip.String())
	}
	for _, addr := range addrs {
		if err = d.withSocket(ctx, addr, awaitClose); err == nil || errors.Is(err, os.ErrDeadlineExceeded) {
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

// OffersTLS reports whether the server completes a TLS handshake. The ssl setting is unreliable: it
// is also on after a reload that could not load the certificate.
func (d *Dialer) OffersTLS(ctx context.Context) (bool, error) {
	chain, err := d.ServerChain(ctx)
	return chain != nil, err
}

// ServerChain returns the certificates that the server presents, or nil if it offers no TLS or
// rejects the handshake. A connection that breaks or times out shows neither, and is an error.
func (d *Dialer) ServerChain(ctx context.Context) (chain []*x509.Certificate, err error) {
	err = d.withSocket(ctx, d.cfg.Address, func(conn net.Conn) error {
		request, _ := new(pgproto3.SSLRequest).Encode(nil)
		if _, err := conn.Write(request); err != nil {
			return err
		}
		var reply [1]byte
		if _, err := io.ReadFull(conn, reply[:]); err != nil || reply[0] == 'N' {
			return err
		} else if reply[0] != 'S' {
			return errors.New("the server could not start a process for the TLS check; see its log")
		}
		secured := tls.Client(conn, &tls.Config{InsecureSkipVerify: true}) // carries no data
		defer secured.Close()
		if err := secured.Handshake(); err == nil {
			chain = secured.ConnectionState().PeerCertificates
		} else if isInterrupted(err) {
			return fmt.Errorf("cannot check the server's certificate: %w", err)
		}
		return nil
	})
	return chain, err
}

// isInterrupted reports whether a handshake failed without either side having rejected it.
func isInterrupted(err error) bool {
	socket, ok := errors.AsType[*net.OpError](err) // crypto/tls uses this type for alerts too
	return errors.Is(err, io.EOF) || errors.Is(err, io.ErrUnexpectedEOF) || ok && (socket.Op == "read" || socket.Op == "write")
}
