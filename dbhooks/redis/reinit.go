package redis

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"time"

	"ferryman/dbhooks"
	"ferryman/model"
)

// detach gives the server a new replication ID, which makes its next synchronization a full one.
// The server refuses writes throughout.
func (e *server) detach(ctx context.Context) error {
	if err := e.closeToWrites(ctx); err != nil {
		return err
	}
	// The ID changes only when a replica is promoted.
	for _, target := range [][2]string{{nobodyHost, nobodyPort}, {"no", "one"}, {nobodyHost, nobodyPort}} {
		if err := e.client.Do(ctx, "replicaof", target[0], target[1]).Err(); err != nil {
			return err
		}
	}
	return nil
}

// preserveFiles is a forced clone of a server that cannot start, for example with a corrupt AOF.
// It moves the data files away. The server then starts empty and is cloned like a new one.
func (e *Engine) preserveFiles(ctx context.Context, from string) (model.Result, error) {
	if source, err := e.source(ctx, from); err != nil {
		return model.Result{}, err
	} else if !source.master() { // it may have restarted without its data
		return model.Result{}, fmt.Errorf("%w: %s is not a primary, so the local data may be the only "+
			"copy; nothing was changed", model.ErrConflict, from)
	}
	setAside, err := e.moveDataAway()
	return model.Result{SetAside: setAside}, err
}

// stoppedRunID is the RunID of a state that was saved while no server ran.
const stoppedRunID = "stopped"

// moveDataAway marks a stopped server as empty, and moves its data files into a new directory. It
// returns that directory, or "" if there were no files.
func (e *Engine) moveDataAway() (setAside string, err error) {
	st, err := e.load()
	if err != nil {
		return "", err
	}
	empty := st
	empty.Initialised, empty.Primary, empty.RunID = false, false, stoppedRunID
	if err := errors.Join(dbhooks.ReplaceMarker(e.cfg.Dir, st, empty), e.deleteMarks()); err != nil {
		return "", err
	}
	if !e.hasFiles() {
		return "", nil
	}
	setAside = filepath.Join(e.cfg.Dir, asidePrefix+time.Now().UTC().Format(asideTime))
	if err := os.Mkdir(setAside, 0o700); err != nil {
		return "", err
	}
	for _, name := range []string{snapshotName, oldLogName, logName} {
		err := os.Rename(filepath.Join(e.cfg.Dir, name), filepath.Join(setAside, name))
		if err != nil && !errors.Is(err, fs.ErrNotExist) {
			return setAside, fmt.Errorf("cannot preserve the old data: %w", err)
		}
	}
	return setAside, errors.Join(dbhooks.SyncDir(setAside), dbhooks.SyncDir(e.cfg.Dir))
}
