package datadir

import (
	"cmp"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"syscall"

	"ferryman/dbhooks/internal/files"
	"ferryman/dbhooks/postgres/internal/fsutil"
	"ferryman/dbhooks/postgres/internal/wal"
)

// CheckMounted fails if a volume's disk is not mounted. The database then only seems damaged, and a
// copy would be written to the wrong disk, where a later mount hides it.
func (vs Volumes) CheckMounted() error {
	// The agent's unit makes each writable path a mount point, so only the host's list is useful.
	mounts, err := os.ReadFile("/proc/1/mounts")
	var missing []string
	if err == nil {
		fstab, _ := os.ReadFile("/etc/fstab") // the file is optional
		missing = unmounted(string(fstab), string(mounts))
	}
	walDir := Volume{wal.DirName, filepath.Join(vs.Data(), wal.DirName)}
	for _, v := range append(Volumes{walDir}, vs...) {
		if dir := v.missingDisk(missing); dir != "" {
			return fmt.Errorf("%s is not mounted; mount it and restart the agent, or remove it from /etc/fstab", dir)
		}
	}
	if belongsToAnotherUser(walDir.Dir) && !fsutil.MayWrite(walDir.Dir) {
		return errors.New(walDir.describeUnwritable())
	}
	return nil
}

// missingDisk returns the one of the unmounted directories that should hold v, or "". If v has its
// files anyway, the line in fstab is only left over from a former disk.
func (v Volume) missingDisk(unmounted []string) string {
	if len(unmounted) == 0 || hasDatabaseFiles(v.Dir) {
		return ""
	}
	path, err := filepath.EvalSymlinks(v.Dir)
	if err != nil {
		path, _ = os.Readlink(v.Dir) // its target may be on the missing disk
	}
	for dir := cmp.Or(path, v.Dir); dir != filepath.Dir(dir); dir = filepath.Dir(dir) {
		if slices.ContainsFunc(unmounted, func(point string) bool { return files.Same(point, dir) }) {
			return dir
		}
	}
	return ""
}

// databaseFile matches PG_VERSION, a tablespace's directory for a version, and a WAL segment.
var databaseFile = regexp.MustCompile(`^(PG_|[0-9A-F]{24}$)`)

func hasDatabaseFiles(dir string) bool {
	return slices.ContainsFunc(fsutil.Entries(dir), databaseFile.MatchString)
}

// NeedsWALMount reports whether pg_wal is a mount point, or seems to be one whose disk is missing.
func NeedsWALMount(data string) bool {
	dir := filepath.Join(data, wal.DirName)
	return !fsutil.IsLink(dir) && (fsutil.IsMount(dir) || HasVersionFile(data) && !hasDatabaseFiles(dir))
}

// unmounted returns the mount points in fstab that mounts, which has the same format, lacks.
func unmounted(fstab, mounts string) []string {
	mounted := mountPoints(mounts)
	return slices.DeleteFunc(mountPoints(fstab), func(dir string) bool {
		if slices.Contains(mounted, dir) { // resolving it could hang, as on NFS
			return true
		}
		real, _ := filepath.EvalSymlinks(dir)
		return slices.Contains(mounted, real)
	})
}

func mountPoints(table string) (dirs []string) {
	for line := range strings.Lines(table) {
		if f := strings.Fields(line); len(f) > 1 && f[0][0] != '#' && filepath.IsAbs(f[1]) {
			dirs = append(dirs, filepath.Clean(strings.ReplaceAll(f[1], `\040`, " ")))
		}
	}
	return dirs
}

func belongsToAnotherUser(path string) bool {
	var info syscall.Stat_t
	return syscall.Stat(path, &info) == nil && int(info.Uid) != os.Geteuid()
}
