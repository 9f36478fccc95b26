package rpc

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"os"
	"os/user"
	"slices"
	"strconv"
	"syscall"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"

	"ferryman/internal/wait"
	"ferryman/model"
)

// Control is the backend of the control socket, which serves the local operator.
type Control interface {
	// Report and Request are answered by the leader. Other nodes forward them.
	Cluster
	// Local returns this node's own view.
	Local(context.Context) (LocalReport, error)
	// Debug returns internal diagnostics.
	Debug(context.Context) (DebugReport, error)
	// Token creates a join token and returns its printed form.
	Token(context.Context, TokenRequest) (string, error)
	// Stop shuts the agent down as SIGTERM does. It returns before the agent exits.
	Stop(context.Context, StopRequest) error
	// Discard removes preserved data directories on this host.
	Discard(context.Context, DiscardRequest) error
}

// MoveConfirmer takes the operator's confirmation that this host replaces the one at the node's
// previous address. A Control may implement it.
type MoveConfirmer interface {
	ConfirmMove(context.Context) error
}

// NeighbourChecker recognizes the users that run other clusters' databases on the host. They are
// in the socket's group, but may not use it. A Control may implement it.
type NeighbourChecker interface {
	IsNeighbour(uid uint32) bool
}

// NewControlServer returns the server for the control socket; see [ListenControl].
func NewControlServer(backend Control, log *slog.Logger) *Server {
	server := newServer(interceptControl(backend), grpc.Creds(socketCreds{log: log}))
	server.grpc.RegisterService(&grpc.ServiceDesc{
		ServiceName: controlService, HandlerType: (*Control)(nil), Methods: controlMethods(backend),
	}, backend)
	return server
}

func controlMethods(backend Control) []grpc.MethodDesc {
	const s = controlService
	var optional []grpc.MethodDesc
	if p, ok := backend.(Preflighter); ok {
		optional = append(optional, handle(s, callPreflight, p.Preflight))
	}
	if sharer, ok := backend.(SecretsSharer); ok {
		optional = append(optional, command(s, callShare, sharer.ShareSecrets), command(s, callRotate, sharer.RotateSecret))
	}
	if m, ok := backend.(MoveConfirmer); ok {
		optional = append(optional, command(s, callConfirmMove, func(ctx context.Context, _ none) error {
			return m.ConfirmMove(ctx)
		}))
	}
	return append(optional,
		handleQuery(s, callReport, backend.Report),
		command(s, callRequest, func(ctx context.Context, r model.Request) error {
			r.By = userOf(ctx)
			return backend.Request(ctx, r)
		}),
		handleQuery(s, callLocal, backend.Local),
		handleQuery(s, callDebug, backend.Debug),
		handle(s, callToken, backend.Token),
		command(s, callStop, backend.Stop),
		command(s, callDiscard, backend.Discard),
	)
}

// interceptControl refuses the neighbours, and converts the errors.
func interceptControl(backend Control) grpc.UnaryServerInterceptor {
	checker, _ := backend.(NeighbourChecker)
	return func(ctx context.Context, req any, _ *grpc.UnaryServerInfo, handler grpc.UnaryHandler) (any, error) {
		if uid, _ := uidOf(ctx); checker != nil && uid != 0 && uid != uint32(os.Geteuid()) && checker.IsNeighbour(uid) {
			return nil, toStatus(fmt.Errorf("%w: user %s runs another cluster's database, and is not permitted to control this "+
				"one; run the command as root", model.ErrRefused, userOf(ctx)))
		}
		resp, err := handler(ctx, req)
		return resp, toStatus(err)
	}
}

// userOf returns the name of the user who called on the control socket, or signed the call.
func userOf(ctx context.Context) string {
	if signer, ok := ctx.Value(signerKey{}).(string); ok {
		return signer
	}
	uid, ok := uidOf(ctx)
	if !ok {
		return "unknown"
	}
	id := strconv.FormatUint(uint64(uid), 10)
	if u, err := user.LookupId(id); err == nil {
		return u.Username
	}
	return "uid " + id
}

// ControlClient is the client of the control socket.
type ControlClient struct {
	caller
	tunnel Tunnel // replaces caller if it is set
	// AwaitLeader makes Report and Request wait for a Raft leader until their context's deadline.
	AwaitLeader bool
}

var _ Control = (*ControlClient)(nil)

// DialControl returns a client for the local agent, which connects on the first call. The caller
// must call Close.
func DialControl(path string) (*ControlClient, error) {
	last := new(failure)
	conn, err := grpc.NewClient("passthrough:///"+path, commonOptions(insecure.NewCredentials(), "unix", last)...)
	if err != nil {
		return nil, fmt.Errorf("control socket %s: %w", path, err)
	}
	return &ControlClient{conn: conn, last: last, service: controlService, whom: path}, nil
}

// Close closes the connection.
func (c *ControlClient) Close() error {
	if c.IsTunneled() {
		return nil
	}
	return c.conn.Close()
}

// ReportNow is Report without waiting for a leader.
func (c *ControlClient) ReportNow(ctx context.Context) (model.Report, error) {
	return ask[model.Report](ctx, c, callReport, none{})
}

// Report implements Cluster.
func (c *ControlClient) Report(ctx context.Context) (r model.Report, err error) {
	if _, limited := ctx.Deadline(); !c.AwaitLeader || !limited {
		return c.ReportNow(ctx)
	}
	var leaderless error // more informative than the deadline
	for limit := 2 * time.Second; ; {
		attempt, cancel := context.WithTimeout(ctx, limit)
		r, err = c.ReportNow(attempt)
		cancel()
		switch {
		case errors.Is(err, context.DeadlineExceeded): // a call to a lost host hangs, but so does a slow one
			limit *= 2
		case errors.Is(err, model.ErrNotLeader), errors.Is(err, model.ErrUnavailable) && c.agentResponds(ctx):
			leaderless = err
		default:
			return r, err
		}
		if !wait.Sleep(ctx, 100*time.Millisecond) {
			return r, cmp.Or(leaderless, err)
		}
	}
}

// agentResponds distinguishes an unavailable leader from an unavailable local agent.
func (c *ControlClient) agentResponds(ctx context.Context) bool {
	_, err := c.Local(ctx)
	return err == nil
}

// Request implements Cluster. The agent fills in By.
func (c *ControlClient) Request(ctx context.Context, r model.Request) error {
	if c.AwaitLeader { // the request itself is never repeated, because a failed call may have had its effect
		if _, err := c.Report(ctx); errors.Is(err, model.ErrNotLeader) || errors.Is(err, model.ErrUnavailable) {
			return err
		}
	}
	_, err := ask[none](ctx, c, callRequest, r)
	return err
}

// Local implements Control.
func (c *ControlClient) Local(ctx context.Context) (LocalReport, error) {
	return ask[LocalReport](ctx, c, callLocal, none{})
}

// Debug implements Control.
func (c *ControlClient) Debug(ctx context.Context) (DebugReport, error) {
	return ask[DebugReport](ctx, c, callDebug, none{})
}

// Token implements Control.
func (c *ControlClient) Token(ctx context.Context, req TokenRequest) (string, error) {
	return ask[string](ctx, c, callToken, req)
}

// Stop implements Control.
func (c *ControlClient) Stop(ctx context.Context, req StopRequest) error {
	_, err := ask[none](ctx, c, callStop, req)
	return err
}

// Discard implements Control.
func (c *ControlClient) Discard(ctx context.Context, req DiscardRequest) error {
	_, err := ask[none](ctx, c, callDiscard, req)
	return err
}

// ConfirmMove implements MoveConfirmer.
func (c *ControlClient) ConfirmMove(ctx context.Context) error {
	_, err := ask[none](ctx, c, callConfirmMove, none{})
	return err
}

// ask makes a call and adds advice for the operator to connection errors.
func ask[Resp any](ctx context.Context, c *ControlClient, call string, req any) (resp Resp, err error) {
	if c.IsTunneled() {
		err = c.CallTunneled(ctx, call, !slices.Contains(readingCalls, call), req, &resp)
		return resp, err
	}
	resp, err = invoke[Resp](ctx, c.caller, call, req)
	switch {
	case errors.Is(err, fs.ErrNotExist):
		err = fmt.Errorf("no agent is running on this host, or it uses a different control socket: %w", err)
	case errors.Is(err, syscall.ECONNREFUSED):
		err = fmt.Errorf("the agent that created the control socket is no longer running; start it: %w", err)
	case errors.Is(err, fs.ErrPermission):
		err = fmt.Errorf("uid %d may not use the control socket; run the command as root, "+
			"as the agent's user, or as a member of the socket's group: %w", os.Geteuid(), err)
	}
	return resp, err
}
