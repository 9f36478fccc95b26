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
	}
	return ""
}
