package postgres

import (
	"fmt"
	"path/filepath"
	"syscall"

	"ferryman"
)

// refuses says why writes fail, or will in a moment: a server that has no room for the next file of
// its log ends.
func refuses(data string) string {
	for _, dir := range []string{filepath.Join(data, "pg_wal"), data} {
		var stat syscall.Statfs_t
		if err := syscall.Statfs(dir, &stat); err != nil {
			continue
		}
		if free := ferryman.Bytes(stat.Bavail) * ferryman.Bytes(stat.Bsize); free < 16<<20 {
			return fmt.Sprintf("its disk is full, with %s left: make room in %s", free, dir)
		}
	}
	return ""
}
