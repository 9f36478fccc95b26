package datadir

import (
	"cmp"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"runtime"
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
	var missing []string
	if fstab, err := os.ReadFile("/etc/fstab"); err == nil && runtime.GOOS == "linux" {
		mountinfo, err := os.ReadFile("/proc/self/mountinfo")
		if err != nil {
			return fmt.Errorf("cannot check that the database's disks are mounted: %w", err)
		}
		missing = unmounted(string(fstab), string(mountinfo))
	}
	walDir := Volume{wal.DirName, filepath.Join(vs.Data(), wal.DirName)}
	for _, v := range append(Volumes{walDir}, vs...) {
		if dir := v.missingDisk(missing); dir != "" {
			return fmt.Errorf("%s is not mounted; mount it and restart the agent. If the disk is lost, remove it "+
				"from /etc/fstab; a replica can then be re-cloned onto the disk that holds %s", dir, filepath.Dir(dir))
		}
	}
	if belongsToAnotherUser(walDir.Dir) && !fsutil.MayWrite(walDir.Dir) {
		return errors.New(walDir.describeUnwritable())
	}
	return nil
}

// CheckMounted is Volumes.CheckMounted for the database in data. Unlike VolumesOf, it includes a
// tablespace whose link leads nowhere.
func CheckMounted(data string) error {
	vs := Volumes{{Dir: data}}
	for _, oid := range fsutil.Entries(filepath.Join(data, TablespaceLinks)) {
		link := filepath.Join(TablespaceLinks, oid)
		vs = append(vs, Volume{link, filepath.Join(data, link)})
	}
	return vs.CheckMounted()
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

// unmounted returns the mount points in fstab on which no disk is mounted.
func unmounted(fstab, mountinfo string) (dirs []string) {
	mounted := map[string]bool{"/": true}
	for _, m := range files.ParseMounts(mountinfo) {
		mounted[m.Point] = mounted[m.Point] || !m.OntoItself
	}
	for line := range strings.Lines(fstab) {
		f := strings.Fields(line)
		if len(f) < 2 || f[0][0] == '#' || !filepath.IsAbs(f[1]) {
			continue
		}
		dir := files.UnescapeMountPath(f[1])
		if mounted[dir] || dir == files.UnescapeMountPath(f[0]) { // resolving it could hang, as on NFS
			continue
		}
		if real, _ := filepath.EvalSymlinks(dir); !mounted[real] {
			dirs = append(dirs, dir)
		}
	}
	return dirs
}

func belongsToAnotherUser(path string) bool {
	var info syscall.Stat_t
	return syscall.Stat(path, &info) == nil && int(info.Uid) != os.Geteuid()
}
