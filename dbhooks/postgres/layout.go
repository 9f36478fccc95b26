package postgres

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"

	"ferryman"
)

// data is the data directory: where the host's own configuration has it, or a directory of Dir.
// What is remembered of it is beside it, as all that is inside is copied from instance to instance.
func (e *Engine) data(ctx context.Context) (string, error) {
	e.mu.Lock()
	known := e.dataDir
	e.mu.Unlock()
	if known != "" {
		return known, nil
	}
	if _, err := os.Stat(filepath.Join(e.cfg.Dir, "PG_VERSION")); !errors.Is(err, fs.ErrNotExist) {
		return "", fmt.Errorf("%w: database.data_dir is %s, a data directory of PostgreSQL itself: name the one above it, where there is room for a copy too", ferryman.ErrInvalid, e.cfg.Dir)
	}
	dir := filepath.Join(e.cfg.Dir, "data")
	if own := e.cfg.Extra[ConfigFile]; own != "" {
		nowhere, err := os.MkdirTemp("", trialPrefix) // it wants a directory, and says whether the file names another
		if err != nil {
			return "", err
		}
		defer os.RemoveAll(nowhere)
		said, err := e.run(ctx, "postgres", "-C", "data_directory", "-D", nowhere, "-c", "config_file="+own)
		if err != nil {
			return "", fmt.Errorf("read database.config_file: %w", err)
		}
		if said != "" && !sameFile(said, nowhere) {
			dir = said
		}
	}
	real, err := filepath.EvalSymlinks(dir)
	if err != nil {
		return dir, ignore(err, fs.ErrNotExist) // made soon
	}
	e.mu.Lock()
	defer e.mu.Unlock()
	e.dataDir = real
	return real, nil
}
