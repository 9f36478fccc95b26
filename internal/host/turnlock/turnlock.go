// Package turnlock lets one command at a time hold the turns of a host, and lets the host's agents
// see whether that command is still running.
package turnlock

import (
	"errors"
	"io/fs"
	"os"
	"os/user"
	"strconv"

	"ferryman/internal/host/filelock"
)

// Path is the host's lock file, which all instances share.
const Path = "/run/ferryman-turn.lock"

// TryLock takes the lock, or returns filelock.ErrLocked.
func TryLock(path string) (*filelock.File, error) {
	f, err := filelock.TryLock(path)
	if err != nil {
		return nil, err
	}
	// If this fails, the agents cannot notice that the command was killed, and its turn times out.
	if group, err := user.LookupGroup("ferryman"); err == nil {
		gid, _ := strconv.Atoi(group.Gid)
		_ = errors.Join(f.Chown(-1, gid), f.Chmod(0o640))
	}
	return f, nil
}

// IsFree reports whether the lock is known to have no holder.
func IsFree(path string) bool {
	opened, err := os.Open(path)
	if err != nil {
		return errors.Is(err, fs.ErrNotExist)
	}
	f := &filelock.File{File: opened}
	defer f.Close()
	return f.TryLock() == nil
}
