package cluster_test

import (
	"net"
	"strings"
	"sync"
	"testing"

	"github.com/hashicorp/raft"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"

	"ferryman/agent/cluster"
)

// serveAs starts a transport with the given ID that answers every request, and returns its address.
func serveAs(t *testing.T, id string) raft.ServerAddress {
	t.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	cfg := patient()
	cfg.ID, cfg.Address = id, l.Addr().String()
	transport, server := cluster.NewGRPCTransport(cfg), grpc.NewServer()
	transport.Register(server)
	var running sync.WaitGroup
	t.Cleanup(func() {
		server.Stop()
		running.Wait()
	})
	running.Go(func() { _ = server.Serve(l) })
	running.Go(func() {
		for {
			select {
			case <-t.Context().Done():
				return
			case call := <-transport.Consumer():
				call.Respond(emptyResponse(call.Command), nil)
			}
		}
	})
	return raft.ServerAddress(cfg.Address)
}

func emptyResponse(request any) any {
	switch request.(type) {
	case *raft.RequestVoteRequest:
		return &raft.RequestVoteResponse{}
	case *raft.RequestPreVoteRequest:
		return &raft.RequestPreVoteResponse{}
	case *raft.TimeoutNowRequest:
		return &raft.TimeoutNowResponse{}
	case *raft.InstallSnapshotRequest:
		return &raft.InstallSnapshotResponse{}
	}
	return &raft.AppendEntriesResponse{}
}

// A host that was reset must neither vote nor acknowledge entries for its previous ID.
func TestTransportRefusesCallsForAnotherNode(t *testing.T) {
	t.Parallel()
	to := serveAs(t, "new")
	cfg := patient()
	cfg.ID, cfg.Address = "sender", "127.0.0.1:1"
	sender := cluster.NewGRPCTransport(cfg, grpc.WithTransportCredentials(insecure.NewCredentials()))
	defer sender.Close()
	entries := &raft.AppendEntriesRequest{Term: 1, PrevLogEntry: 1}
	for name, call := range map[string]func(raft.ServerID) error{
		"entries": func(id raft.ServerID) error {
			return sender.AppendEntries(id, to, entries, &raft.AppendEntriesResponse{})
		},
		"pipeline": func(id raft.ServerID) error {
			pipeline, err := sender.AppendEntriesPipeline(id, to)
			if err != nil {
				return err
			}
			defer pipeline.Close()
			if _, err := pipeline.AppendEntries(entries, &raft.AppendEntriesResponse{}); err != nil {
				return err
			}
			return (<-pipeline.Consumer()).Error()
		},
		"vote": func(id raft.ServerID) error {
			return sender.RequestVote(id, to, &raft.RequestVoteRequest{}, &raft.RequestVoteResponse{})
		},
		"pre-vote": func(id raft.ServerID) error {
			return sender.RequestPreVote(id, to, &raft.RequestPreVoteRequest{}, &raft.RequestPreVoteResponse{})
		},
		"leadership transfer": func(id raft.ServerID) error {
			return sender.TimeoutNow(id, to, &raft.TimeoutNowRequest{}, &raft.TimeoutNowResponse{})
		},
		"snapshot": func(id raft.ServerID) error {
			return sender.InstallSnapshot(id, to, &raft.InstallSnapshotRequest{}, &raft.InstallSnapshotResponse{},
				strings.NewReader(""))
		},
	} {
		if err := call("old"); err == nil {
			t.Errorf("%s: the node answered for its previous ID", name)
		}
		if err := call("new"); err != nil {
			t.Errorf("%s: %v", name, err)
		}
	}
}
