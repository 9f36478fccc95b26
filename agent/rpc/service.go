package rpc

import (
	"context"

	"google.golang.org/grpc"
)

const (
	peerService    = "ferryman.Peer"
	controlService = "ferryman.Control"
)

// Method names. They are part of the wire protocol and must not change.
const (
	callStatus       = "Status"
	callRunStep      = "RunStep"
	callRenew        = "Renew"
	callChallenge    = "Challenge"
	callConfirm      = "Confirm"
	callObserve      = "Observe"
	callJoin         = "Join"
	callEnroll       = "Enroll"
	callLeaderWithID = "LeaderWithID"
	callAddVoter     = "AddVoter"
	callDemoteVoter  = "DemoteVoter"
	callRemoveServer = "RemoveServer"
	callReport       = "Report"
	callRequest      = "Request"
	callLocal        = "Local"
	callDebug        = "Debug"
	callToken        = "Token"
	callStop         = "Stop"
	callDiscard      = "Discard"
	callPreflight    = "Preflight"
	callInvite       = "Invite"
	callConfirmMove  = "ConfirmMove"
)

func fullMethod(service, call string) string { return "/" + service + "/" + call }

// handle returns the gRPC method description for f.
func handle[Req, Resp any](service, call string, f func(context.Context, Req) (Resp, error)) grpc.MethodDesc {
	return grpc.MethodDesc{
		MethodName: call,
		Handler: func(srv any, ctx context.Context, decode func(any) error, intercept grpc.UnaryServerInterceptor) (any, error) {
			req := new(Req)
			if err := decode(req); err != nil {
				return nil, err
			}
			info := &grpc.UnaryServerInfo{Server: srv, FullMethod: fullMethod(service, call)}
			return intercept(ctx, req, info, func(ctx context.Context, req any) (any, error) {
				return f(ctx, *req.(*Req))
			})
		},
	}
}

// command is handle for a function without a response.
func command[Req any](service, call string, f func(context.Context, Req) error) grpc.MethodDesc {
	return handle(service, call, func(ctx context.Context, req Req) (none, error) { return none{}, f(ctx, req) })
}

// handleQuery is handle for a function without a request.
func handleQuery[Resp any](service, call string, f func(context.Context) (Resp, error)) grpc.MethodDesc {
	return handle(service, call, func(ctx context.Context, _ none) (Resp, error) { return f(ctx) })
}
