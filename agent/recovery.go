package agent

import (
	"context"
	"time"

	"ferryman/agent/config"
	"ferryman/agent/internal/members/recovery"
	"ferryman/agent/rpc"
)

// Recovery rebuilds a cluster that has permanently lost quorum from this node alone. It locks the
// data directory while it is open, and changes nothing before Carry.
type Recovery recovery.Recovery

// Other is the current condition of another member during a Recovery.
type Other recovery.Other

// OpenRecovery reads the state of the stopped agent or, if backup is not nil, that backup.
func OpenRecovery(cfg config.Config, backup []byte) (*Recovery, error) {
	r, err := recovery.Open(cfg, backup)
	return (*Recovery)(r), err
}

// Others contacts the other members.
func (r *Recovery) Others(ctx context.Context) (others []Other) {
	for _, o := range (*recovery.Recovery)(r).Others(ctx) {
		others = append(others, Other(o))
	}
	return others
}

// Carry makes this node the only member. It returns the path of a prior copy of the Raft data.
func (r *Recovery) Carry(by string) (copied string, err error) {
	return (*recovery.Recovery)(r).Apply(by)
}

// Close unlocks the data directory.
func (r *Recovery) Close() error { return (*recovery.Recovery)(r).Close() }

// Backup encodes a node's state for OpenRecovery. Join tokens are omitted.
func Backup(l rpc.LocalReport, at time.Time) ([]byte, error) { return recovery.Backup(l, at) }
