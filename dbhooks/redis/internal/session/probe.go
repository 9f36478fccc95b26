package session

import (
	"context"
	"errors"
)

// Probe returns nil if the server at addr accepts a connection. It completes a TLS handshake, because
// Redis logs an error for a connection without one, but a failed handshake still shows a server.
func (d *Dialer) Probe(ctx context.Context, addr string) error {
	conn, _, err := d.dial(ctx, addr, true)
	if err == nil {
		conn.Close()
	} else if !errors.As(err, new(handshakeError)) {
		return err
	}
	return nil
}
