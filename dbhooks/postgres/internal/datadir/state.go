package datadir

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"

	"ferryman/dbhooks"
	"ferryman/dbhooks/postgres/internal/conf"
	"ferryman/dbhooks/postgres/internal/control"
	"ferryman/model"
)

// State is the engine's persistent state. It is stored outside the data directory, whose contents
// are copied between nodes.
type State struct {
	dbhooks.Marker
	Initialised bool `json:"initialised"` // the cluster's database was first created on this node
	// Blank is the system identifier of the placeholder database, which a node has until it is
	// initialized or cloned. Any other identifier is a real database, whoever created it.
	Blank string `json:"blank,omitempty"`
	// Stock means that the configuration files in the data directory are those that initdb wrote
	// for the placeholder.
	Stock bool `json:"stock,omitempty"`
	// System is the system identifier of the cluster's database, once this node has had a copy.
	System string `json:"system,omitempty"`
	// Torn means that a rewind or a move began but did not finish, so the data directory is
	// unusable. The rest of the data is in the spare directories whose names end in Spare.
	Torn  bool   `json:"torn,omitempty"`
	Spare string `json:"spare,omitempty"`
	// Spared is the primary's LSN at the last clone from a backup or a standby, or MaxUint64 until
	// it is complete. If the data never reach this LSN, the next clone copies the primary.
	Spared uint64           `json:"spared,omitempty"`
	Sync   conf.SyncSetting `json:"sync,omitzero"`
	// Rewound is the address of the server to which the data were rewound or restored, until they
	// follow a source. They lack the WAL that it wrote in the meantime, and PostgreSQL accepts no
	// connections until it has replayed that WAL.
	Rewound string        `json:"rewound,omitempty"`
	Tries   StartAttempts `json:"tries,omitzero"`
	// RemoteEpoch is the epoch in which the node joined a standby cluster, and RemoteAddress the
	// server of the remote cluster that it streams from, if any.
	RemoteEpoch   uint64 `json:"remoteEpoch,omitempty"`
	RemoteAddress string `json:"remoteAddress,omitempty"`
}

// LoadState returns the saved state, or the zero value on a new node.
func (d *Dir) LoadState() (State, error) {
	var s State
	err := dbhooks.LoadMarker(d.cfg.Dir, &s)
	if corrupt := new(json.SyntaxError); errors.As(err, &corrupt) {
		err = fmt.Errorf("%w; delete the file, and the Raft leader will assign this node's role again; "+
			"on a replica, also run `ferryman reinit NODE` afterwards (see docs/operations/troubleshooting.md)", err)
	}
	return s, err
}

// Load returns the node's state and the path of its data directory.
func (d *Dir) Load() (st State, data string, err error) {
	if st, err = d.LoadState(); err == nil {
		data, err = d.Path()
	}
	return st, data, err
}

// ReplaceState saves next and updates *old, provided that the saved state still equals *old. The
// check keeps an agent that was suspended in the middle of an operation from undoing a fence.
func (d *Dir) ReplaceState(old *State, next State) error {
	if *old == next {
		return nil
	}
	if next.Rewound == "" {
		next.Tries = StartAttempts{}
	}
	if next.System == "" && (next.Primary || next.From != "") {
		next.System = d.SystemID(next)
	}
	if err := dbhooks.ReplaceMarker(d.cfg.Dir, *old, next); err != nil {
		return err
	}
	*old = next
	return nil
}

// SystemID returns the system identifier of the local database, or "" if there is none or only the
// placeholder.
func (d *Dir) SystemID(st State) string {
	data, err := d.Path()
	if err != nil {
		return ""
	}
	if c, err := control.Read(data); err == nil && c.System != st.Blank {
		return c.System
	}
	return ""
}

// IsPlaceholder reports whether data holds the placeholder database.
func (st State) IsPlaceholder(data string) bool {
	c, err := control.Read(data)
	return err == nil && c.System == st.Blank
}

// HasNothingToPreserve reports whether data holds the placeholder, or only the host's own files.
func (st State) HasNothingToPreserve(data string) bool {
	here, err := VolumesOf(data)
	return st.IsPlaceholder(data) || err == nil && here.CheckVacant() == nil
}

// CheckSystem fails if an operator has replaced the cluster's database with another. Only that
// operator knows whether it is valuable, such as the result of pg_upgrade.
func (st State) CheckSystem(c control.File, data string) error {
	if st.System == "" || st.System == c.System || st.Torn {
		return nil
	}
	return fmt.Errorf("%w: data directory %s has system identifier %s instead of the cluster's %s (as "+
		"after initdb or pg_upgrade), so it will be neither started nor replaced; move its contents "+
		"elsewhere to clone the primary, or restore the previous data directory",
		model.ErrConflict, data, c.System, st.System)
}

// StartAttempts counts the starts with rewound or restored data. A server writes postmaster.opts
// once it has validated its configuration and bound its port.
type StartAttempts struct {
	N    int   `json:"n"`
	Last int64 `json:"last"` // modification time of postmaster.opts at the last start
}

// Upstream returns the address from which the server should stream, or "".
func (st State) Upstream() string {
	if st.Primary {
		return ""
	}
	return cmp.Or(st.From, st.Rewound)
}

// The operations of a standby cluster, whose nodes follow a remote cluster: see
// dbhooks.StandbySource. They use no replication slots there, so that a standby cluster can never
// fill its source's disks.

// FollowsRemote reports whether this node follows a remote cluster. A promotion or an ordinary
// follow ends that by raising the epoch.
func (st State) FollowsRemote() bool { return st.RemoteEpoch > 0 && st.RemoteEpoch == st.Epoch }

// JoinRemote returns st as the state of a node that follows a remote cluster.
func (st State) JoinRemote(epoch uint64) (next State, err error) {
	next = st
	next.Marker, err = st.Follow(epoch, "")
	next.RemoteEpoch, next.RemoteAddress, next.Rewound = epoch, "", ""
	return next, err
}

// FenceIfPromotedByHand marks a standby cluster's node as fenced if an operator has promoted it. A
// restart would hide that: the data start as a standby, on a timeline that the source lacks.
func (d *Dir) FenceIfPromotedByHand(st *State, data string) error {
	if !st.FollowsRemote() || d.SystemID(*st) == "" || !control.RanAsPrimary(data) {
		return nil
	}
	next := *st
	next.Fenced = true
	return d.ReplaceState(st, next)
}

// WithSync returns st with the synchronous replication setting for s, or unchanged if s is nil.
func (st State) WithSync(s *model.Sync) (State, error) {
	if s == nil {
		return st, nil
	}
	t, err := conf.NewSyncSetting(s)
	st.Sync = t
	return st, err
}
