package redis

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"

	"ferryman/dbhooks"
	"ferryman/internal/host/atomicfile"
	"ferryman/model"
)

// InstallSnapshot makes the RDB file in job.Dir the stopped server's only data file. An AOF would
// take precedence over it, and a start with appendonly but no AOF would ignore it. The next start
// therefore has the AOF off (see startsFromAOF), and the promotion turns it on.
func (e *Engine) InstallSnapshot(ctx context.Context, job dbhooks.BackupJob) (setAside string, err error) {
	if db, err := e.dial(ctx); !isNotListening(err) {
		if err == nil {
			db.client.Close()
		}
		return "", fmt.Errorf("%w: cannot replace the data while a server may be running on %s",
			model.ErrConflict, e.localAddress())
	}
	restored := filepath.Join(job.Dir, snapshotName)
	if _, err := os.Stat(restored); err == nil {
		if setAside, err = e.moveDataAway(); err != nil {
			return setAside, err
		}
		if err := atomicfile.Rename(restored, filepath.Join(e.cfg.Dir, snapshotName)); err != nil {
			return setAside, err
		}
	} else if !errors.Is(err, fs.ErrNotExist) { // otherwise an interrupted call has moved it
		return "", err
	}
	st, err := e.load()
	if err != nil {
		return setAside, err
	}
	e.setDiverged("")
	next := state{Marker: st.Restored(job.Epoch), Initialised: true, RunID: stoppedRunID}
	return setAside, dbhooks.ReplaceMarker(e.cfg.Dir, st, next)
}
