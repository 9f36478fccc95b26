package session

import (
	"errors"
	"io"
	"net"
	"os"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"
)

var errLoginBlocked = errors.New("the agent's login to PostgreSQL is hanging")

// Endpoint is one database of one server.
type Endpoint struct {
	Addr, Database string
	// Ordinary asks for a client backend instead of a WAL sender. A smart shutdown waits for it.
	Ordinary bool
	physical bool // connect as a WAL receiver does
	// AsClient omits the agent's session settings, which a pooler or an ordinary role may not set.
	AsClient bool
}

// loginConn keeps pgconn from closing the socket of a failed login.
type loginConn struct {
	net.Conn
	established atomic.Bool
}

// Close has no effect until the login has succeeded.
func (c *loginConn) Close() error {
	if !c.established.Load() {
		return nil
	}
	return c.Conn.Close()
}

func (c *loginConn) discard() {
	if c != nil {
		c.Conn.Close()
	}
}

// abandonedLogins holds the sockets of logins that timed out. A backend that waits for a catalog
// lock during login does not notice that its client has left, and occupies a WAL sender. EOF on the
// socket shows that the backend has exited.
type abandonedLogins struct {
	mu    sync.Mutex
	conns map[Endpoint][]net.Conn
}

func (a *abandonedLogins) add(to Endpoint, conn net.Conn) {
	if tcp, ok := conn.(*net.TCPConn); ok {
		failWithPeer(tcp)
	}
	_ = closeWrite(conn) // on failure, pending detects the broken connection
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.conns == nil {
		a.conns = map[Endpoint][]net.Conn{}
	}
	a.conns[to] = append(a.conns[to], conn)
}

// failWithPeer makes conn fail within seconds of losing its peer, so that it does not delay new
// logins after a partition. On an error the kernel's longer defaults apply.
func failWithPeer(conn *net.TCPConn) {
	_ = conn.SetKeepAliveConfig(
		net.KeepAliveConfig{Enable: true, Idle: time.Second, Interval: time.Second})
	limitSilence(conn, 3*time.Second)
}

// limitSilence makes conn fail once its peer's host has left data or keepalive probes
// unacknowledged for that long. By default the kernel retransmits data for about 15 minutes.
func limitSilence(conn *net.TCPConn, limit time.Duration) {
	if raw, err := conn.SyscallConn(); err == nil {
		_ = raw.Control(func(fd uintptr) {
			_ = unix.SetsockoptInt(int(fd), unix.IPPROTO_TCP, unix.TCP_USER_TIMEOUT, int(limit.Milliseconds()))
		})
	}
}

// pending reports whether the backend of an abandoned login still exists.
func (a *abandonedLogins) pending(to Endpoint) bool {
	a.mu.Lock()
	defer a.mu.Unlock()
	if len(a.conns[to]) == 0 {
		return false
	}
	a.conns[to] = slices.DeleteFunc(a.conns[to], func(conn net.Conn) bool {
		_ = conn.SetReadDeadline(time.Now().Add(20 * time.Millisecond))
		if _, err := io.Copy(io.Discard, conn); errors.Is(err, os.ErrDeadlineExceeded) {
			return false
		}
		conn.Close()
		return true
	})
	return len(a.conns[to]) > 0
}

func (a *abandonedLogins) close() {
	a.mu.Lock()
	defer a.mu.Unlock()
	for _, conns := range a.conns {
		for _, conn := range conns {
			conn.Close()
		}
	}
	a.conns = nil
}

// closeWrite half-closes a TCP or Unix socket.
func closeWrite(conn net.Conn) error {
	return conn.(interface{ CloseWrite() error }).CloseWrite()
}
