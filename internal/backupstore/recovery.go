package backupstore

import (
	"bytes"
	"context"
	"path"
	"time"

	"ferryman/model"
)

// recoveryName is separate from the heartbeat, which a former member may overwrite.
const recoveryName = "recovery.json"

// Recovery is a cluster's latest `ferryman recover`.
type Recovery struct {
	Cluster string    `json:"cluster"`
	At      time.Time `json:"time"`
	// Members are the nodes that continue. The others are not listed, because the survivors do not
	// know those that joined after they were partitioned.
	Members []model.NodeID `json:"members"`
}

// ReadRecovery returns the Recovery in a folder of store, or the zero value if there is none.
func ReadRecovery(ctx context.Context, store Store, folder string) (Recovery, error) {
	return ReadJSON[Recovery](ctx, store, path.Join(folder, recoveryName), maxRecord)
}

// WriteRecovery stores r beside the owner record in a folder of store.
func WriteRecovery(ctx context.Context, store Store, folder string, r Recovery) error {
	record := encode(r)
	return store.Put(ctx, path.Join(folder, recoveryName), bytes.NewReader(record), int64(len(record)))
}
