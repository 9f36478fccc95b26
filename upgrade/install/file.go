package install

import (
	"errors"
	"os"
	"path/filepath"

	"ferryman/internal/atomicfile"
)

// WriteFile replaces the file at path atomically and durably. It allows one writer at a time,
// because it removes the temporary files of interrupted writes.
func WriteFile(path string, content []byte, mode os.FileMode) error {
	return atomicfile.Write(path, content, mode, atomicfile.RemoveLeftovers())
}

// makeDir creates a directory atomically: fill writes and syncs the files under a temporary name,
// and the directory is then renamed. An existing directory is replaced; it is either incomplete or
// fill has copied what is still needed. A crash during the replacement loses it, and it must be
// fetched again.
func makeDir(path string, fill func(dir string) error) (err error) {
	parent := filepath.Dir(path)
	if err := os.MkdirAll(parent, 0o755); err != nil {
		return err
	}
	tmp, err := os.MkdirTemp(parent, tempPrefix)
	if err != nil {
		return err
	}
	defer func() {
		if err != nil {
			err = errors.Join(err, os.RemoveAll(tmp))
		}
	}()
	if err := os.Chmod(tmp, 0o755); err != nil { // the database may run as another user
		return err
	}
	if err := fill(tmp); err != nil {
		return err
	}
	if err := atomicfile.SyncDir(tmp); err != nil {
		return err
	}
	if err := os.RemoveAll(path); err != nil {
		return err
	}
	return atomicfile.Rename(tmp, path)
}
