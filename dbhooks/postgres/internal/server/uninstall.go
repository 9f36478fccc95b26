package server

import (
	"context"
	"errors"
	"io/fs"
	"os"
	"syscall"

	"ferryman/dbhooks"
	"ferryman/dbhooks/postgres/internal/conf"
	"ferryman/dbhooks/postgres/internal/control"
	"ferryman/dbhooks/postgres/internal/fsutil"
	"ferryman/internal/host/atomicfile"
)

// RemoveInterlock lets the server start without Ferryman. A primary that was fenced or replaced
// will start as a standby. The caller may be root.
func (c *Controller) RemoveInterlock(ctx context.Context) error {
	data, err := c.data.Path()
	if err != nil {
		return fsutil.Ignore(err, fs.ErrNotExist)
	}
	dir, err := os.OpenRoot(data) // root must not follow links out of the directory
	if err != nil {
		return fsutil.Ignore(err, fs.ErrNotExist)
	}
	defer dir.Close()
	info, err := dir.Stat(conf.InterlockName)
	if err != nil || info.Size() == 0 {
		return fsutil.Ignore(err, fs.ErrNotExist)
	}
	st, err := c.data.LoadState()
	if err != nil {
		return err
	}
	if !st.Primary || st.Fenced || c.dialer.HasOtherPrimary(ctx, dbhooks.ClusterInfo{Members: c.access.Members()}) {
		f, err := dir.OpenFile(control.StandbySignal, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600)
		if err == nil {
			owner := int(info.Sys().(*syscall.Stat_t).Uid)
			err = errors.Join(f.Chown(owner, -1), f.Close(), atomicfile.SyncDir(data))
		}
		if err = fsutil.Ignore(err, fs.ErrExist); err != nil {
			return err
		}
	}
	return errors.Join(dir.Remove(conf.InterlockName), fsutil.Ignore(dir.Remove(conf.ExemptionName), fs.ErrNotExist))
}
