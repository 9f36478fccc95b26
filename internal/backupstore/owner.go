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

// OwnerName is the file with the owner record.
const OwnerName = "owner.json"

// Owner is the part of the owner record that all engines share; each embeds it in its own. It names
// the only cluster that may write to a repository, and is zero if there is no record.
type Owner struct {
	Cluster string `json:"cluster"`
	// Replaced is the previous owner, if Cluster took over as that owner's promoted standby.
	Replaced string `json:"replaced,omitempty"`
}

// OwnerRecord is a type that embeds Owner.
type OwnerRecord interface{ owner() Owner }

func (o Owner) owner() Owner { return o }

// ReadOwner returns the owner record in a folder of store, or the zero value if there is none.
func ReadOwner[R OwnerRecord](ctx context.Context, store Store, folder string) (none R, err error) {
	var record R
	name := path.Join(folder, OwnerName)
	text, err := readRecord(ctx, store, name, maxRecord)
	switch {
	case errors.Is(err, fs.ErrNotExist):
		return none, nil
	case err != nil:
		return none, err
	case json.Unmarshal(text, &record) != nil || record.owner().Cluster == "":
		return none, fmt.Errorf("owner file %s is %w: it does not name a cluster", name, ErrDamaged)
	}
	return record, nil
}

// WriteOwner stores the owner record in a folder of store. With first, it fails with fs.ErrExist if
// there is one already, so that only one of two clusters that start at once succeeds.
func WriteOwner(ctx context.Context, store Store, folder string, record OwnerRecord, first bool) error {
	name, text := path.Join(folder, OwnerName), encode(record)
	if first {
		return store.Create(ctx, name, text)
	}
	return store.Put(ctx, name, bytes.NewReader(text), int64(len(text)))
}

// RenewOwner calls Renew for the owner record in a folder of store.
func RenewOwner(ctx context.Context, store Store, folder string) error {
	return Renew(ctx, store, path.Join(folder, OwnerName))
}

// Claim is a cluster's request to write to a repository.
type Claim struct {
	Cluster string
	// TakeOver takes the repository from any owner, whom the caller has found to be down.
	TakeOver bool
	// Reclaim names an owner from which the cluster takes the repository back.
	Reclaim string
	// CanDemote reports that this cluster could become a standby. If another cluster owns the
	// repository, Check then advises a demotion.
	CanDemote bool
}

// Reclaims reports whether the claim takes the repository back from o. The backups that other
// clusters have added in the meantime must then no longer be restored.
func (c Claim) Reclaims(o Owner) bool {
	return !c.TakeOver && c.Reclaim != "" && o.Cluster != c.Cluster && (o.Cluster == c.Reclaim || o.Cluster == "")
}

// Check returns an error that matches ErrNotOwner if the claim must yield to o.
func (c Claim) Check(o Owner) error {
	demote := ""
	switch {
	case o.Cluster == "", o.Cluster == c.Cluster, c.TakeOver, c.Reclaims(o):
		return nil
	case c.CanDemote && o.Replaced == c.Cluster:
		return fmt.Errorf("%w: %w; stop this cluster's clients and set standby.demote", ErrNotOwner,
			ReplacedError{By: o.Cluster})
	case c.CanDemote:
		demote = "if that cluster was promoted or restored to replace this one, both may be accepting " +
			"writes, so stop this cluster's clients and set standby.demote; "
	}
	return fmt.Errorf("%w, %s; %s%s; otherwise give this cluster's repository another location or name",
		ErrNotOwner, o.Cluster, demote, ReclaimAdvice(o.Cluster))
}

// ErrNotOwner means that another cluster writes to the repository.
var ErrNotOwner = errors.New("the repository belongs to another cluster")

// ErrNoOwner means that the owner record is gone since the cluster claimed the repository.
var ErrNoOwner = errors.New("the repository has no record of the cluster that owns it; check that " +
	"every node sees the same storage")

// ReplacedError means that a standby of the cluster was promoted, and has taken the repository.
type ReplacedError struct{ By string }

func (e ReplacedError) Error() string {
	return "standby cluster " + e.By + " was promoted in place of this cluster"
}

// ReclaimAdvice tells an operator how to get a repository back from its present owner.
func ReclaimAdvice(owner string) string {
	return fmt.Sprintf("if %s was only a drill, run `ferryman backups reclaim %[1]s`", owner)
}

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
	// TLS reports that the owner's servers have managed certificates at their own addresses.
	TLS bool `json:"tls,omitempty"`
	// RollCall is when a node without a quorum last asked all others to renew the heartbeat.
	RollCall time.Time `json:"rollCall,omitzero"`
	// Renewals has the time of this heartbeat by its node's name and, during a roll call, the
	// latest of each other node.
	Renewals map[string]time.Time `json:"renewals,omitempty"`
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
