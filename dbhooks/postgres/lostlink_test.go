package postgres_test

import (
	"io"
	"net"
	"strings"
	"sync"
	"syscall"
	"testing"

	"golang.org/x/sys/unix"

	"ferryman/demo/port"
	"ferryman/model"
)

// dropPackets makes the kernel discard what reaches a socket without acknowledging it, by requiring
// a higher TTL than any sender uses.
func dropPackets(t *testing.T, socket syscall.Conn) {
	raw, err := socket.SyscallConn()
	if err == nil {
		err = raw.Control(func(fd uintptr) {
			if err := unix.SetsockoptInt(int(fd), unix.IPPROTO_IP, unix.IP_MINTTL, 255); err != nil {
				t.Error(err)
			}
		})
	}
	if err != nil {
		t.Error(err)
	}
}

// failingLink returns an address that relays to target, and goes silent when the WAL receiver
// connects after the agent.
func failingLink(t *testing.T, target string) string {
	var config net.ListenConfig
	config.SetMultipathTCP(false) // it has no minimum TTL
	l, err := config.Listen(t.Context(), "tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	listener := l.(*net.TCPListener)
	var relays sync.WaitGroup
	var open []*net.TCPConn
	accepted := make(chan struct{})
	go func() {
		defer close(accepted)
		for {
			client, err := listener.AcceptTCP()
			if err != nil {
				return
			}
			open = append(open, client)
			if len(open) > attemptsPerLogin {
				for _, conn := range open {
					dropPackets(t, conn)
				}
				dropPackets(t, listener)
				return
			}
			server, err := net.Dial("tcp", target)
			if err != nil {
				t.Error(err)
				return
			}
			relays.Go(func() { _, _ = io.Copy(client, server) })
			relays.Go(func() {
				defer server.Close()
				_, _ = io.Copy(server, client)
			})
		}
	}()
	t.Cleanup(func() {
		listener.Close()
		<-accepted
		for _, conn := range open {
			conn.Close()
		}
		relays.Wait()
	})
	return listener.Addr().String()
}

// attemptsPerLogin counts the agent's connections to a server without TLS: it tries TLS first.
const attemptsPerLogin = 2

func TestFollowNoticesALostLink(t *testing.T) {
	t.Parallel()
	primary, n := pair(t, server(t), nil)
	result, err := n.try(model.OpFollow, model.Args{Epoch: 1, From: failingLink(t, primary.cfg.Address)})
	if len(result.Blockers) != 1 || !strings.Contains(result.Blockers[0], "lost the connection") {
		t.Fatalf("got the blockers %q and the error %v, want a lost connection", result.Blockers, err)
	}
	n.followAt(1, primary)
}

// A rewind that fails without a blocker is followed by a full clone.
func TestRewindIsRepeatedAfterALostLink(t *testing.T) {
	t.Parallel()
	old, next := pair(t, server(t), nil)
	next.must(model.OpPromote, model.Args{Epoch: 2})
	old.ask("create table lost (n int)")
	old.must(model.OpFence, model.Args{Epoch: 1})
	<-old.ended
	old.start()
	result, err := old.try(model.OpRewind, model.Args{Epoch: 2, From: port.Free()})
	if len(result.Blockers) == 0 {
		t.Errorf("got the error %v without a blocker", err)
	}
	old.must(model.OpRewind, model.Args{Epoch: 2, From: next.cfg.Address})
}
