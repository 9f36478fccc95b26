package rpc

import (
	"context"
	"fmt"
	"log/slog"
	"net"
	"sync"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/keepalive"

	"ferryman/agent/identity"
)

const (
	// maxMessage limits messages in both directions. gRPC's default of 4 MiB is too small for
	// Raft's batches.
	maxMessage = 16 << 20
	// window is a fixed flow-control window. Without it gRPC estimates the bandwidth with a ping
	// for almost every message, which doubles the wake-ups of idle agents.
	window = 1 << 20
	// stopWithin is how long calls may continue during shutdown. linger is the time allowed for
	// sending the last responses while streams remain open.
	stopWithin = 5 * time.Second
	linger     = 100 * time.Millisecond

	// Both ends detect a dead connection after keepaliveTime plus keepaliveTimeout.
	keepaliveTime    = 10 * time.Second
	keepaliveTimeout = 2 * time.Second
	keepaliveMin     = 5 * time.Second
)

// Server serves one of the two services.
type Server struct {
	grpc     *grpc.Server
	stopping chan struct{}
	stopOnce sync.Once
	calls    calls
	within   time.Duration // stopWithin, except in tests
}

// NewPeerServer returns the server for the peer port. Other services, such as the Raft transport,
// can be registered with it and get the same authorization.
func NewPeerServer(
	id *identity.Identity, backend Peer, authorizer Authorizer, log *slog.Logger,
	others ...func(grpc.ServiceRegistrar),
) *Server {
	g := gate{authorizer}
	s := newServer(g.unary, grpc.Creds(newServerCreds(id, authorizer, log)), grpc.StreamInterceptor(g.stream))
	registerPeer(s.grpc, backend, s.stopping)
	for _, register := range others {
		register(s.grpc)
	}
	return s
}

func newServer(intercept grpc.UnaryServerInterceptor, options ...grpc.ServerOption) *Server {
	s := &Server{stopping: make(chan struct{}), within: stopWithin}
	s.grpc = grpc.NewServer(append(options,
		grpc.ForceServerCodecV2(newCodec()),
		grpc.ChainUnaryInterceptor(s.calls.count, intercept),
		grpc.MaxRecvMsgSize(maxMessage),
		grpc.MaxSendMsgSize(maxMessage),
		grpc.MaxHeaderListSize(64<<10),
		grpc.KeepaliveParams(keepalive.ServerParameters{Time: keepaliveTime, Timeout: keepaliveTimeout}),
		grpc.KeepaliveEnforcementPolicy(keepalive.EnforcementPolicy{MinTime: keepaliveMin, PermitWithoutStream: true}),
		grpc.WaitForHandlers(true),
		grpc.StaticStreamWindowSize(window),
		grpc.StaticConnWindowSize(window),
	)...)
	return s
}

// Run serves until ctx is done. It then rejects new calls, answers the long polls, gives other
// calls a few seconds, and cancels the rest. Shut Raft down first, because its handlers block on
// it.
func (s *Server) Run(ctx context.Context, ln net.Listener) error {
	served := make(chan error, 1)
	go func() { served <- s.grpc.Serve(ln) }()
	select {
	case err := <-served:
		s.stop()
		return fmt.Errorf("serve on %s: %w", ln.Addr(), err)
	case <-ctx.Done():
		s.stop()
		<-served
		return nil
	}
}

func (s *Server) stop() {
	s.stopOnce.Do(func() { close(s.stopping) })
	graceful := make(chan struct{})
	go func() {
		defer close(graceful)
		s.grpc.GracefulStop()
	}()
	// Do not wait for streams: a leader keeps its pipeline open indefinitely.
	deadline := time.NewTimer(s.within)
	defer deadline.Stop()
	select {
	case <-graceful:
	case <-deadline.C:
	case <-s.calls.idle():
		deadline.Reset(linger)
		select {
		case <-graceful:
		case <-deadline.C:
		}
	}
	s.grpc.Stop()
	<-graceful
}

// calls counts the unary calls in progress.
type calls struct {
	mu      sync.Mutex
	open    int
	waiting chan struct{} // closed when open is zero; nil if nobody waits
}

func (c *calls) count(ctx context.Context, req any, _ *grpc.UnaryServerInfo, handler grpc.UnaryHandler) (any, error) {
	c.add(1)
	defer c.add(-1)
	return handler(ctx, req)
}

func (c *calls) add(n int) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.open += n
	c.wake()
}

func (c *calls) idle() <-chan struct{} {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.waiting = make(chan struct{})
	idle := c.waiting
	c.wake()
	return idle
}

func (c *calls) wake() {
	if c.open == 0 && c.waiting != nil {
		close(c.waiting)
		c.waiting = nil
	}
}
