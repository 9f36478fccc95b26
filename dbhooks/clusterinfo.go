package dbhooks

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"time"

	"ferryman/model"
)

// ClusterInfoFile is the file in Config.Dir that holds the ClusterInfo.
const ClusterInfoFile = "ferryman-cluster.json"

// ClusterInfo is the part of the replicated state that an engine needs between operations. The
// agent keeps it in a file because the database's unit and the guard read it while the agent is
// stopped. It can be out of date.
type ClusterInfo struct {
	// Members are the addresses (host:port) of this service on all members, sorted.
	Members []string `json:"members,omitempty"`
	// Histories are the newest timelines or replication IDs that the cluster started, oldest first.
	Histories []string `json:"histories,omitempty"`
	// Epoch is the epoch of the cluster's current primary.
	Epoch uint64 `json:"epoch,omitempty"`
	// Settings are this node's settings in the desired state.
	Settings model.NodeSettings `json:"settings,omitzero"`
	// ApplyDelays holds the applyDelay of each delayed member, by its address in Members.
	ApplyDelays map[string]model.Duration `json:"applyDelays,omitempty"`
	// ProtectSlots is database.protectLogicalSlots.
	ProtectSlots bool `json:"protectSlots,omitempty"`
	// LostSlots are the logical slots with a reported gap, as of the promotion in SlotsEpoch. Any
	// other slot that the primary of that epoch lacks was dropped by its user.
	LostSlots  []string `json:"lostSlots,omitempty"`
	SlotsEpoch uint64   `json:"slotsEpoch,omitempty"`
	// KeptSlots are the logical slots that the primary of Epoch had when it was promoted, if that
	// is still known. Only their user can have dropped them since.
	KeptSlots []string `json:"keptSlots,omitempty"`
	// LeaseTTL is how long a primary that has lost its quorum may still accept writes.
	LeaseTTL model.Duration `json:"leaseTTL,omitempty"`
	// Topology is nil until the services of an engine with roles have been placed. ID is this
	// service's node ID in it, or zero for a spare.
	Topology *model.Topology `json:"topology,omitempty"`
	ID       int             `json:"id,omitempty"`
	// Wave holds the node IDs that a rollout is restarting together, if there are several.
	Wave []int `json:"wave,omitempty"`
	// NextVersion is the version to which a rollout is updating this service of an engine with
	// roles. A rollback has no preflight, so only a stop can refuse that version.
	NextVersion string `json:"nextVersion,omitempty"`
	// Backups is the repository to which the cluster writes, or nil.
	Backups *Repository `json:"backups,omitempty"`
	// SecondBackups is the second repository to which the cluster writes, or nil. A standby cluster
	// can have one without Backups.
	SecondBackups *Repository `json:"secondBackups,omitempty"`
	// UsedDirectories are the paths of those repositories that the cluster has written to. If one
	// is empty on this host, it is not mounted.
	UsedDirectories []string `json:"usedDirectories,omitempty"`
	// Standby is set while the cluster is a standby of another one.
	Standby *StandbySource `json:"standby,omitempty"`
	// Incomplete reports that a restore is loading data into the running servers, or has failed in
	// the middle. Clients should be kept away.
	Incomplete bool `json:"incomplete,omitempty"`
	// Restored is when the last restore into the running servers was completed.
	Restored time.Time `json:"restored,omitzero"`
	// RestoreNeeds is the RestorePoint.Needs of a copy that is about to replace the cluster's data.
	RestoreNeeds string `json:"restoreNeeds,omitempty"`
	// Paused reports that an operator manages the database by hand.
	Paused bool `json:"paused,omitempty"`
	// Leaving reports that this node is being removed, so its server need not start again.
	Leaving bool `json:"leaving,omitempty"`
	// MaxUndoDowntime is how long the undo of a major upgrade may block writes. It is set only on
	// the reserve.
	MaxUndoDowntime model.Duration `json:"maxUndoDowntime,omitempty"`
	// Poolers reports that each member's host has a pooler, which the server must admit.
	Poolers bool `json:"poolers,omitempty"`
	// PoolerLookup reports that they look up passwords with a role of their own. All agents then
	// know that role, so admitting it does not make the servers' rules differ.
	PoolerLookup bool `json:"poolerLookup,omitempty"`
	// WantsTLS is database.tls.managed. It is set before the CA exists, unlike TLS.
	WantsTLS bool `json:"wantsTLS,omitempty"`
	// TLS is set if Ferryman issues the servers' certificates.
	TLS *ManagedTLS `json:"tls,omitempty"`
}

// ManagedTLS describes the database CA. The agent puts its key in Config.Dir.
type ManagedTLS struct {
	// Signer is the CA that issues certificates, and one of Trusted. All are in PEM format.
	Signer  string   `json:"signer"`
	Trusted []string `json:"trusted"`
	// Names are those that the server's certificate needs besides its own address.
	Names []string `json:"names,omitempty"`
	// Verifiable are the Members whose certificates pass verification.
	Verifiable []string `json:"verifiable,omitempty"`
	// Port and Only are those of model.TLSPolicy.
	Port int  `json:"port,omitempty"`
	Only bool `json:"only,omitempty"`
}

// ClusterInfoListener is implemented by engines that act on a change of the ClusterInfo.
type ClusterInfoListener interface {
	// ClusterInfoChanged is called after the agent has started and after each change, also during a
	// pause. It is retried until it succeeds.
	ClusterInfoChanged(context.Context) error
}

// ReadClusterInfo returns the ClusterInfo in dir, or the zero value if the agent has written none.
func ReadClusterInfo(dir string) (ClusterInfo, error) {
	var info ClusterInfo
	path := filepath.Join(dir, ClusterInfoFile)
	data, err := os.ReadFile(path)
	if errors.Is(err, fs.ErrNotExist) {
		return info, nil
	}
	if err == nil {
		err = json.Unmarshal(data, &info)
	}
	if err != nil {
		return ClusterInfo{}, fmt.Errorf("cannot read %s: %w; restart the agent to rewrite the file", path, err)
	}
	return info, nil
}

// WriteClusterInfo atomically replaces the ClusterInfo in dir, unless it is unchanged.
func WriteClusterInfo(dir string, info ClusterInfo) error {
	data, err := json.Marshal(info)
	if err != nil {
		return err
	}
	data = append(data, '\n')
	path := filepath.Join(dir, ClusterInfoFile)
	if old, err := os.ReadFile(path); err == nil && bytes.Equal(old, data) {
		return nil
	}
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return err
	}
	return WriteFile(path, data, 0o644)
}
