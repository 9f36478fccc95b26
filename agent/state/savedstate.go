package state

import (
	"encoding/json"
	"errors"
	"fmt"
	"time"

	"ferryman/model"
)

// Backup is a snapshot of the state, as written by `ferryman save-state`. Store.Restore accepts it.
type Backup struct {
	Format uint32 `json:"format"`
	// Index and Term are those of the last Raft log entry that the snapshot includes.
	Index uint64      `json:"index"`
	Term  uint64      `json:"term"`
	At    time.Time   `json:"at"`
	State model.State `json:"state"`
}

// ReadBackup decodes and validates a Backup.
func ReadBackup(raw []byte) (Backup, error) {
	var b Backup
	if err := json.Unmarshal(raw, &b); err != nil {
		return b, fmt.Errorf("%w backup: %w", model.ErrInvalid, err)
	}
	if b.Format > Format {
		return b, tooNew(b.Format)
	}
	if b.State.Cluster == "" || b.Index == 0 || b.Term == 0 {
		return b, errors.Join(model.ErrInvalid, errors.New("the file was not written by `ferryman save-state`"))
	}
	return b, nil
}
