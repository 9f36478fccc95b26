package session

import (
	"io"
	"net"
	"sync"
	"testing"

	"ferryman/dbhooks"
)

func TestOnlyAnAnswerShowsThatTLSIsNotOffered(t *testing.T) {
	const handshakeFailure = "\x15\x03\x03\x00\x02\x02\x28" // a fatal alert; see RFC 8446, section 6
	for _, tt := range []struct {
		name, reply string
		known       bool
	}{
		{"ssl is off", "N", true},
		{"no common cipher", "S" + handshakeFailure, true},
		{"the backend is killed", "S", false},
		{"the backend is killed within a record", "S\x16\x03\x03\x00\x7a\x02", false},
		{"the postmaster cannot fork", "Ecould not fork new process for connection\n\x00", false},
	} {
		listener, err := net.Listen("tcp", "127.0.0.1:0")
		if err != nil {
			t.Fatal(err)
		}
		var server sync.WaitGroup
		server.Go(func() {
			if conn, err := listener.Accept(); err == nil {
				defer conn.Close()
				_, _ = io.WriteString(conn, tt.reply)
				_ = awaitClose(conn)
			}
		})
		offered, err := NewDialer(dbhooks.Config{Address: listener.Addr().String()}, nil).OffersTLS(t.Context())
		if offered || (err == nil) != tt.known {
			t.Errorf("%s: got %v, %v", tt.name, offered, err)
		}
		listener.Close()
		server.Wait()
	}
}
