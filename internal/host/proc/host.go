package proc

import (
	"os"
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
	fs, err := procfs.NewDefaultFS()
	if err != nil {
		return 0, 0
	}
	info, err := fs.Meminfo()
	if err != nil || info.MemTotalBytes == nil || info.MemAvailableBytes == nil {
		return 0, 0
	}
	return *info.MemTotalBytes, *info.MemAvailableBytes
}

// MemoryLimit returns the host's memory or, if that is lower, the limit of the container that
// serves as the host. It returns 0 if both are unknown.
func MemoryLimit() uint64 {
	total, _ := Memory()
	for _, path := range []string{"/sys/fs/cgroup/memory.max", "/sys/fs/cgroup/memory/memory.limit_in_bytes"} {
		raw, _ := os.ReadFile(path) // a host has at most one of them
		if limit, err := strconv.ParseUint(strings.TrimSpace(string(raw)), 10, 64); err == nil {
			total = min(total, limit)
		}
	}
	return total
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
