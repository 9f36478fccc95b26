package session

import (
	"errors"
	"net"
	"os"
	"strings"
	"syscall"
	"testing"
)

// stubConn is a stub connection that has only an address.
type stubConn struct {
	net.Conn
	to string
}

func (l stubConn) RemoteAddr() net.Addr { return &net.TCPAddr{IP: net.ParseIP(l.to), Port: 6379} }

func TestRedisWithoutPasswordRefusesRemoteClients(t *testing.T) {
	t.Parallel()
	reset := &net.OpError{Op: "write", Net: "tcp", Err: os.NewSyscallError("write", syscall.ECONNRESET)}
	for _, c := range []struct {
		name, to, password string
		err                error
		want               bool
	}{
		{"connection reset before the refusal is read", "192.0.2.1", "", reset, true},
		{"protected mode refusal", "192.0.2.1", "", errors.New("DENIED Redis is running in protected mode"), true},
		{"loopback connection", "127.0.0.1", "", reset, false},
		{"with a password", "192.0.2.1", "secret", reset, false},
		{"another error", "192.0.2.1", "", errors.New("LOADING Redis is loading the dataset in memory"), false},
	} {
		t.Run(c.name, func(t *testing.T) {
			t.Parallel()
			db := Client{password: c.password, conn: stubConn{to: c.to}}
			got := db.explain(c.err)
			if said := strings.Contains(got.Error(), "database.password_file"); said != c.want || !errors.Is(got, c.err) {
				t.Errorf("got %q; want it to say what to set: %v", got, c.want)
			}
		})
	}
}
