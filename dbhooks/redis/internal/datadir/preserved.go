package datadir

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"

	"ferryman/dbhooks"
	"ferryman/dbhooks/internal/files"
	"ferryman/dbhooks/redis/internal/aof"
	"ferryman/dbhooks/redis/internal/conf"
	"ferryman/model"
)

const (
	asidePrefix  = "set-aside-"
	oldPromotion = conf.RDBName + ".before-promotion" // left by older releases at each promotion
)

// NewPreservedPath returns an unused path for preserved data, to which an extension may be added.
func (d *Dir) NewPreservedPath() string {
	return files.NewPreservedName(filepath.Join(d.path, asidePrefix))
}

// ListPreserved lists the preserved data, oldest first.
func (d *Dir) ListPreserved() []model.Aside {
	paths := files.FindPreserved(filepath.Join(d.path, asidePrefix))
	return files.ListPreserved(append(paths, filepath.Join(d.path, oldPromotion)))
}

// MoveDataAway marks a stopped server as empty, and moves its data files into a new directory. It
// returns that directory, or "" if there were no files.
func (d *Dir) MoveDataAway() (setAside string, err error) {
	st, err := d.LoadState()
	if err != nil {
		return "", err
	}
	empty := st
	empty.Initialised, empty.Primary, empty.RunID = false, false, StoppedRunID
	if err := errors.Join(dbhooks.ReplaceMarker(d.path, st, empty), d.AOF.DeleteMarks(), d.ForgetRejections()); err != nil {
		return "", err
	}
	if !d.HasFiles() {
		return "", nil
	}
	setAside = d.NewPreservedPath()
	if err := os.Mkdir(setAside, 0o700); err != nil {
		return "", err
	}
	for _, name := range []string{conf.RDBName, aof.OldName, conf.AOFDir} {
		err := os.Rename(filepath.Join(d.path, name), filepath.Join(setAside, name))
		if err != nil && !errors.Is(err, fs.ErrNotExist) {
			return setAside, fmt.Errorf("cannot preserve the old data: %w", err)
		}
	}
	return setAside, errors.Join(dbhooks.SyncDir(setAside), dbhooks.SyncDir(d.path))
}
