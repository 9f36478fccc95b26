package agent

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"runtime"
	"time"

	"ferryman/agent/identity"
	"ferryman/agent/rpc"
	"ferryman/internal/remote"
	"ferryman/internal/text/redact"
	"ferryman/internal/wait"
	"ferryman/model"
)

// controlAPI answers the CLI on the control socket.
type controlAPI struct{ n *node }

var _ rpc.Control = controlAPI{}

// openControl binds the control socket, which must exist before the agent reports readiness.
func (n *node) openControl() (err error) {
	if n.cfg.ControlSocket == "" {
		return nil
	}
	if n.controlListener, err = rpc.ListenControl(n.cfg.ControlSocket); err == nil {
		n.closers = append(n.closers, n.controlListener.Close)
	}
	return err
}

func (n *node) serveControl(ctx context.Context) {
	if n.controlListener == nil {
		return
	}
	err := rpc.NewControlServer(controlAPI{n}, n.log).Run(ctx, n.controlListener)
	if err != nil && ctx.Err() == nil {
		n.fail(fmt.Errorf("control socket: %w", err))
	}
}

func (c controlAPI) IsNeighbour(uid uint32) bool {
	return c.n.deps.IsNeighbour != nil && c.n.deps.IsNeighbour(uid)
}

func (c controlAPI) Report(ctx context.Context) (r model.Report, err error) {
	err = c.n.group.AtLeader(c.n.peerAPI(), func(l rpc.Cluster) error {
		r, err = l.Report(ctx)
		return err
	})
	r.State = redact.Tokens(r.State) // the leader sends its whole state to a member
	return r, err
}

func (c controlAPI) Request(ctx context.Context, r model.Request) error {
	if r.Kind == model.RequestRotateClusterKey { // whoever has the old key could read an operator's
		r.Remote.ClusterKey = remote.NewClusterKey()
	}
	patience := leaderChangeTime
	if deadline, ok := ctx.Deadline(); ok { // the caller should get the cause, not a timeout
		patience = min(patience, time.Until(deadline)/2)
	}
	err := c.n.requestAtLeader(ctx, r) // the leader may lose its role while it waits for a verdict
	for began := time.Now(); errors.Is(err, model.ErrNotLeader) && time.Since(began) < patience &&
		wait.Sleep(ctx, 50*time.Millisecond); {
		err = c.n.requestAtLeader(ctx, r)
	}
	return err
}

// leaderChangeTime is how long a request that no Raft leader has accepted is repeated. Commands
// such as `ferryman leave` cause a change of leader, which the next command must survive.
const leaderChangeTime = 3 * time.Second

func (c controlAPI) Local(context.Context) (rpc.LocalReport, error) {
	status, _ := c.n.board.Refresh()
	g := &c.n.group
	return rpc.LocalReport{
		Status: status, State: redact.Tokens(g.State()), Leader: g.Leader(),
		LeaderContact: g.Raft.Status().LastContact, Operators: c.n.remote.Operators(), Fingerprint: c.n.remote.Fingerprint(),
	}, nil
}

// maxStackDump bounds the goroutine dump, in bytes.
const maxStackDump = 4 << 20

func (c controlAPI) Debug(context.Context) (rpc.DebugReport, error) {
	g := &c.n.group
	d := rpc.DebugReport{Raft: g.Raft.Stats()}
	s := g.State()
	for _, server := range g.Raft.Configuration() {
		id := model.NodeID(server.ID)
		d.Servers = append(d.Servers, rpc.RaftServer{
			ID: id, Name: s.Members[id].Name, Address: server.Address,
			Suffrage: model.Suffrage(server.Suffrage),
		})
	}
	stacks := make([]byte, maxStackDump)
	d.Goroutines = string(stacks[:runtime.Stack(stacks, true)])
	return d, nil
}

func (c controlAPI) Token(ctx context.Context, req rpc.TokenRequest) (string, error) {
	token, record, err := c.n.membership.NewToken(req)
	if err == nil {
		err = c.Request(ctx, record)
	}
	if err != nil {
		return "", fmt.Errorf("create a join token: %w", err)
	}
	if !req.Secrets {
		return token, nil
	}
	parsed, err := identity.ParseToken(token)
	if err == nil {
		c.n.invitations.Offer(parsed, req.TTL.Std())
	}
	return token, err
}

// Stop stops the agent like SIGTERM, but with an exit code that prevents an automatic restart.
func (c controlAPI) Stop(_ context.Context, req rpc.StopRequest) error {
	if req.For < 0 {
		return errors.Join(model.ErrInvalid, errors.New("the maintenance duration cannot be negative"))
	}
	c.n.exit(exitReason{
		stop: true, manual: true, message: cmp.Or(req.Reason, stopMessage), absence: req.For.Std(),
		leave: req.For == 0 && c.n.leavesOnStop(),
	})
	return nil
}

func (c controlAPI) Discard(_ context.Context, req rpc.DiscardRequest) error {
	return c.n.runner.Discard(req.Paths)
}

func (c controlAPI) ConfirmMove(context.Context) error { return c.n.joiner.ConfirmMove() }
