package postgres

import (
	"encoding/json"
	"errors"
	"fmt"

	"ferryman"
	"ferryman/dbhooks"
)

// state is the engine's persistent state. It is stored outside the data directory, whose contents
// are copied between nodes.
type state struct {
	dbhooks.Marker
	Initialised bool `json:"initialised"` // the cluster's database was first created on this node
	// Blank is the system identifier of the placeholder database, which only lets the server start
	// on a node without data. Any other identifier is a real database, whoever created it.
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
	// that clone is complete. If the data never reach this LSN, such a clone does not work.
	Spared uint64 `json:"spared,omitempty"`
	Sync   told   `json:"sync,omitzero"`
	// Rewound is the address of the server to which the data were rewound or restored, until they
	// follow a source. They lack the WAL that it wrote in the meantime, and PostgreSQL accepts no
	// connections until it has replayed that WAL.
	Rewound string `json:"rewound,omitempty"`
	Tries   tries  `json:"tries,omitzero"`
	// RemoteEpoch is the epoch in which the node joined a standby cluster, and RemoteAddress the
	// server of the remote cluster that it streams from, if any.
	RemoteEpoch   uint64 `json:"remoteEpoch,omitempty"`
	RemoteAddress string `json:"remoteAddress,omitempty"`
}

func (e *Engine) load() (state, error) {
	var s state
	err := dbhooks.LoadMarker(e.cfg.Dir, &s)
	if corrupt := new(json.SyntaxError); errors.As(err, &corrupt) {
		err = fmt.Errorf("%w; delete the file, and the Raft leader will assign this node's role again; "+
			"on a replica, also run `ferryman reinit NODE` afterwards (see docs/trouble.md)", err)
	}
	return s, err
}

// replace saves next and updates *old, provided that the saved state still equals *old. The check
// keeps an agent that was suspended in the middle of an operation from undoing a fence.
func (e *Engine) replace(old *state, next state) error {
	if *old == next {
		return nil
	}
	if next.Rewound == "" {
		next.Tries = tries{}
	}
	if next.System == "" && (next.Primary || next.From != "") {
		next.System = e.system(next)
	}
	if err := dbhooks.ReplaceMarker(e.cfg.Dir, *old, next); err != nil {
		return err
	}
	*old = next
	return nil
}

// system returns the system identifier of the local database, or "" if there is none or only the
// placeholder.
func (e *Engine) system(st state) string {
	data, err := e.pgdata()
	if err != nil {
		return ""
	}
	if c, err := readControl(data); err == nil && c.system != st.Blank {
		return c.system
	}
	return ""
}

// foreign fails if an operator has replaced the cluster's database with another. Only that operator
// knows whether it is valuable, such as the result of pg_upgrade.
func (st state) foreign(c control, data string) error {
	if st.System == "" || st.System == c.system || st.Torn {
		return nil
	}
	return fmt.Errorf("%w: data directory %s has system identifier %s instead of the cluster's %s (as "+
		"after initdb or pg_upgrade), so it will be neither started nor replaced; move its contents "+
		"elsewhere to clone the primary, or restore the previous data directory",
		ferryman.ErrConflict, data, c.system, st.System)
}
