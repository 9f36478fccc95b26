package installer

import (
	"os"
	"path/filepath"
	"syscall"
	"testing"
)

func TestLockIsSeenWithoutOpeningTheFile(t *testing.T) {
	t.Parallel()
	f, err := os.Create(filepath.Join(t.TempDir(), "lock"))
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	for _, kind := range []int16{syscall.F_WRLCK, syscall.F_RDLCK, syscall.F_UNLCK} {
		if err := syscall.FcntlFlock(f.Fd(), syscall.F_SETLK, &syscall.Flock_t{Type: kind}); err != nil {
			t.Fatal(err)
		}
		if got := anyLocked([]string{f.Name() + ".missing", f.Name()}); got != (kind == syscall.F_WRLCK) {
			t.Errorf("lock type %d: got %t", kind, got)
		}
		if got := isLocked(f.Name()); got != (kind == syscall.F_WRLCK) {
			t.Errorf("lock type %d: got %t with the file opened", kind, got)
		}
	}
}
