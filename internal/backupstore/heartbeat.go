package backupstore

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"path"
	"time"
)

// heartbeatName is an object of its own, so that renewing it cannot overwrite a change of owner.
const heartbeatName = "heartbeat.json"

// Tenure says which cluster owns a repository, and when it was last known to run.
type Tenure struct {
	// Cluster is empty if the repository has no owner.
	Cluster string `json:"cluster"`
	// Heartbeat is zero if the owner has written none, as agents of older releases do not.
	Heartbeat time.Time `json:"time"`
	// Damaged are the IDs of the backups that the owner has found damaged.
	Damaged []string `json:"damaged,omitempty"`
}

// ReadTenure reads the owner record in a folder of store, and the heartbeat beside it. If only the
// heartbeat is unreadable, it returns the owner together with the error.
func ReadTenure(ctx context.Context, store Store, folder string) (Tenure, error) {
	var owner, beat Tenure
	if err := readJSON(ctx, store, path.Join(folder, ownerName), &owner); err != nil || owner.Cluster == "" {
		return Tenure{}, err
	}
	err := readJSON(ctx, store, path.Join(folder, heartbeatName), &beat)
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

// readJSON leaves record unchanged if the object does not exist.
func readJSON(ctx context.Context, store Store, name string, record any) error {
	text, err := readRecord(ctx, store, name)
	switch {
	case errors.Is(err, fs.ErrNotExist):
		return nil
	case err == nil && json.Unmarshal(text, record) != nil:
		return fmt.Errorf("%s is %w: it is not valid JSON", name, ErrDamaged)
	}
	return err
}

// ReplacedError means that a standby of the cluster was promoted, and has taken the repository.
type ReplacedError struct{ By string }

func (e ReplacedError) Error() string {
	return "standby cluster " + e.By + " was promoted in place of this cluster"
}

// ReclaimAdvice tells an operator how to get a repository back from its present owner.
func ReclaimAdvice(owner string) string {
	return fmt.Sprintf("if %s was only a drill, run `ferryman backups reclaim %[1]s`", owner)
}
