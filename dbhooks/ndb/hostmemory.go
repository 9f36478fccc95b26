package ndb

import (
	"fmt"
	"os"

	"ferryman/internal/host/proc"
	"ferryman/model"
)

// hostMemory returns the limit and the available memory of a process, or of the host if pid is 0.
// It returns zeros if they are unknown.
func hostMemory(pid int) (total, available model.Bytes) {
	limit, free := proc.Memory(pid)
	return model.Bytes(limit), model.Bytes(free)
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
