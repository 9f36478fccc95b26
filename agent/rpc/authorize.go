package rpc

import (
	"context"
	"fmt"

	"google.golang.org/grpc"
	"google.golang.org/grpc/peer"

	"ferryman/agent/identity"
)

// Call is a message from an authenticated node of this cluster.
type Call struct {
	Peer identity.Peer
	Key  string // fingerprint of the caller's public key
	// Known is true if Key was the member's key when the connection was made. The connection stays
	// valid across key rotations.
	Known  bool
	Method string // /service/method
	// First is false for the second and later messages of a stream.
	First   bool
	Message any
}

// Authorizer authorizes each call and each stream message before the handler sees it. The caller's
// certificate has already been verified.
type Authorizer interface {
	Authorize(Call) error
}

// gate provides the interceptors through which every call must pass.
type gate struct{ authorizer Authorizer }

func (g gate) unary(ctx context.Context, req any, info *grpc.UnaryServerInfo, handler grpc.UnaryHandler) (any, error) {
	caller, err := authenticate(ctx)
	switch {
	case info.FullMethod == fullMethod(peerService, callEnroll), info.FullMethod == fullMethod(peerService, callInvite):
		// A new node needs no certificate, because the join token authenticates it.
	case err != nil:
		return nil, toStatus(err)
	default:
		call := Call{Peer: caller.peer, Key: caller.key, Known: caller.known, Method: info.FullMethod, First: true, Message: req}
		if err := g.authorizer.Authorize(call); err != nil {
			return nil, toStatus(err)
		}
		ctx = WithKey(WithCaller(ctx, caller.peer), caller.key)
	}
	resp, err := handler(ctx, req)
	return resp, toStatus(err)
}

func (g gate) stream(srv any, ss grpc.ServerStream, info *grpc.StreamServerInfo, handler grpc.StreamHandler) error {
	caller, err := authenticate(ss.Context())
	if err != nil {
		return toStatus(err)
	}
	return toStatus(handler(srv, &gatedStream{
		ServerStream: ss,
		authorizer:   g.authorizer,
		call:         Call{Peer: caller.peer, Key: caller.key, Known: caller.known, Method: info.FullMethod, First: true},
	}))
}

// gatedStream authorizes each received message. After a refusal it receives nothing more.
type gatedStream struct {
	grpc.ServerStream
	authorizer Authorizer
	call       Call
	refused    error
}

func (s *gatedStream) RecvMsg(m any) error {
	if s.refused != nil {
		return s.refused
	}
	if err := s.ServerStream.RecvMsg(m); err != nil {
		return err
	}
	s.call.Message = m
	s.refused = toStatus(s.authorizer.Authorize(s.call))
	s.call.First = false
	return s.refused
}

// authenticate returns the caller's identity from the connection's certificate.
func authenticate(ctx context.Context) (nodeInfo, error) {
	if p, ok := peer.FromContext(ctx); ok {
		if info, ok := p.AuthInfo.(nodeInfo); ok && info.peer != (identity.Peer{}) {
			return info, nil
		}
	}
	return nodeInfo{}, fmt.Errorf("%w: this request to the agent requires a node certificate; get one "+
		"with a join token", ErrUnauthenticated)
}
