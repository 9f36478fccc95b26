package installer

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"syscall"

	"ferryman/agent/source"
)

// read reads a small file that an untrusted user may have created. It rejects symbolic links, hard
// links, special files and oversized content.
func read(path string) ([]byte, error) {
	f, err := os.OpenFile(path, os.O_RDONLY|syscall.O_NOFOLLOW|syscall.O_NONBLOCK|syscall.O_CLOEXEC, 0)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	info, err := f.Stat()
	if err != nil {
		return nil, err
	}
	if st, ok := info.Sys().(*syscall.Stat_t); !info.Mode().IsRegular() || !ok || st.Nlink != 1 {
		return nil, fmt.Errorf("%s must be a regular file with no other hard links", path)
	}
	raw, err := io.ReadAll(io.LimitReader(f, source.MaxEnvelope+1))
	if err == nil && len(raw) > source.MaxEnvelope {
		err = fmt.Errorf("%s is larger than %d bytes", path, source.MaxEnvelope)
	}
	return raw, err
}

// ownOrAbsent is like checkRootOwned, but for a missing path it checks that only root could create
// it.
func ownOrAbsent(path string) error {
	err := checkRootOwned(path)
	for errors.Is(err, fs.ErrNotExist) {
		path = filepath.Dir(path)
		err = checkRootOwned(path)
	}
	return err
}

// checkRootOwned rejects a path that anyone but root could modify or replace. It also rejects
// symbolic links, each of which would add another path to check.
func checkRootOwned(path string) error {
	path, err := filepath.Abs(path)
	if err != nil {
		return err
	}
	real, err := filepath.EvalSymlinks(path)
	if err != nil {
		return err
	}
	if real != path {
		return fmt.Errorf("%s contains a symbolic link; use the real path %s", path, real)
	}
	for at := path; ; at = filepath.Dir(at) {
		info, err := os.Lstat(at)
		if err != nil {
			return err
		}
		st, ok := info.Sys().(*syscall.Stat_t)
		others := !ok || st.Uid != 0 && int(st.Uid) != os.Geteuid()
		// In a sticky directory such as /tmp, users cannot replace each other's files.
		shared := info.Mode().Perm()&0o022 != 0 && (at == path || info.Mode()&os.ModeSticky == 0)
		if others || shared {
			return fmt.Errorf("%s is writable by users other than root, "+
				"who could use it to install arbitrary packages; run: chown root %s; chmod go-w %s", at, at, at)
		}
		if at == "/" {
			return nil
		}
	}
}
