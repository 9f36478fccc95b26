package datadir

import (
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"

	"ferryman/dbhooks/postgres/internal/fsutil"
	"ferryman/model"
)

// ParametersName is the file in Config.Dir with the parameters of the desired state.
const ParametersName = "ferryman-parameters.json"

// AccessLines returns database.access of the desired state.
func (d *Dir) AccessLines() string {
	parameters, _ := d.Parameters() // operations report an unreadable file
	return parameters[model.ParameterAccess]
}

// Parameters returns the saved parameters, or nil if none were saved.
func (d *Dir) Parameters() (map[string]string, error) {
	path := filepath.Join(d.cfg.Dir, ParametersName)
	raw, err := os.ReadFile(path)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	var p map[string]string
	if err == nil {
		err = json.Unmarshal(raw, &p)
	}
	if err != nil {
		return nil, fmt.Errorf("cannot read the parameters in %s: %w", path, err)
	}
	return p, nil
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
	return fsutil.EnsureFile(filepath.Join(d.cfg.Dir, ParametersName), raw)
}
