package ndb

import (
	"context"
	"fmt"
	"sync"
	"time"

	"ferryman/dbhooks/ndb/internal/mgm"
	"ferryman/internal/host/hostname"
)

const (
	// connectPhase is the start phase in which a data node connects to the others.
	connectPhase = 1
	// probeAfter exceeds the normal duration of that phase. NDB logs each probe as a bad client.
	probeAfter  = 10 * time.Second
	dialTimeout = 3 * time.Second
)

// pathCheck finds closed network paths between data nodes. A node that cannot connect to another
// stays in its first start phases indefinitely, and NDB does not say why.
type pathCheck struct {
	mu     sync.Mutex
	since  time.Time // when peers became non-empty
	peers  []int
	closed []string
}

// observe notes the data nodes with which node id is trying to connect, and returns the closed
// paths that probe has found.
func (c *pathCheck) observe(status mgm.Status, id int, now time.Time) []string {
	connecting := func(n mgm.Node) bool { return n.State == mgm.Starting && n.StartPhase <= connectPhase }
	self, _ := status.Node(id)
	var peers []int
	for _, n := range status.OfType(mgm.Data) {
		if n.ID != id && hasContact(status, n.ID) && (connecting(self) || connecting(n)) {
			peers = append(peers, n.ID)
		}
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if len(c.peers) == 0 || len(peers) == 0 {
		c.since, c.closed = now, nil
	}
	c.peers = peers
	return c.closed
}

// probe connects to the peers for which a start has been waiting.
func (c *pathCheck) probe(ctx context.Context, v snapshot, now time.Time) {
	c.mu.Lock()
	peers, since := c.peers, c.since
	c.mu.Unlock()
	if len(peers) == 0 || now.Sub(since) < probeAfter || v.topology.Adopted { // its ports may be dynamic
		return
	}
	var closed []string
	dial := hostname.DialWithin(dialTimeout)
	for _, id := range peers {
		peer, placed := v.topology.ByID(id)
		if !placed {
			continue
		}
		conn, err := dial(ctx, "tcp", peer.Address)
		if err != nil {
			closed = append(closed, fmt.Sprintf("a data node cannot start because %s cannot connect to data node "+
				"%d at %s; check the firewall", hostOf(v.self.Address), id, peer.Address))
			break // each further one could take dialTimeout
		}
		_ = conn.Close()
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.since.Equal(since) {
		c.closed = closed
	}
}
