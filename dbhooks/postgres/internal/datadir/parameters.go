package datadir

import (
	"encoding/json"
	"os"
	"path/filepath"

	"ferryman/dbhooks/internal/files"
	"ferryman/dbhooks/postgres/internal/fsutil"
	"ferryman/model"
)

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
