package installer

import (
	"fmt"
	"os"
	"strings"
	"syscall"
)

// transactionLocks are the files that apt, dpkg and rpm lock while they change packages.
var transactionLocks = []string{"/var/lib/dpkg/lock-frontend", "/var/lib/dpkg/lock", "/var/lib/rpm/.rpm.lock"}

// ManagerIsBusy reports whether the host's package manager is known to be changing packages.
func ManagerIsBusy() bool { return anyLocked(transactionLocks) }

// anyLocked reports whether one of the files has a write lock. It reads /proc/locks, because only
// root may open the files. It compares only inode numbers, because stat and /proc/locks report
// different devices on btrfs and overlayfs.
func anyLocked(paths []string) bool {
	locks, _ := os.ReadFile("/proc/locks")
	for _, path := range paths {
		var file syscall.Stat_t
		if syscall.Stat(path, &file) != nil {
			continue
		}
		for line := range strings.Lines(string(locks)) { // 1: POSIX ADVISORY WRITE 715 fe:00:1337 0 EOF
			if strings.Contains(line, " WRITE ") && strings.Contains(line, fmt.Sprintf(":%d ", file.Ino)) {
				return true
			}
		}
	}
	return false
}
