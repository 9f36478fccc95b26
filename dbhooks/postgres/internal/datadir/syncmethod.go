package datadir

import (
	"fmt"
	"os"
	"slices"
	"strconv"
	"strings"
	"syscall"

	"ferryman/dbhooks/postgres/internal/control"
	"ferryman/dbhooks/postgres/internal/postmaster"
	"ferryman/model"
)

// Before crash recovery, PostgreSQL calls fsync for each of its files: a thousand in an empty
// database. With recovery_init_sync_method = syncfs it makes one call per file system instead.

// maxUnwritten is the most data that syncfs may have to write. The call also waits for the files of
// other programs, such as a backup on the same file system.
const maxUnwritten model.Bytes = 64 << 20

// syncfsTypes are the magic numbers of ext4 and XFS. On others, such as FUSE, syncfs may do less
// than fsync.
var syncfsTypes = []int64{0xEF53, 0x58465342}

// ShouldSyncFileSystems reports whether the next start begins with crash recovery, and syncfs is
// known to be both safe and quick for it.
func ShouldSyncFileSystems(data string) bool {
	if p, err := postmaster.Find(data); err != nil || p != nil {
		return false
	}
	if c, err := control.Read(data); err != nil || c.IsClean() {
		return false
	}
	volumes, err := VolumesOf(data)
	if err != nil {
		return false
	}
	for _, v := range volumes {
		var fs syscall.Statfs_t
		if syscall.Statfs(v.Dir, &fs) != nil || !slices.Contains(syncfsTypes, int64(fs.Type)) {
			return false
		}
	}
	read := func(path string) string {
		text, _ := os.ReadFile(path) // an empty text suits nothing
		return string(text)
	}
	return suitsSyncfs(read(data+"/PG_VERSION"), read("/proc/sys/kernel/osrelease"), read("/proc/meminfo"))
}

// suitsSyncfs reports whether PostgreSQL has the setting (14), Linux reports the errors of syncfs
// (5.8), and the host has little unwritten data.
func suitsSyncfs(postgres, kernel, meminfo string) bool {
	if major, err := strconv.Atoi(strings.TrimSpace(postgres)); err != nil || major < 14 {
		return false
	}
	var major, minor int
	if _, err := fmt.Sscanf(kernel, "%d.%d", &major, &minor); err != nil || major < 5 || major == 5 && minor < 8 {
		return false
	}
	var unwritten model.Bytes
	for _, name := range []string{"\nDirty:", "\nWriteback:"} {
		_, value, _ := strings.Cut(meminfo, name)
		var kilobytes model.Bytes
		if _, err := fmt.Sscanf(value, "%d kB", &kilobytes); err != nil {
			return false
		}
		unwritten += kilobytes << 10
	}
	return unwritten <= maxUnwritten
}
