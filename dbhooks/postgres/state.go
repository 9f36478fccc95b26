package postgres

import (
	"fmt"

	"ferryman"
	"ferryman/dbhooks"
)

// state is what the engine remembers beside the data directory. What is inside of that is copied
// from instance to instance.
type state struct {
	dbhooks.Marker
	Initialised bool `json:"initialised"` // this engine made the first database here
	// Blank is the system identifier of the data that only let a process come up where there are
	// none yet. Any others are a database, whoever made them.
	Blank string `json:"blank,omitempty"`
	// Stock tells that the configuration in the data directory is initdb's, of blank data.
	Stock bool `json:"stock,omitempty"`
	// System is the system identifier of the cluster's database, once this instance has held it.
	System string `json:"system,omitempty"`
	// Torn tells that a rewind or a move began and did not end: what is there is no database. The
	// rest of it is in the spare directories whose names end in Spare.
	Torn  bool   `json:"torn,omitempty"`
	Spare string `json:"spare,omitempty"`
	// Spared is where the primary was when the last copy was taken from elsewhere, and the highest
	// number until that is whole. Data that never came so far show that such a copy does not work.
	Spared uint64 `json:"spared,omitempty"`
	Sync   told   `json:"sync,omitzero"`
	// Rewound is the instance to which the data were rewound or restored, until they follow one.
	// They lack the log that it wrote meanwhile, and no server lets in anybody before it has that.
	Rewound string `json:"rewound,omitempty"`
	Tries   tries  `json:"tries,omitzero"`
}

func (e *Engine) load() (state, error) {
	var s state
	return s, dbhooks.LoadMarker(e.cfg.Dir, &s)
}

// replace saves next in the place of the state that an operation has read. It refuses where that is
// another by now: an agent that was stopped in its middle takes no fence away.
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

// system is the identifier of the database that is here; empty where there is none.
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
	return fmt.Errorf("%w: %s has system identifier %s instead of the cluster's %s, "+
		"as after initdb or pg_upgrade, so it will be neither started nor replaced; move its "+
		"contents elsewhere to clone the primary, or restore the previous data directory",
		ferryman.ErrConflict, data, c.system, st.System)
}
