package datadir

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"time"

	"ferryman/dbhooks"
	"ferryman/dbhooks/redis/internal/aof"
	"ferryman/dbhooks/redis/internal/conf"
	"ferryman/internal/host/glob"
	"ferryman/model"
)

const (
	AsidePrefix  = "set-aside-"
	AsideTime    = "20060102T150405.000000000Z"
	oldPromotion = conf.RDBName + ".before-promotion" // left by older releases at each promotion
)

// ListPreserved lists the preserved data, oldest first.
func (d *Dir) ListPreserved() []model.Aside {
	names, err := glob.In(d.path, AsidePrefix+"*")
	if err != nil {
		return nil
	}
	var all []model.Aside
	for _, path := range append(names, filepath.Join(d.path, oldPromotion)) {
		aside := model.Aside{Path: path}
		err := filepath.WalkDir(path, func(_ string, d fs.DirEntry, err error) error {
			if err != nil {
				return err
			}
			info, err := d.Info()
			if err == nil && info.Mode().IsRegular() {
				aside.Bytes += model.Bytes(info.Size())
				aside.Since = info.ModTime()
			}
			return err
		})
		if err != nil {
			continue // removed in the meantime
		}
		name := filepath.Base(path)
		if since, err := time.Parse(AsidePrefix+AsideTime, name[:min(len(name), len(AsidePrefix+AsideTime))]); err == nil {
			aside.Since = since
		}
		all = append(all, aside)
	}
	slices.SortFunc(all, func(a, b model.Aside) int { return cmp.Or(a.Since.Compare(b.Since), cmp.Compare(a.Path, b.Path)) })
	return all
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
	if err := errors.Join(dbhooks.ReplaceMarker(d.path, st, empty), d.AOF.DeleteMarks()); err != nil {
		return "", err
	}
	if !d.HasFiles() {
		return "", nil
	}
	setAside = filepath.Join(d.path, AsidePrefix+time.Now().UTC().Format(AsideTime))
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
