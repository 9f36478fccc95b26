package ndb

import (
	"fmt"
	"os"
	"strconv"
	"strings"

	"ferryman/internal/host/proc"
	"ferryman/model"
)

// hostMemory returns the total and the available memory of the host or, if they are lower, of the
// container that serves as the host. It returns zeros if they are unknown.
func hostMemory() (total, available model.Bytes) {
	physical, free := proc.Memory()
	total, available = model.Bytes(physical), model.Bytes(free)
	for _, group := range []struct{ dir, limit, usage, prefix string }{
		{"/sys/fs/cgroup/", "memory.max", "memory.current", ""},
		{"/sys/fs/cgroup/memory/", "memory.limit_in_bytes", "memory.usage_in_bytes", "total_"},
	} {
		limit := model.Bytes(readNumber(group.dir + group.limit))
		if limit == 0 || limit >= total {
			continue
		}
		// The usage includes the page cache, which the kernel gives up on demand.
		active, _ := readCounter(group.dir+"memory.stat", group.prefix+"active_file")
		inactive, _ := readCounter(group.dir+"memory.stat", group.prefix+"inactive_file")
		used := model.Bytes(readNumber(group.dir+group.usage) - active - inactive)
		total, available = limit, min(available, max(0, limit-used))
	}
	return total, available
}

// inContainer reports whether the root cgroup has a memory limit that RonDB would detect.
func inContainer() bool { return readNumber("/sys/fs/cgroup/memory.max") != 0 }

// residentMemory returns the physical memory that a process uses, or 0 if it is unknown.
func residentMemory(pid int) model.Bytes {
	var size, pages int
	text, _ := os.ReadFile(fmt.Sprintf("/proc/%d/statm", pid))
	_, _ = fmt.Sscan(string(text), &size, &pages)
	return model.Bytes(pages * os.Getpagesize())
}

// oomKills returns how many processes the kernel has killed for lack of memory since it booted, or
// nil if that is unknown.
func oomKills() *int {
	if n, ok := readCounter("/proc/vmstat", "oom_kill"); ok {
		return &n
	}
	return nil
}

// readCounter returns a number from a file whose lines each have a name and a number.
func readCounter(path, name string) (int, bool) {
	text, _ := os.ReadFile(path)
	for line := range strings.Lines(string(text)) {
		if value, ok := strings.CutPrefix(line, name+" "); ok {
			n, err := strconv.Atoi(strings.TrimSpace(value))
			return n, err == nil
		}
	}
	return 0, false
}
