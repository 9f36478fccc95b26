package cluster

import (
	"context"
	"fmt"
	"sync"
	"time"

	"github.com/hashicorp/raft"

	"ferryman/model"
)

// SetAddress changes a server's address in the configuration, and keeps its vote. It fails with
// model.ErrNotLeader unless Leader would succeed.
func (n *Node) SetAddress(ctx context.Context, id, address string) error {
	l := n.established()
	if l == nil {
		return model.ErrNotLeader
	}
	_, err := l.change(ctx, "move "+id+" to "+address, func(now configuration) (func(uint64) raft.IndexFuture, error) {
		s, ok := byID(now.Servers, id)
		if !ok || s.Address == address {
			return nil, nil
		}
		if other, ok := byAddress(now.Servers, address); ok {
			return nil, fmt.Errorf("%w: the address is in use by node %s", model.ErrConflict, other.ID)
		}
		add := n.raft.AddNonvoter
		if s.Suffrage == Voter {
			add = n.raft.AddVoter
		}
		return l.changingAddress(s, func(prev uint64) raft.IndexFuture {
			return add(raft.ServerID(id), raft.ServerAddress(address), prev, enqueueTimeout)
		}), nil
	})
	return err
}

// Redirect sends a server's messages to another address until the given time, or until its address
// in the configuration changes. Without it, a majority that has moved could not elect the leader
// that records their addresses.
//
// It refuses the address of another server: the transport tells recipients apart by address, so one
// node could vote for both.
func (n *Node) Redirect(id, address string, until time.Time) error {
	servers := n.Configuration()
	s, ok := byID(servers, id)
	if !ok {
		return fmt.Errorf("%w: node %s is not a Raft member", model.ErrConflict, id)
	}
	n.transport.mu.Lock()
	defer n.transport.mu.Unlock()
	for _, other := range servers {
		r := n.transport.redirects[other.ID]
		if other.ID != id && (other.Address == address || r.to == address && time.Now().Before(r.until)) {
			return fmt.Errorf("%w: address %s is in use by node %s", model.ErrConflict, address, other.ID)
		}
	}
	n.transport.redirects[id] = redirect{from: s.Address, to: address, until: until}
	return nil
}

// AddressOf returns where a server's messages are sent, or "" if it is not in the configuration.
func (n *Node) AddressOf(id string) string {
	s, _ := byID(n.Configuration(), id)
	return string(n.transport.locate(raft.ServerID(id), raft.ServerAddress(s.Address)))
}

type redirect struct {
	from, to string
	until    time.Time
}

// redirected is a transport that applies the redirects.
type redirected struct {
	routed

	mu        sync.Mutex
	redirects map[string]redirect // by ID
}

func newRedirected(inner Transport) *redirected {
	t := &redirected{redirects: map[string]redirect{}}
	t.routed = routed{inner, t.locate}
	return t
}

func (t *redirected) locate(id raft.ServerID, configured raft.ServerAddress) raft.ServerAddress {
	t.mu.Lock()
	defer t.mu.Unlock()
	if r, ok := t.redirects[string(id)]; ok && r.from == string(configured) && time.Now().Before(r.until) {
		return raft.ServerAddress(r.to)
	}
	return configured
}
