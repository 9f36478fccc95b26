package datadir

import (
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"ferryman/dbhooks"
	"ferryman/dbhooks/internal/files"
	"ferryman/dbhooks/internal/locked"
	"ferryman/dbhooks/postgres/internal/fsutil"
	"ferryman/dbhooks/postgres/internal/pgbackrest"
	"ferryman/dbhooks/postgres/internal/postmaster"
	"ferryman/model"
)

// Dir is a node's data directory, together with the engine's files in dbhooks.Config.Dir.
type Dir struct {
	cfg dbhooks.Config

	// Operations is read-locked by operations, and write-locked by upkeep that changes their files.
	Operations sync.RWMutex
	// Reserve returns the space that restores and unarchived WAL leave free on a file system.
	Reserve func(size model.Bytes) model.Bytes
	walEnd  walEndCache
	// deltaSeen is when RemoveAbandonedDelta first found the current DeltaDirs.
	deltaSeen time.Time
	size      locked.Value[measuredSize]

	resolved  locked.Value[string] // cached by Path
	preserved files.PreservedCache
}

func New(cfg dbhooks.Config) *Dir {
	return &Dir{cfg: cfg, Reserve: pgbackrest.Reserve}
}

// ErrNoData means that the directory is empty or holds only the placeholder database.
var ErrNoData = errors.New("this node has no database yet; it must be initialized or cloned first")

// CheckWritable returns why the engine cannot write its state and generated configuration, or "".
func (d *Dir) CheckWritable() string {
	err := unix.Access(d.cfg.Dir+"/.", unix.R_OK|unix.W_OK|unix.X_OK)
	if err == nil {
		return ""
	}
	return fmt.Sprintf("cannot write to database.data_dir %s: %v; "+
		"run `sudo ferryman setup` on that host and restart its agent", d.cfg.Dir, err)
}

// ReadFile returns the trimmed content of a file in the data directory, or "" if it is unreadable.
func (d *Dir) ReadFile(name string) string {
	data, err := d.Path()
	if err != nil {
		return ""
	}
	raw, _ := os.ReadFile(filepath.Join(data, name))
	return strings.TrimSpace(string(raw))
}

// Postmaster returns the local server's postmaster, or nil if there is none.
func (d *Dir) Postmaster() (*postmaster.Process, error) {
	data, err := d.Path()
	if err != nil {
		return nil, err
	}
	return postmaster.Find(data)
}

// AccessLines returns database.access of the desired state.
func (d *Dir) AccessLines() string {
	parameters, _ := d.Parameters() // operations report an unreadable file
	return parameters[model.ParameterAccess]
}

// Parameters returns the saved parameters, or nil if none were saved.
func (d *Dir) Parameters() (map[string]string, error) {
	return files.ReadParameters(d.cfg.Dir)
}

// SaveParameters durably stores the parameters for the next start.
func (d *Dir) SaveParameters(parameters map[string]string) error {
	raw, err := json.Marshal(parameters)
	if err != nil {
		return err
	}
	if err := os.MkdirAll(d.cfg.Dir, 0o700); err != nil {
		return err
	}
	return fsutil.EnsureFile(filepath.Join(d.cfg.Dir, files.ParametersName), raw)
}
