package cluster_test

import (
	"context"
	"errors"
	"io"
	"net"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	pb "github.com/Jille/raft-grpc-transport/proto"
	"github.com/hashicorp/raft"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/status"
	"google.golang.org/grpc/test/bufconn"

	"ferryman/agent/cluster"
)

// follower answers AppendEntries calls and counts how they arrived.
type follower struct {
	pb.UnimplementedRaftTransportServer
	calls, streams, beats atomic.Int32
	ended                 chan struct{} // receives a value for each closed stream
	// stream answers one message of a stream; nil serves it.
	stream atomic.Pointer[func(context.Context) error]
}

func (f *follower) AppendEntries(context.Context, *pb.AppendEntriesRequest) (*pb.AppendEntriesResponse, error) {
	f.calls.Add(1)
	return &pb.AppendEntriesResponse{RpcHeader: &pb.RPCHeader{ProtocolVersion: 3}, Term: 7, Success: true}, nil
}

func (f *follower) AppendEntriesPipeline(s pb.RaftTransport_AppendEntriesPipelineServer) error {
	f.streams.Add(1)
	defer func() { f.ended <- struct{}{} }()
	for {
		if _, err := s.Recv(); errors.Is(err, io.EOF) {
			return nil
		} else if err != nil {
			return err
		}
		if answer := f.stream.Load(); answer != nil {
			if err := (*answer)(s.Context()); err != nil {
				return err
			}
		}
		f.beats.Add(1)
		if err := s.Send(&pb.AppendEntriesResponse{RpcHeader: &pb.RPCHeader{ProtocolVersion: 3}, Term: 7, Success: true}); err != nil {
			return err
		}
	}
}

// leads returns a follower and the leader's transport to it. They are connected in memory, so that
// virtual time can pass while they wait.
func leads(t *testing.T, cfg cluster.Config) (f *follower, transport *cluster.GRPCTransport, send func(entries ...*raft.Log) error) {
	t.Helper()
	l := bufconn.Listen(1 << 16)
	f = &follower{ended: make(chan struct{}, 100)}
	server := grpc.NewServer(cluster.ServerOptions()...)
	pb.RegisterRaftTransportServer(server, f)
	served := make(chan error, 1)
	go func() { served <- server.Serve(l) }()
	cfg.ID, cfg.Address = "n1", "127.0.0.1:1"
	transport = cluster.NewGRPCTransport(cfg, grpc.WithTransportCredentials(insecure.NewCredentials()),
		grpc.WithContextDialer(func(ctx context.Context, _ string) (net.Conn, error) { return l.DialContext(ctx) }))
	t.Cleanup(func() {
		if err := transport.Close(); err != nil {
			t.Error(err)
		}
		server.Stop()
		if err := <-served; err != nil {
			t.Error(err)
		}
	})
	return f, transport, func(entries ...*raft.Log) error {
		req := raft.AppendEntriesRequest{ProtocolVersion: 3, ID: []byte("n1"), Addr: []byte("n1:1"), Term: 7, Entries: entries}
		//lint:ignore SA1019 raft sends it yet, and its transport knows a heartbeat by it
		req.Leader = []byte("n1:1")
		var resp raft.AppendEntriesResponse
		err := transport.AppendEntries("n2", "passthrough:///n2", &req, &resp)
		if err == nil && (resp.Term != 7 || !resp.Success) {
			t.Errorf("the answer is %+v", resp)
		}
		return err
	}
}

func TestHeartbeatsShareAStream(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		f, _, send := leads(t, patient())
		for range 5 {
			if err := send(); err != nil {
				t.Fatal(err)
			}
		}
		if err := send(&raft.Log{Index: 1, Term: 7}); err != nil {
			t.Fatal(err)
		}
		if calls, streams, beats := f.calls.Load(), f.streams.Load(), f.beats.Load(); calls != 2 || streams != 1 || beats != 4 {
			t.Errorf("%d calls, %d messages in %d streams; want the first heartbeat and the entry by call, and 4 in one stream", calls, beats, streams)
		}
		<-f.ended // after the last heartbeat
	})
}

func TestHeartbeatsWithoutStream(t *testing.T) {
	t.Parallel()
	for name, err := range map[string]error{"unknown": status.Error(codes.Unimplemented, "no such method"), "broken": io.ErrUnexpectedEOF} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			synctest.Test(t, func(t *testing.T) {
				f, _, send := leads(t, patient())
				refuse := func(context.Context) error { return err }
				f.stream.Store(&refuse)
				for range 5 {
					if err := send(); err != nil {
						t.Fatal(err)
					}
				}
				if calls, streams := f.calls.Load(), f.streams.Load(); calls != 5 || streams != 1 {
					t.Errorf("%d calls and %d streams; want 5 calls, and no early retry", calls, streams)
				}
			})
		})
	}
}

// A heartbeat to a hung peer times out, and shutdown does not wait for it.
func TestHeartbeatToHungPeerTimesOut(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		hang := func(ctx context.Context) error { <-ctx.Done(); return ctx.Err() }

		cfg := cluster.NewConfig()
		cfg.Lease = 50 * time.Millisecond
		f, _, send := leads(t, cfg)
		eventually(t, "a heartbeat is answered on a stream", func() bool {
			calls := f.calls.Load()
			return send() == nil && f.calls.Load() == calls
		})
		f.stream.Store(&hang)
		if err := send(); status.Code(err) != codes.DeadlineExceeded {
			t.Errorf("an unanswered heartbeat: %v, want a timeout", err)
		}
		<-f.ended
		eventually(t, "the next is a call", func() bool { return send() == nil })

		cfg.Lease, cfg.Heartbeat, cfg.Election = time.Hour, time.Hour, time.Hour
		f, transport, send := leads(t, cfg)
		if err := send(); err != nil {
			t.Fatal(err)
		}
		asked := make(chan struct{})
		tell := func(ctx context.Context) error { close(asked); return hang(ctx) }
		f.stream.Store(&tell)
		result := make(chan error, 1)
		go func() { result <- send() }()
		<-asked
		transport.Abort()
		if err := <-result; err == nil {
			t.Error("an unanswered heartbeat outlived its node")
		}
	})
}
