package fsutil

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"syscall"
	"time"
)

// OwnerMayWrite checks the owner and mode instead of trying: the agent's unit has a read-only view
// of most directories, but must get the same result as the server's unit.
func OwnerMayWrite(dir string) bool {
	info, err := os.Stat(dir)
	if err != nil {
		return false
	}
	owner, mine := info.Sys().(*syscall.Stat_t)
	return info.Mode().Perm()&0o002 != 0 || mine && int(owner.Uid) == os.Geteuid() && info.Mode().Perm()&0o200 != 0
}

// ModTime returns a file's modification time, or the zero time if the file does not exist.
func ModTime(path string) (time.Time, error) {
	info, err := os.Stat(path)
	if errors.Is(err, fs.ErrNotExist) {
		return time.Time{}, nil
	}
	if err != nil {
		return time.Time{}, err
	}
	return info.ModTime(), nil
}

// Ignore returns nil if err matches what, and otherwise err.
func Ignore(err, what error) error {
	if errors.Is(err, what) {
		return nil
	}
	return err
}

// HasAny reports whether dir contains any of the names.
func HasAny(dir string, names ...string) bool {
	return slices.ContainsFunc(names, func(name string) bool {
		return Exists(filepath.Join(dir, name))
	})
}

// Entries returns the names in a directory, or nil if it cannot be read.
func Entries(dir string) []string {
	all, _ := os.ReadDir(dir)
	var names []string
	for _, entry := range all {
		names = append(names, entry.Name())
	}
	return names
}

// Exists reports whether path exists, even as a dangling link.
func Exists(path string) bool {
	_, err := os.Lstat(path)
	return err == nil
}

func IsLink(path string) bool {
	_, err := os.Readlink(path)
	return err == nil
}

// IsMount reports whether dir is a mount point. It also detects bind mounts on the same device,
// such as systemd's ReadWritePaths: the kernel refuses a rename between mounts before it looks for
// the file.
func IsMount(dir string) bool {
	const none = "/.ferryman-no-such-file"
	return errors.Is(syscall.Rename(dir+none, filepath.Dir(dir)+none), syscall.EXDEV)
}

func MayWrite(path string) bool {
	const writeOK = 2
	return syscall.Access(path, writeOK) == nil
}
