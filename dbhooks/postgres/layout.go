package postgres

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path/filepath"

	"ferryman"
	"ferryman/dbhooks"
)

// PGData is the key in dbhooks.Config.Extra for the path of the data directory.
const PGData = "pgdata"

// withLayout returns cfg without ConfigFile if that names the postgresql.conf in the data
// directory. That file is read anyway, and does not exist before initdb.
func withLayout(cfg dbhooks.Config) dbhooks.Config {
	dir, name := filepath.Split(cfg.Extra[ConfigFile])
	data := cmp.Or(cfg.Extra[PGData], filepath.Join(cfg.Dir, "data"))
	if name == "postgresql.conf" && sameFile(dir, data) {
		cfg.Extra = maps.Clone(cfg.Extra)
		delete(cfg.Extra, ConfigFile)
	}
	return cfg
}

// namedData returns the data directory that cfg specifies, directly or through the host's
// postgresql.conf, or "" if it specifies none.
func namedData(cfg dbhooks.Config) (string, error) {
	named, file := cfg.Extra[PGData], cfg.Extra[ConfigFile]
	if file == "" {
		return named, nil
	}
	said, err := configured(file, "data_directory")
	if err != nil {
		return "", fmt.Errorf("read database.config_file: %w", err)
	}
	if said != "" && named != "" && !sameFile(said, named) {
		return "", fmt.Errorf("%w: database.pgdata is %s, but data_directory in %s is %s; "+
			"remove one of the two settings", ferryman.ErrInvalid, named, file, said)
	}
	return cmp.Or(named, said), nil
}

// data returns the configured data directory, or Dir/data by default. The engine keeps its state
// outside that directory, because its contents are copied between nodes.
func (e *Engine) data(context.Context) (string, error) { return e.pgdata() }

func (e *Engine) pgdata() (string, error) {
	e.mu.Lock()
	known := e.dataDir
	e.mu.Unlock()
	if known != "" {
		return known, nil
	}
	if _, err := os.Stat(filepath.Join(e.cfg.Dir, "PG_VERSION")); !errors.Is(err, fs.ErrNotExist) {
		return "", cmp.Or(err, fmt.Errorf("%w: database.data_dir (%s) is a PostgreSQL data directory; "+
			"set database.pgdata to that path and remove data_dir",
			ferryman.ErrInvalid, e.cfg.Dir))
	}
	dir, err := namedData(e.cfg)
	if err != nil {
		return "", err
	}
	dir = filepath.Clean(cmp.Or(dir, filepath.Join(e.cfg.Dir, "data")))
	real, err := filepath.EvalSymlinks(dir)
	if err != nil {
		return dir, ignore(err, fs.ErrNotExist) // it will be created soon
	}
	e.mu.Lock()
	defer e.mu.Unlock()
	e.dataDir = real
	return real, nil
}
