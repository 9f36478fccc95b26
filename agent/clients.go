package agent

import (
	"cmp"
	"context"
	"maps"
	"net"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"ferryman"
	"ferryman/agent/guard"
	"ferryman/agent/sentinel"
	"ferryman/internal/database"
)

// Clients are those who look for the primary and ask for it as they would ask a
// Redis Sentinel. What answers them outlives the agent.
type Clients interface {
	// Tell replaces what they hear. It returns why they cannot ask, if so.
	Tell(ctx context.Context, t sentinel.Topology) (unbound string, err error)
}

const (
	// tellAgain is how often clients are told although nothing changed, and
	// touchAgain how often this node looks whether it is still in touch.
	tellAgain  = 5 * time.Second
	touchAgain = 500 * time.Millisecond
	// tellLimit bounds one attempt, which may start what answers.
	tellLimit = 10 * time.Second
)

// inform tells clients who the primary is, as it is committed, until ctx ends.
// What they heard last holds for as long as a restart of this agent takes.
func (n *node) inform(ctx context.Context) {
	asked := n.cfg.Clients()
	listen := asked.SentinelListen
	if listen == "" && (asked.HealthListen == "" || n.cfg.Node.Witness) {
		return
	}
	var serving sync.WaitGroup
	defer serving.Wait()
	if n.clients == nil && n.cfg.Node.Witness {
		n.clients = &ownClients{listen: listen, server: sentinel.New(sentinel.Config{Clock: n.deps.Clock, Log: n.log}),
			serve: func(s *sentinel.Server, ln net.Listener) { serving.Go(func() { s.Serve(ctx, ln) }) }}
	}
	if n.clients == nil {
		return
	}
	others := &reach{dial: dialed, up: map[string]bool{}}
	serving.Go(func() {
		for listen != "" && ctx.Err() == nil { // nobody else hears who is up
			s, _ := n.store.State()
			if t, ok := n.topology(s); ok {
				others.look(ctx, t)
			}
			pause(ctx, reachAgain)
		}
	})
	var latest atomic.Pointer[primarySighting]
	serving.Go(func() { n.watchPrimary(ctx, &latest) })
	var told sentinel.Topology
	var again, contact time.Duration
	for ctx.Err() == nil {
		moved := n.store.Changed()
		now := n.deps.Clock()
		if raft := n.raft.Status(); !raft.LastContact.IsZero() {
			contact = max(contact, now-time.Since(raft.LastContact))
		}
		s, _ := n.store.State()
		var position uint64
		seen := latest.Load()
		if seen != nil && seen.epoch == s.Primary.Epoch {
			position = seen.position
			if s.Unmanaged != nil {
				s.Primary.Node, contact = seen.node, now
			}
		}
		if t, ok := n.topology(s); ok && n.caughtUp.Load() {
			t.Position = position
			t = others.mark(t)
			if now-contact < touch(s.Primary) {
				t.Until = now + ferryman.RestartLease.Std()
			}
			if !t.Same(told) || (t.Until == 0) != (told.Until == 0) || now >= again {
				n.tell(ctx, t)
				told, again = t, now+tellAgain
			}
		}
		select {
		case <-ctx.Done():
		case <-moved:
		case <-time.After(touchAgain):
		}
	}
}

// ownClients are answered by the agent itself: a witness has no guard, as it has no database. While
// it restarts, they ask the next node.
type ownClients struct {
	listen string
	server *sentinel.Server
	serve  func(*sentinel.Server, net.Listener)
	bound  bool
}

// Tell implements Clients.
func (c *ownClients) Tell(ctx context.Context, t sentinel.Topology) (unbound string, err error) {
	c.server.Tell(t)
	if c.bound {
		return "", nil
	}
	var l net.ListenConfig
	ln, err := l.Listen(ctx, "tcp", c.listen)
	if err != nil {
		return err.Error(), nil
	}
	c.bound = true
	c.serve(c.server, ln)
	return "", nil
}

func (n *node) tell(ctx context.Context, t sentinel.Topology) {
	attempt, cancel := context.WithTimeout(ctx, tellLimit)
	defer cancel()
	unbound, err := n.clients.Tell(attempt, t)
	why := ""
	switch {
	case ctx.Err() != nil:
		return
	case err != nil && n.cfg.Clients().SentinelListen == "" && !database.HasClusterEndpoints(n.cfg.Clients()):
		n.log.Debug("the guard did not take the topology; an older one has no use for it", "error", err)
	case err != nil && n.cfg.Clients().SentinelListen == "":
		why = "the health endpoints may not know the replication lag and the node's settings: " + err.Error()
	case err != nil:
		why = "applications may hear of an old primary on database.sentinel_listen: " + err.Error()
	case unbound != "":
		why = "applications cannot ask for the primary: database.sentinel_listen: " + unbound
	}
	if old := n.unheard.Swap(why); old != any(why) {
		if why != "" {
			n.log.Warn(why)
		}
		n.nudge()
	}
}

// touch is how long a node that hears of no leader may take the primary for what
// it was. Afterwards another may have taken its place.
func touch(p ferryman.Primary) time.Duration {
	if p.Lease != nil {
		return p.Lease.Over()
	}
	return lonelyAfter
}

// topology is what clients may know of the state; false while the primary was not
// seen to take writes yet: until then it is nobody's place to go.
func (n *node) topology(s ferryman.State) (sentinel.Topology, bool) {
	p := s.Primary
	if p.Epoch == 0 || p.History == "" {
		return sentinel.Topology{}, false
	}
	asked := n.cfg.Clients()
	_, port, _ := net.SplitHostPort(asked.SentinelListen)
	t := sentinel.Topology{
		Name:  cmp.Or(asked.SentinelMaster, ferryman.ClusterName(s.Cluster)),
		Epoch: p.Epoch, Self: sentinel.Instance{ID: string(n.id)}, Lost: s.Failover != nil,
		Sync: p.SyncReplicas, Held: s.Frozen != nil || s.Unmanaged != nil || s.FailoverMode() != ferryman.FailoverAutomatic,
	}
	for _, id := range slices.Sorted(maps.Keys(s.Members)) {
		m := s.Members[id]
		i := slices.IndexFunc(m.Services, func(svc ferryman.Service) bool { return svc.Slot == p.Slot })
		if i < 0 && !m.Witness || m.Lost {
			continue
		}
		address := m.Address // a witness is a Sentinel only
		if i >= 0 {
			address = m.Services[i].Address
			db := sentinel.Instance{ID: string(id), Address: address,
				Tags: guard.Tags(s.Settings(id)), Superseded: s.IsSuperseded(id)}
			if id == p.Node {
				t.Primary = db
			} else {
				t.Replicas = append(t.Replicas, db)
			}
			if id == n.id {
				t.Self = db
			}
		}
		if id != n.id {
			host, _, _ := net.SplitHostPort(address)
			t.Sentinels = append(t.Sentinels, sentinel.Instance{ID: string(id), Address: net.JoinHostPort(host, port)})
		}
	}
	return t, t.Primary.Address != ""
}
