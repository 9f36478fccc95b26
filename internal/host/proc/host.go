package proc

import (
	"io/fs"
	"math"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"github.com/prometheus/procfs"
)

// BootID returns an identifier that changes with each boot of the host.
func BootID() (string, error) {
	raw, err := os.ReadFile("/proc/sys/kernel/random/boot_id")
	return strings.TrimSpace(string(raw)), err
}

// Memory returns the host's total and available memory in bytes, or zeros if they are unknown. It
// does not reflect a container's limit.
func Memory() (total, available uint64) {
	mount, err := procfs.NewDefaultFS()
	if err != nil {
		return 0, 0
	}
	info, err := mount.Meminfo()
	if err != nil || info.MemTotalBytes == nil || info.MemAvailableBytes == nil {
		return 0, 0
	}
	return *info.MemTotalBytes, *info.MemAvailableBytes
}

// MemoryLimit returns the host's memory or, if that is lower, the limit of the container that
// serves as the host. It returns 0 if both are unknown.
func MemoryLimit() uint64 { return memoryLimit(nil) }

// MemoryLimitOf is MemoryLimit for a process, whose unit or slice may have a lower limit.
func MemoryLimitOf(pid int) uint64 {
	groups, _ := read(pid, procfs.Proc.Cgroups) // the host's limit applies to a hidden process too
	return memoryLimit(groups)
}

func memoryLimit(groups []procfs.Cgroup) uint64 {
	total, _ := Memory()
	return min(total, lowestMemoryLimit(os.DirFS("/sys/fs/cgroup"), groups))
}

// lowestMemoryLimit returns the lowest limit among the root, the groups and their ancestors.
func lowestMemoryLimit(mount fs.FS, groups []procfs.Cgroup) uint64 {
	dirs := []string{"."}
	for _, group := range groups {
		if len(group.Controllers) == 0 || slices.Contains(group.Controllers, "memory") { // v2 or v1
			for dir := filepath.Join(".", group.Path); dir != "."; dir = filepath.Dir(dir) {
				dirs = append(dirs, dir)
			}
		}
	}
	lowest := uint64(math.MaxUint64)
	for _, dir := range dirs {
		for _, file := range []string{dir + "/memory.max", "memory/" + dir + "/memory.limit_in_bytes"} {
			raw, _ := fs.ReadFile(mount, filepath.Clean(file)) // a host has at most one of them
			if limit, err := strconv.ParseUint(strings.TrimSpace(string(raw)), 10, 64); err == nil {
				lowest = min(lowest, limit)
			}
		}
	}
	return lowest
}

// SharedMemoryUsers returns the number of attachments to a System V shared memory segment,
// including those of hidden processes. It returns 0 if the segment does not exist.
func SharedMemoryUsers(key int32, id uint64) (int, error) {
	segments, err := os.ReadFile("/proc/sysvipc/shm")
	for line := range strings.Lines(string(segments)) {
		f := strings.Fields(line) // key, shmid, perms, size, cpid, lpid, nattch
		if len(f) > 6 && f[0] == strconv.Itoa(int(key)) && f[1] == strconv.FormatUint(id, 10) {
			return strconv.Atoi(f[6])
		}
	}
	return 0, err
}
