package agent_test

import (
	"os"
	"runtime/debug"
	"syscall"
	"testing"

	"ferryman/internal/testing/testflag"
)

// TestMain collects garbage less often, because the simulated agents allocate much.
func TestMain(m *testing.M) {
	debug.SetGCPercent(400)
	testflag.MinParallel(4)
	os.Exit(m.Run())
}

// memoryDir is like t.TempDir, but prefers a file system in memory. An fsync costs real time,
// which virtual time cannot skip.
func memoryDir(t testing.TB) string {
	t.Helper()
	const shm, enough = "/dev/shm", 1 << 30 // with less, the agents would report a lack of space
	var fs syscall.Statfs_t
	if syscall.Statfs(shm, &fs) != nil || fs.Bavail*uint64(fs.Bsize) < enough {
		return t.TempDir()
	}
	dir, err := os.MkdirTemp(shm, "ferryman-test-")
	if err != nil {
		return t.TempDir()
	}
	t.Cleanup(func() { os.RemoveAll(dir) })
	return dir
}
