package postgres

import (
	"context"
	"errors"
	"io/fs"
	"os"
	"syscall"

	"ferryman/dbhooks"
	"ferryman/internal/atomicfile"
)

// RemoveInterlock lets the server start without Ferryman. A primary that was fenced or replaced
// will start as a standby. The caller may be root.
func (e *Engine) RemoveInterlock(ctx context.Context) error {
	data, err := e.pgdata()
	if err != nil {
		return ignore(err, fs.ErrNotExist)
	}
	dir, err := os.OpenRoot(data) // root must not follow links out of the directory
	if err != nil {
		return ignore(err, fs.ErrNotExist)
	}
	defer dir.Close()
	info, err := dir.Stat(interlockName)
	if err != nil || info.Size() == 0 {
		return ignore(err, fs.ErrNotExist)
	}
	st, err := e.load()
	if err != nil {
		return err
	}
	if !st.Primary || st.Fenced || e.anotherPrimary(ctx, dbhooks.ClusterInfo{Members: e.members()}) {
		f, err := dir.OpenFile(signalName, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600)
		if err == nil {
			owner := int(info.Sys().(*syscall.Stat_t).Uid)
			err = errors.Join(f.Chown(owner, -1), f.Close(), atomicfile.SyncDir(data))
		}
		if err = ignore(err, fs.ErrExist); err != nil {
			return err
		}
	}
	return errors.Join(dir.Remove(interlockName), ignore(dir.Remove(exemptionName), fs.ErrNotExist))
}
