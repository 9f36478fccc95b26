// Package shared protects other clusters' repositories in a directory that several clusters mount.
//
// All their databases run as one system user, and a superuser can run programs as that user. Root
// therefore covers each such repository with a mount, for the whole host. The cluster's own
// repositories stay writable throughout, so a failure here cannot stop its backups.
package shared

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"slices"

	"golang.org/x/sys/unix"

	"ferryman/internal/backupstore"
	"ferryman/internal/host/hostfs"
)

// Access is what a host may do with a repository. Its value is the number of mounts that cover it.
type Access int

// The kinds of access. A hidden repository shows only its owner record.
const (
	Write Access = iota
	Read
	Hidden
)

// Policy returns the access to the repository with the given name and owning cluster.
type Policy func(name, owner string) Access

// pgBackRestFolders have one subfolder for each repository. The first has the owner record.
var pgBackRestFolders = []string{"ferryman", "backup", "archive"}

// Protect applies a policy to the repositories in dir that have an owner. It needs CAP_SYS_ADMIN.
func Protect(dir string, policy Policy) error {
	dir, err := filepath.EvalSymlinks(dir)
	if err != nil {
		return err
	}
	mountinfo, err := os.ReadFile("/proc/self/mountinfo")
	if err != nil {
		return err
	}
	covers, mounted := map[string]Access{}, map[string]bool{}
	for _, m := range hostfs.ParseMounts(string(mountinfo)) {
		if mounted[m.Point] = true; m.ReadOnly {
			covers[m.Point]++
		}
	}
	var errs []error
	for _, name := range pgBackRestFolders { // a mount point cannot be renamed, or replaced with a forgery
		if folder := filepath.Join(dir, name); !mounted[folder] {
			errs = append(errs, ignoreMissing(cover(folder, 0, clone)))
		}
	}
	for _, parents := range [][]string{{""}, pgBackRestFolders} {
		entries, err := os.ReadDir(filepath.Join(dir, parents[0]))
		errs = append(errs, ignoreMissing(err))
		for _, e := range entries {
			record, owner := readOwner(filepath.Join(dir, parents[0], e.Name()))
			if owner == "" || parents[0] == "" && slices.Contains(pgBackRestFolders, e.Name()) {
				continue
			}
			want := policy(e.Name(), owner)
			for _, parent := range parents {
				folder := filepath.Join(dir, parent, e.Name())
				if err := ignoreMissing(setAccess(folder, covers[folder], want, record)); err != nil {
					errs = append(errs, fmt.Errorf("%s: %w", folder, err))
				}
			}
		}
	}
	return errors.Join(errs...)
}

// ignoreMissing also ignores the error of open for a link.
func ignoreMissing(err error) error {
	if errors.Is(err, fs.ErrNotExist) || errors.Is(err, unix.ELOOP) {
		return nil
	}
	return err
}

// open follows no link, because any cluster can create one in a shared directory.
func open(path string, flags uint64) (*os.File, error) {
	fd, err := unix.Openat2(unix.AT_FDCWD, path, &unix.OpenHow{Flags: flags | unix.O_CLOEXEC, Resolve: unix.RESOLVE_NO_SYMLINKS})
	if err != nil {
		return nil, err
	}
	return os.NewFile(uintptr(fd), path), nil
}

// readOwner returns no owner if the record cannot be read. The database's user could not change
// that repository either, or it is not one yet.
func readOwner(folder string) (record []byte, cluster string) {
	f, err := open(filepath.Join(folder, backupstore.OwnerName), unix.O_RDONLY|unix.O_NONBLOCK)
	if err != nil {
		return nil, ""
	}
	defer f.Close()
	var owner backupstore.Owner
	if info, err := f.Stat(); err != nil || !info.Mode().IsRegular() {
		return nil, ""
	} else if record, err = io.ReadAll(io.LimitReader(f, 1<<20)); err != nil || json.Unmarshal(record, &owner) != nil {
		return nil, ""
	}
	return record, owner.Cluster
}

func setAccess(folder string, now, want Access, record []byte) (err error) {
	for ; now > want && err == nil; now-- {
		err = unix.Unmount(folder, unix.MNT_DETACH|unix.UMOUNT_NOFOLLOW)
	}
	if now == Write && want > now && err == nil {
		err = cover(folder, unix.MOUNT_ATTR_RDONLY, clone)
	}
	if now < Hidden && want == Hidden && err == nil {
		err = cover(folder, unix.MOUNT_ATTR_RDONLY, func(int) (int, error) { return newStandIn(record) })
	}
	return err
}

func clone(folder int) (mount int, err error) {
	return unix.OpenTree(folder, "", unix.OPEN_TREE_CLONE|unix.OPEN_TREE_CLOEXEC|unix.AT_EMPTY_PATH|unix.AT_RECURSIVE)
}

// cover attaches a new mount to a folder. A clone leaves its peer group, because the next mount on
// it would otherwise appear twice.
func cover(folder string, attributes uint64, create func(target int) (mount int, err error)) error {
	target, err := open(folder, unix.O_PATH|unix.O_DIRECTORY)
	if err != nil {
		return err
	}
	defer target.Close()
	mount, err := create(int(target.Fd()))
	if err != nil {
		return err
	}
	defer unix.Close(mount)
	if err := unix.MountSetattr(mount, "", unix.AT_EMPTY_PATH, &unix.MountAttr{Attr_set: attributes, Propagation: unix.MS_PRIVATE}); err != nil {
		return err
	}
	return unix.MoveMount(mount, "", int(target.Fd()), "", unix.MOVE_MOUNT_F_EMPTY_PATH|unix.MOVE_MOUNT_T_EMPTY_PATH)
}

// newStandIn returns a detached file system with nothing but the owner record, from which agents
// learn that the name is taken.
func newStandIn(record []byte) (mount int, err error) {
	system, err := unix.Fsopen("tmpfs", unix.FSOPEN_CLOEXEC)
	if err != nil {
		return 0, err
	}
	defer unix.Close(system)
	if err := unix.FsconfigCreate(system); err != nil {
		return 0, err
	}
	if mount, err = unix.Fsmount(system, unix.FSMOUNT_CLOEXEC, 0); err != nil {
		return 0, err
	}
	fd, err := unix.Openat(mount, backupstore.OwnerName, unix.O_WRONLY|unix.O_CREAT|unix.O_CLOEXEC, 0o444)
	if err == nil {
		f := os.NewFile(uintptr(fd), backupstore.OwnerName)
		_, err = f.Write(record)
		err = errors.Join(err, f.Close())
	}
	if err != nil {
		unix.Close(mount)
	}
	return mount, err
}
