package notify

import (
	"context"
	"log/slog"
	"net"
	"sync"
	"sync/atomic"
	"time"

	"ferryman/agent/config"
	"ferryman/agent/database"
	"ferryman/agent/internal/membership"
	"ferryman/agent/internal/nodestatus"
	"ferryman/agent/internal/peers"
	"ferryman/agent/sentinel"
	"ferryman/internal/host/hostname"
	"ferryman/internal/wait"
	"ferryman/model"
)

const (
	// resendInterval is how often an unchanged topology is sent again.
	resendInterval = 5 * time.Second
	// contactPoll is how often the node checks that it is still in contact with a leader.
	contactPoll = 500 * time.Millisecond
	// sendTimeout bounds one update, which may have to start the guard.
	sendTimeout = 10 * time.Second
)

// EndpointServer serves the endpoints. It is usually the guard, which outlives the agent.
type EndpointServer interface {
	// Tell replaces the topology. unbound says why the Sentinel port is not open, if so.
	Tell(ctx context.Context, t sentinel.Topology) (unbound string, err error)
}

// EndpointUpdater sends the committed topology to a Server.
type EndpointUpdater struct {
	Group    *peers.Group
	Observer *nodestatus.Observer
	// Server is nil on a node without a guard. A witness then serves Sentinel clients itself.
	Server   EndpointServer
	Config   config.Database
	Witness  bool
	CaughtUp func() bool
	Clock    func() time.Duration
	// ProbeDatabase connects to a member's database through the local engine. It returns
	// model.ErrUnsupported if there is none that can.
	ProbeDatabase func(ctx context.Context, address string) error
	// Pooler is nil if the node cannot have one.
	Pooler *PoolerDirector
	// Changed is called when Problem changes.
	Changed func()
	Log     *slog.Logger

	primary atomic.Pointer[primarySighting]
	problem atomic.Value // string
}

// Problem returns why clients may not learn the current primary, or "".
func (u *EndpointUpdater) Problem() string {
	problem, _ := u.problem.Load().(string)
	return problem
}

// Run sends updates until ctx is done. Each stays valid for the duration of an agent restart.
func (u *EndpointUpdater) Run(ctx context.Context) {
	listen := u.Config.SentinelListen
	if listen == "" && (u.Config.HealthListen == "" || u.Witness) || u.Server == nil && !u.Witness {
		return
	}
	var workers sync.WaitGroup
	defer workers.Wait()
	server := u.Server
	if server == nil {
		server = &witnessServer{
			listen: listen,
			server: sentinel.New(sentinel.Config{Clock: u.Clock, Log: u.Log}),
			serve:  func(s *sentinel.Server, ln net.Listener) { workers.Go(func() { s.Serve(ctx, ln) }) },
		}
	}
	probes := &prober{dial: canDial, probeDatabase: u.ProbeDatabase, observe: u.observe, up: map[string]bool{}}
	workers.Go(func() {
		// Only Sentinel clients are told which nodes are down.
		for ; listen != "" && ctx.Err() == nil; wait.Sleep(ctx, probeInterval) {
			if t, ok := topology(u.Group.State(), u.Group.Self, u.Config); ok {
				probes.probe(ctx, t)
			}
		}
	})
	workers.Go(func() { u.watchPrimary(ctx) })

	var sent sentinel.Topology
	var resendAt, lastContact time.Duration
	for ctx.Err() == nil {
		changed := u.Group.Store.Changed()
		now := u.Clock()
		if raft := u.Group.Raft.Status(); !raft.LastContact.IsZero() {
			lastContact = max(lastContact, now-time.Since(raft.LastContact))
		}
		s := u.Group.State()
		var position uint64
		if seen := u.primary.Load(); seen != nil && seen.epoch == s.Primary.Epoch {
			position = seen.position
			if s.Unmanaged != nil {
				s.Primary.Node, lastContact = seen.node, now
			}
		}
		if t, ok := topology(s, u.Group.Self, u.Config); ok && u.CaughtUp() {
			t.Position, t.Pooler = position, s.OffersPooler(u.Group.Self) && !u.Pooler.hostIsStopping()
			t = probes.annotate(t)
			if now-lastContact < staleAfter(s.Primary) {
				t.Until = now + model.RestartLease.Std()
			}
			if !t.Same(sent) || (t.Until == 0) != (sent.Until == 0) || now >= resendAt {
				u.send(ctx, server, t)
				sent, resendAt = t, now+resendInterval
			}
		}
		wait.ForChange(ctx, changed, wait.Tick(contactPoll))
	}
}

func (u *EndpointUpdater) send(ctx context.Context, server EndpointServer, t sentinel.Topology) {
	attempt, cancel := context.WithTimeout(ctx, sendTimeout)
	defer cancel()
	unbound, err := server.Tell(attempt, t)
	problem := ""
	switch {
	case ctx.Err() != nil:
		return
	case err != nil && u.Config.SentinelListen != "":
		problem = "Sentinel clients on database.sentinel_listen may be sent to an old primary: " + err.Error()
	case err != nil && database.HasClusterEndpoints(u.Config):
		problem = "the health endpoints may report stale replication lag and node settings: " + err.Error()
	case err != nil:
		u.Log.Debug("the fencing watchdog (ferryman-guard) did not accept the cluster "+
			"topology; this is expected if it runs an older version", "error", err)
	case unbound != "":
		problem = "Sentinel clients cannot connect: cannot listen on database.sentinel_listen: " + unbound
	}
	if problem == u.Problem() {
		return
	}
	u.problem.Store(problem)
	if problem != "" {
		u.Log.Warn(problem)
	}
	u.Changed()
}

// staleAfter returns how long after losing contact with the leader a node can still assume that the
// primary has not failed over. If an extended lease ends early, the node names a fenced server.
func staleAfter(p model.Primary) time.Duration {
	if p.Lease != nil {
		return p.Lease.Over()
	}
	return membership.LeaderlessTimeout
}

// witnessServer answers Sentinel clients from the agent, because a witness has no guard. While the
// agent restarts, clients ask another node.
type witnessServer struct {
	listen string
	server *sentinel.Server
	serve  func(*sentinel.Server, net.Listener)
	bound  bool
}

func (w *witnessServer) Tell(ctx context.Context, t sentinel.Topology) (unbound string, err error) {
	w.server.Tell(t)
	if w.bound {
		return "", nil
	}
	ln, err := hostname.Listen(ctx, w.listen)
	if err != nil {
		return err.Error(), nil
	}
	w.bound = true
	w.serve(w.server, ln)
	return "", nil
}
