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

// Memory returns how much memory a process may use in all, and how much of that is available now.
// The limit is the lowest among the host, the container that serves as the host, and the process's
// unit and slices. Only the first two apply to a hidden process, or if pid is 0. Both results are 0
// if they are unknown.
func Memory(pid int) (limit, available uint64) {
	mount, err := procfs.NewDefaultFS()
	if err != nil {
		return 0, 0
	}
	info, err := mount.Meminfo()
	if err != nil || info.MemTotalBytes == nil || info.MemAvailableBytes == nil {
		return 0, 0
	}
	groups, _ := read(pid, procfs.Proc.Cgroups)
	limit, available = cgroupMemory(os.DirFS("/sys/fs/cgroup"), groups)
	return min(limit, *info.MemTotalBytes), min(available, *info.MemAvailableBytes)
}

// MemoryLimit returns the limit of Memory for the host or its container.
func MemoryLimit() uint64 { return MemoryLimitOf(0) }

// MemoryLimitOf returns the limit of Memory.
func MemoryLimitOf(pid int) uint64 {
	limit, _ := Memory(pid)
	return limit
}

// cgroupMemory returns the lowest limit, and the least memory left below a limit, among the root,
// the groups and their ancestors.
func cgroupMemory(mount fs.FS, groups []procfs.Cgroup) (lowest, available uint64) {
	dirs := []string{"."}
	for _, group := range groups {
		if len(group.Controllers) == 0 || slices.Contains(group.Controllers, "memory") { // v2 or v1
			for dir := filepath.Join(".", group.Path); dir != "."; dir = filepath.Dir(dir) {
				dirs = append(dirs, dir)
			}
		}
	}
	lowest, available = math.MaxUint64, math.MaxUint64
	for _, dir := range dirs {
		for _, version := range []struct{ dir, limit, usage, prefix string }{ // a host has at most one
			{dir, "memory.max", "memory.current", ""},
			{"memory/" + dir, "memory.limit_in_bytes", "memory.usage_in_bytes", "total_"},
		} {
			limit, ok := readCounter(mount, filepath.Join(version.dir, version.limit), "")
			if !ok {
				continue
			}
			// The usage includes the page cache, which the kernel gives up on demand.
			used, _ := readCounter(mount, filepath.Join(version.dir, version.usage), "")
			for _, cache := range []string{"active_file ", "inactive_file "} {
				size, _ := readCounter(mount, filepath.Join(version.dir, "memory.stat"), version.prefix+cache)
				used -= min(used, size)
			}
			lowest, available = min(lowest, limit), min(available, limit-min(limit, used))
		}
	}
	return lowest, available
}

// OOMKills returns how many processes the kernel has killed for lack of memory since it booted, or
// nil if that is unknown.
func OOMKills() *int {
	if n, ok := readCounter(os.DirFS("/proc"), "vmstat", "oom_kill "); ok {
		return new(int(n))
	}
	return nil
}

// readCounter returns the number in the first line of a file that begins with prefix.
func readCounter(mount fs.FS, file, prefix string) (uint64, bool) {
	text, _ := fs.ReadFile(mount, file)
	for line := range strings.Lines(string(text)) {
		if value, ok := strings.CutPrefix(line, prefix); ok {
			n, err := strconv.ParseUint(strings.TrimSpace(value), 10, 64)
			return n, err == nil
		}
	}
	return 0, false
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
