package sentinel

import (
	"crypto/tls"
	"io"
	"net"
	"sync/atomic"
)

// handshake is the first byte of a client that speaks TLS. No request begins with it.
const handshake = 22

// optionalTLSConn is a connection that uses TLS if the client starts a handshake, and plain text
// otherwise. Clients differ in which they expect on the Sentinel port, and in what can be
// configured.
type optionalTLSConn struct {
	net.Conn
	certificate func() (*tls.Certificate, error)
	talk        io.ReadWriter // nil before the first byte
	secure      atomic.Bool
}

func (e *optionalTLSConn) Read(b []byte) (int, error) {
	if e.talk == nil {
		first := make([]byte, 1)
		if _, err := io.ReadFull(e.Conn, first); err != nil {
			return 0, err
		}
		begun := &resumed{e.Conn, first}
		e.talk = begun
		if first[0] == handshake {
			e.secure.Store(true)
			e.talk = tls.Server(begun, &tls.Config{GetCertificate: func(*tls.ClientHelloInfo) (*tls.Certificate, error) {
				return e.certificate()
			}})
		}
	}
	return e.talk.Read(b)
}

func (e *optionalTLSConn) Write(b []byte) (int, error) {
	if e.talk == nil {
		return e.Conn.Write(b)
	}
	return e.talk.Write(b)
}

// resumed is a connection that replays the bytes already read from it.
type resumed struct {
	net.Conn
	first []byte
}

func (r *resumed) Read(b []byte) (int, error) {
	if len(r.first) == 0 {
		return r.Conn.Read(b)
	}
	n := copy(b, r.first)
	r.first = r.first[n:]
	return n, nil
}
