package cluster

import (
	"fmt"
	"time"

	"github.com/hashicorp/raft"
)

// Follow adapts the Raft timings to the primary's lease ttl; zero means no lease. Raft's own leader
// lease is fixed at startup, and the heartbeat timeout cannot be shorter than it. If ttl needs a
// shorter timeout, Slow reports that the agent must be restarted.
func (n *Node) Follow(ttl time.Duration) error {
	want := n.cfg.Pace(ttl)
	heartbeat := max(want.Heartbeat, n.cfg.Lease)
	slow := ""
	if heartbeat > want.Heartbeat {
		slow = fmt.Sprintf("Raft elections are too slow for the primary's lease of %s: the heartbeat "+
			"timeout is %s but should be %s, and can be lowered only by a restart; increase "+
			"agent.restartGeneration in the desired state to restart the agents",
			ttl, heartbeat, want.Heartbeat)
	}
	n.slow.Store(&slow)
	if t, ok := n.deps.Transport.(*GRPCTransport); ok {
		t.pace.setTimeout(min(want.Heartbeat, n.cfg.Lease))
	}
	err := n.raft.ReloadConfig(raft.ReloadableConfig{
		TrailingLogs:      n.cfg.SnapshotThreshold,
		SnapshotInterval:  n.cfg.SnapshotInterval,
		SnapshotThreshold: n.cfg.SnapshotThreshold,
		HeartbeatTimeout:  heartbeat,
		ElectionTimeout:   max(want.Election, heartbeat),
	})
	if err != nil {
		return fmt.Errorf("cannot adjust Raft timeouts to a primary lease of %s: %w", ttl, err)
	}
	return nil
}

// Slow returns a warning if the Raft timings are too slow for the primary's lease, and otherwise
// "".
func (n *Node) Slow() string {
	if s := n.slow.Load(); s != nil {
		return *s
	}
	return ""
}
