package backupstore

import (
	"bytes"
	"context"
	"path"
	"time"
)

// heartbeatName is separate from the owner record, so a heartbeat cannot undo a change of owner.
const heartbeatName = "heartbeat.json"

// Tenure says which cluster owns a repository, and when it was last known to run.
type Tenure struct {
	// Cluster is empty if the repository has no owner.
	Cluster string `json:"cluster"`
	// Heartbeat is zero if the owner has never written one. Older agents do not write heartbeats.
	Heartbeat time.Time `json:"time"`
	// Damaged are the IDs of the backups that the owner has found damaged.
	Damaged []string `json:"damaged,omitempty"`
}

// ReadTenure reads the owner record in a folder of store, and the heartbeat beside it. If only the
// heartbeat is unreadable, it returns the owner together with the error.
func ReadTenure(ctx context.Context, store Store, folder string) (Tenure, error) {
	owner, err := ReadOwner[Owner](ctx, store, folder)
	if err != nil || owner.Cluster == "" {
		return Tenure{}, err
	}
	beat, err := ReadJSON[Tenure](ctx, store, path.Join(folder, heartbeatName), maxRecord)
	if err != nil || beat.Cluster != owner.Cluster {
		return Tenure{Cluster: owner.Cluster}, err
	}
	return beat, nil
}

// WriteHeartbeat stores t beside the owner record in a folder of store.
func WriteHeartbeat(ctx context.Context, store Store, folder string, t Tenure) error {
	record := encode(t)
	return store.Put(ctx, path.Join(folder, heartbeatName), bytes.NewReader(record), int64(len(record)))
}
