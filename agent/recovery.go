package agent

import (
	"time"

	"ferryman/agent/config"
	"ferryman/agent/rpc"
	"ferryman/internal/recovery"
)

// Recovery rebuilds a cluster that has permanently lost quorum from this node alone.
type Recovery = recovery.Recovery

// Other is the current condition of another member during a Recovery.
type Other = recovery.Other

// OpenRecovery reads the state of the stopped agent or, if backup is not nil, that backup.
func OpenRecovery(cfg config.Config, backup []byte) (*Recovery, error) {
	return recovery.Open(cfg, backup)
}

// Backup encodes a node's state for OpenRecovery. Join tokens are omitted.
func Backup(l rpc.LocalReport, at time.Time) ([]byte, error) { return recovery.Backup(l, at) }
