package binaries

import (
	"sync"

	"ferryman/dbhooks"
	"ferryman/dbhooks/postgres/internal/datadir"
)

// Set is the programs of the release that a node runs.
type Set struct {
	cfg  dbhooks.Config
	data *datadir.Dir

	mu      sync.Mutex // guards the fields below
	started string     // server program chosen by Command
	version programVersion
}

func New(cfg dbhooks.Config, data *datadir.Dir) *Set {
	return &Set{cfg: cfg, data: data}
}
