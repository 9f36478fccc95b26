package rpc

import (
	"context"
	"errors"
	"fmt"
	"net"
	"sync"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/backoff"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/keepalive"

	"ferryman/agent/identity"
	"ferryman/internal/host/hostname"
	"ferryman/model"
)

// DialOptions returns the options for calling a peer port, which the Raft transport also uses.
// After the certificate is verified, expect decides whether the node at an address is the intended
// one; see [Members.ExpectAt].
func DialOptions(id *identity.Identity, expect func(address string, p identity.Peer) error) []grpc.DialOption {
	return dialOptions(nodeCreds(id, expect))
}

func dialOptions(creds clientCreds) []grpc.DialOption {
	return append(commonOptions(creds, "tcp", creds.last),
		grpc.WithKeepaliveParams(keepalive.ClientParameters{Time: keepaliveTime,
			Timeout: keepaliveTimeout, PermitWithoutStream: true}),
	)
}

// commonOptions returns the options for both services. The dialer ignores proxy settings and
// records the result of each attempt.
func commonOptions(creds credentials.TransportCredentials, network string, last *failure) []grpc.DialOption {
	return []grpc.DialOption{
		grpc.WithTransportCredentials(creds),
		grpc.WithContextDialer(func(ctx context.Context, address string) (net.Conn, error) {
			conn, err := hostname.Dial(ctx, network, address)
			last.set(err)
			return conn, err
		}),
		grpc.WithConnectParams(grpc.ConnectParams{
			Backoff: backoff.Config{BaseDelay: 100 * time.Millisecond, Multiplier: 1.6,
				Jitter: 0.2, MaxDelay: time.Second},
			MinConnectTimeout: 2 * time.Second,
		}),
		grpc.WithDefaultCallOptions(grpc.MaxCallRecvMsgSize(maxMessage), grpc.MaxCallSendMsgSize(maxMessage)),
		grpc.WithDisableServiceConfig(),
		grpc.WithStaticStreamWindowSize(window),
		grpc.WithStaticConnWindowSize(window),
	}
}

// caller calls one service at one address.
type caller struct {
	conn    *grpc.ClientConn
	last    *failure
	service string
	whom    string // for errors
}

// invoke makes a call and returns the response or the translated error.
func invoke[Resp any](ctx context.Context, c caller, call string, req any) (Resp, error) {
	var resp Resp
	err := c.conn.Invoke(ctx, fullMethod(c.service, call), req, &resp, grpc.ForceCodecV2(newCodec()))
	if err == nil {
		return resp, nil
	}
	err = fromStatus(err)
	if why := c.last.get(); why != nil && errors.Is(err, model.ErrUnavailable) {
		// Use the original cause instead of gRPC's verbose rendering of it.
		err = fmt.Errorf("%w: %w", model.ErrUnavailable, why)
	}
	return resp, fmt.Errorf("%s call to %s: %w", call, c.whom, err)
}

// Clients holds this node's connections to other nodes, one per name and address. They connect on
// first use and reconnect after failures. It is safe for concurrent use.
type Clients struct {
	id *identity.Identity

	mu     sync.Mutex
	peers  map[Place]*PeerClient
	closed bool
}

// Place is a node's name and expected address.
type Place struct{ Name, Address string }

// NewClients returns clients that authenticate with id.
func NewClients(id *identity.Identity) *Clients {
	return &Clients{id: id, peers: make(map[Place]*PeerClient)}
}

// Peer returns the client for the named node at address, the host:port of its peer port. Calls fail
// with identity.ErrWrongPeer if another node answers. An empty name accepts any node of the
// cluster, for a joining node that knows only addresses.
func (c *Clients) Peer(name, address string) (*PeerClient, error) {
	place := Place{name, address}
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.closed {
		return nil, fmt.Errorf("cannot contact node %s at %s: %w: this agent is shutting down", name, address, model.ErrUnavailable)
	}
	if p := c.peers[place]; p != nil {
		return p, nil
	}
	expect := identity.AnyNode
	if name != "" {
		expect = identity.OnlyNode(name)
	}
	creds := nodeCreds(c.id, func(_ string, p identity.Peer) error { return expect(p) })
	// With passthrough, each dial resolves the name. gRPC's own resolver would cache it for 30 s.
	conn, err := grpc.NewClient("passthrough:///"+address, dialOptions(creds)...)
	if err != nil {
		return nil, fmt.Errorf("call %s at %q: %w", name, address, err)
	}
	p := &PeerClient{caller{conn: conn, last: creds.last, service: peerService, whom: describePeer(place)}}
	c.peers[place] = p
	return p, nil
}

// Keep closes the connections to places for which keep returns false.
func (c *Clients) Keep(keep func(Place) bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for place, p := range c.peers {
		if !keep(place) {
			p.conn.Close()
			delete(c.peers, place)
		}
	}
}

// Close closes all connections and cancels their calls.
func (c *Clients) Close() {
	c.Keep(func(Place) bool { return false })
	c.mu.Lock()
	defer c.mu.Unlock()
	c.closed = true
}

func describePeer(p Place) string {
	if p.Name == "" {
		return p.Address
	}
	return p.Name + " (" + p.Address + ")"
}

// PeerClient calls one node. Its errors name the node and support errors.Is, and errors.As with
// [NotLeader].
type PeerClient struct{ caller }

var _ Cluster = (*PeerClient)(nil)

// Status waits up to wait for a status whose Seq differs from since. With a zero wait it returns
// immediately. The deadline of ctx should be later than the wait.
func (p *PeerClient) Status(ctx context.Context, since uint64, wait time.Duration) (model.NodeStatus, error) {
	return invoke[model.NodeStatus](ctx, p.caller, callStatus, StatusRequest{Since: since, Wait: model.Duration(wait)})
}

// RunStep starts a step on the node, or returns its progress.
func (p *PeerClient) RunStep(ctx context.Context, ref StepRef) (model.Outcome, error) {
	return invoke[model.Outcome](ctx, p.caller, callRunStep, ref)
}

// Renew asks the leader for the primary's lease.
func (p *PeerClient) Renew(ctx context.Context, req RenewRequest) (RenewReply, error) {
	return invoke[RenewReply](ctx, p.caller, callRenew, req)
}

// Join requests membership.
func (p *PeerClient) Join(ctx context.Context, req JoinRequest) (JoinReply, error) {
	return invoke[JoinReply](ctx, p.caller, callJoin, req)
}

// Enroll forwards a new node's request to the leader.
func (p *PeerClient) Enroll(ctx context.Context, req EnrollRequest) (EnrollReply, error) {
	return invoke[EnrollReply](ctx, p.caller, callEnroll, req)
}

// Report implements Cluster.
func (p *PeerClient) Report(ctx context.Context) (model.Report, error) {
	return invoke[model.Report](ctx, p.caller, callReport, none{})
}

// Request implements Cluster.
func (p *PeerClient) Request(ctx context.Context, r model.Request) error {
	_, err := invoke[none](ctx, p.caller, callRequest, r)
	return err
}

// LeaderWithID returns the leader, or the zero Node if the called node knows none.
func (p *PeerClient) LeaderWithID(ctx context.Context) (Node, error) {
	return invoke[Node](ctx, p.caller, callLeaderWithID, none{})
}

// AddVoter promotes a member to voter.
func (p *PeerClient) AddVoter(ctx context.Context, id model.NodeID) error {
	_, err := invoke[none](ctx, p.caller, callAddVoter, id)
	return err
}

// DemoteVoter makes a member a nonvoter.
func (p *PeerClient) DemoteVoter(ctx context.Context, id model.NodeID) error {
	_, err := invoke[none](ctx, p.caller, callDemoteVoter, id)
	return err
}

// RemoveServer removes a node from the Raft group.
func (p *PeerClient) RemoveServer(ctx context.Context, id model.NodeID) error {
	_, err := invoke[none](ctx, p.caller, callRemoveServer, id)
	return err
}
