package postgres

import (
	"fmt"
	"path/filepath"
	"syscall"

	"ferryman"
)

// describeFullDisk returns why writes fail or are about to, or "". A server that has no space for
// its next WAL segment crashes.
func describeFullDisk(data string) string {
	for _, dir := range []string{filepath.Join(data, "pg_wal"), data} {
		var stat syscall.Statfs_t
		if err := syscall.Statfs(dir, &stat); err != nil {
			continue
		}
		if free := ferryman.Bytes(stat.Bavail) * ferryman.Bytes(stat.Bsize); free < 16<<20 {
			return fmt.Sprintf("the disk is full (%s free); free up space in %s", free.Human(), dir)
		}
		if stat.Files > 0 && stat.Ffree == 0 {
			return "the disk is full (no free inodes); delete files on the file system of " + dir
		}
	}
	return ""
}

// isOutOfSpace reports whether the data directory has no space even for the small files that each
// checkpoint creates. A checkpoint then makes the server PANIC, and crash recovery cannot finish.
func isOutOfSpace(data string) bool {
	var stat syscall.Statfs_t
	return syscall.Statfs(data, &stat) == nil &&
		(stat.Blocks > 0 && stat.Bavail == 0 || stat.Files > 0 && stat.Ffree == 0)
}
